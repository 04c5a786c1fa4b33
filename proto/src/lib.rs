//! The wire: generated code, who is at the other end, and wire ⇄ domain conversions.

pub mod codec;
pub mod convert;
pub mod error;
pub mod identity;
mod redacted;
mod rpc;
pub mod seats;
pub mod server_ca;
mod shape;

pub use rpc::Rpc;
pub use shape::Shape;

/// The public API, one file per service.
#[allow(clippy::all, missing_docs, reason = "generated")]
pub mod v1 {
    tonic::include_proto!("reeve.v1");
}

/// What registry nodes say to each other on the peer port.
pub mod internal {
    #[allow(clippy::all, missing_docs, reason = "generated")]
    pub mod v1 {
        tonic::include_proto!("reeve.internal.v1");
    }
}

/// All descriptors, for reflection and for tests.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
