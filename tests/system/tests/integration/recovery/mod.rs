//! Tests of restoring the registry and of opening data from earlier releases.

pub(crate) mod agent_records;
pub(crate) mod last_release;
mod long;
mod release_0_2;
mod release_0_3;
mod release_0_4;
pub(crate) mod total_loss;
