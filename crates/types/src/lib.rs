//! What both the registry and a client need: ids, validated values, digests, encrypted secrets and small helpers.
//!
//! Like `reeve-domain`, which re-exports these modules, this crate does no I/O.

pub mod backoff;
pub mod consequence;
pub mod digest;
pub mod ids;
pub mod secret;
pub mod text;
pub mod values;
pub mod version;

pub use ids::{Epoch, PlacementNumber, Revision, Stamp, TenantId};
pub use version::Versions;
