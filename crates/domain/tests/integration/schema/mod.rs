//! Tests of channels and migrations.

pub mod channels;
pub mod migrations;
