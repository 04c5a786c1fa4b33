//! Tests of change streams and webhooks.

pub mod cdc;
pub mod cdc_edits;
pub mod handover;
pub mod webhooks;
