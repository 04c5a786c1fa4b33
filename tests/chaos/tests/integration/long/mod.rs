//! The parent module's tests that run only in the long tier.

mod demo_and_dev;
mod divergence;
mod flood;
mod idempotency;
mod linearizability;
mod moves;
mod s3_backups;
mod scenarios;
mod upgrade;
mod watch;
