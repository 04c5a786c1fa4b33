//! Tests of the channel to the registry's nodes.

pub(crate) mod failover;
pub(crate) mod hedge;
