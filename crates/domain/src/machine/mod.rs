//! The state machine: State, the commands that change it, and the operations that they start.
//!
//! This module and the others depend on each other: State holds their data, and each command is applied by the module
//! that it belongs to. Other crates change State only through [`crate::apply()`].

pub(crate) mod apply;
pub(crate) mod audit_summary;
pub mod command;
pub mod entry;
pub(crate) mod event;
pub mod frozen_text;
mod object_hash;
pub mod operation;
pub(crate) mod refusal;
pub mod request;
pub mod state;
pub mod stored_text;
