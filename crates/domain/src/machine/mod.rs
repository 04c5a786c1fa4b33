//! The state machine: State, the commands that change it, and the operations that they start.
//!
//! This module and the crate's other modules depend on each other. State holds the other modules' data, and each of
//! those modules applies its own commands. Other crates change State only through [`crate::apply()`].

pub(crate) mod apply;
pub mod audit_resource;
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
