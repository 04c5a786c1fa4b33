//! Tests of migrations, rollouts and drift checks in the state machine, with simulated agents.

mod copies;
mod data_loss;
mod drift;
mod errors;
pub mod exec;
pub mod fixture;
pub mod golden;
pub mod histories;
mod indexes;
mod marks;
mod new_tenants;
mod pauses;
mod rollouts;
mod watch;
