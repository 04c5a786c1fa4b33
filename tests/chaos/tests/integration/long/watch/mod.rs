//! Tests of watch streams.

pub(crate) mod consistency;
pub(crate) mod scale;
