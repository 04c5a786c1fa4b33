//! Faults that kill, pause, slow down or starve a process.

pub mod agent_killed;
pub mod file_descriptors;
pub mod kill;
pub mod leader_killed;
pub mod out_of_memory;
pub mod pause;
pub mod restart;
pub mod slow;
