//! Tests of the files in `deploy/`: packages, systemd units, container setups and dashboards.

mod compose;
mod containers;
mod files;
mod fixture;
mod hosts;
mod kubernetes;
mod lifecycle;
mod monitoring;
mod packages;
mod recover;
mod reverted;
mod setup;
mod total_loss;
mod upgrade;
