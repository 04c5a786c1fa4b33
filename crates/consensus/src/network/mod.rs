//! Communication between nodes: gRPC channels, the Raft client and the peer service.

pub(crate) mod channels;
pub(crate) mod client;
pub(crate) mod messages;
pub(crate) mod peer_rpc;
pub(crate) mod pipeline;
pub(crate) mod server;
pub(crate) mod workarounds;
