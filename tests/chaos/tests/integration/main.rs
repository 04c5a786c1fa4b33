//! Fault injection against real processes.

mod disk;
mod operations;
mod watch;
mod demo_and_dev;
mod divergence;
mod end_to_end;
mod flood;
mod idempotency;
mod invariants;
mod isolated_restart;
mod linearizability;
mod power_cut;
mod s3_backups;
mod scenarios;
mod upgrade;
