//! Scenarios in which nodes are killed or restarted.

pub mod full_stop_and_power_cut;
pub mod kill_majority_then_all;
pub mod rolling_restart;
pub mod second_process;
