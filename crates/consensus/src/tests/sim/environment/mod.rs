//! Simulated replacements for a node's executor, clock, disk, archive and network.

pub(super) mod archive;
pub(super) mod disk;
pub(super) mod executor;
pub(super) mod network;
pub(crate) mod runtime;
pub(crate) mod transport;
