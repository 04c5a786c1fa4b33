//! Statistics, tables and plots for `make bench`, which compares the registry with etcd on one machine.
//!
//! The program in `bin/reeve-bench` starts both clusters and measures them in interleaved rounds. The
//! `reeve-load-generator` crate generates the load.

pub mod cpu;
pub mod gap;
pub mod pairing;
pub mod plot;
pub mod process_stats;
pub mod profile;
pub mod summary;
