//! Checks the `reeve` command against the protos, the documentation and the error codes. Tests that start a fleet are in
//! `tests/system`.

mod api_coverage;
mod documented_commands;
mod explain;
