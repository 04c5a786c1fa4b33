//! Ids, validated values, digests and encrypted secrets: what a client needs of the registry's types.
//!
//! Like `reeve-domain`, which re-exports these modules, this crate does no I/O.

pub mod digest;
pub mod ids;
pub mod secret;
pub mod values;
pub mod version;

pub use ids::{Epoch, PlacementNumber, Revision, Stamp, TenantId};
pub use version::Versions;
