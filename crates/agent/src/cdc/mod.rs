//! Change data capture.

pub mod continuity;
pub(crate) mod leftovers;
