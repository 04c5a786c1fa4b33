//! Unit tests: storage, clusters over real sockets, power loss, and a deterministic simulation.

mod cluster;
mod crash;
pub(super) mod sim;
mod storage;
