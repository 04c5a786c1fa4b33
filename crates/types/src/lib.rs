//! The registry's types that a client also needs: ids, validated values, digests and encrypted secrets.
//!
//! Like `reeve-domain`, which re-exports these modules, this crate does no I/O.

pub mod consequence;
pub mod digest;
pub mod ids;
pub mod secret;
pub mod values;
pub mod version;

pub use ids::{Epoch, PlacementNumber, Revision, Stamp, TenantId};
pub use version::Versions;
