//! The parent module's tests that run only in the long tier.

mod containers;
mod kubernetes;
mod monitoring;
mod packages;
mod recover;
mod recover_migrations;
mod rejoin;
mod reverted;
mod takeover;
mod upgrade;
