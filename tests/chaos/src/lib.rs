//! Checks Reeve's guarantees on real processes while faults are injected.
//!
//! ```text
//! cluster, chaos_fleet   the fleet under test; chaos_fleet adds fake clocks and small disks
//! faults                 one file per fault, with its recovery
//! workloads ─► history   clients, and the calls and responses that they record
//! nemesis                injects faults in turn while the register workload runs
//! scenarios, round       scripted fault sequences, and random ones
//! linearizability        checks the register workload's history
//! watch                  watchers, and checks of their streams
//! invariants             observe(fleet) ─► verify(history, observed): one file per invariant
//! violation              distinguishes a violated invariant from a run that could not finish
//! probes                 a process's metrics, memory and system calls
//! mixed_version          nodes that act as different releases
//! ```
//! Each invariant lists mutants: corruptions of its input that it must detect.

pub mod chaos_fleet;
pub mod cluster;
pub mod faults;
pub mod history;
pub mod invariants;
pub mod linearizability;
pub mod mixed_version;
pub mod nemesis;
pub mod probes;
pub mod round;
pub mod scenarios;
pub mod violation;
pub mod watch;
pub mod workloads;
