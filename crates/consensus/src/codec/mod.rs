//! Encoding and decoding of log entries and State.

pub(crate) mod decode;
pub(crate) mod encode;
