//! Calls to the registry: typed gRPC clients over a channel that fails over between nodes.

mod api;
mod channel;

pub use self::{
    api::Api,
    channel::{AnsweredBy, Failover},
};
