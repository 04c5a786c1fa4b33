//! Tests of the files in `deploy/`: packages, systemd units, container setups and dashboards.

mod compose;
mod files;
mod fixture;
mod hosts;
mod lifecycle;
mod long;
mod recover;
mod setup;
mod takeover;
mod total_loss;
