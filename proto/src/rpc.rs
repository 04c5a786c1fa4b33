//! Every RPC of the public API as an enum, generated from the descriptor.

include!(concat!(env!("OUT_DIR"), "/rpc.rs"));

/// What a client needs to know about an RPC. Decoding the descriptors instead would delay each program's first call.
#[derive(Clone, Copy, Debug)]
pub struct Signature {
    /// `/PACKAGE.SERVICE/NAME`.
    pub path: &'static str,
    pub name: &'static str,
    pub client_streaming: bool,
    pub server_streaming: bool,
    /// The number of the request's field `request_id`, if it has one.
    pub request_id_field: Option<u32>,
}
