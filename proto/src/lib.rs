//! The generated gRPC code and the API's errors. Conversions to domain types are in `reeve-convert`.

pub mod approved_call;
pub mod audit_reason;
pub mod audit_segment;
pub mod backoff;
mod canonical;
pub mod codec;
pub mod error;
pub mod paging;
mod phases;
mod redacted;
pub mod review;
mod rpc;
mod secret_fields;
pub mod server_ca;
mod unary;
pub mod values;

pub use canonical::CanonicalRequest;
pub use phases::{Phase, phases};
pub use rpc::{Rpc, Signature};
pub use secret_fields::is_secret_field;

/// The public API, one file per service.
#[allow(clippy::all, missing_docs, reason = "generated")]
pub mod v1 {
    tonic::include_proto!("reeve.v1");
}

/// Calls between registry nodes, on the peer port.
pub mod internal {
    #[allow(clippy::all, missing_docs, reason = "generated")]
    pub mod v1 {
        tonic::include_proto!("reeve.internal.v1");
    }
}

/// All descriptors, for reflection and for tests.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
