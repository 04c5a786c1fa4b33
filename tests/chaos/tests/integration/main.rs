//! Fault injection against real processes.

mod agent_panics;
mod demo_and_dev;
mod disk;
mod divergence;
mod end_to_end;
mod failover;
mod invariants;
mod isolated_restart;
mod long;
mod operations;
mod power_cut;
mod scenarios;
mod upgrade;
