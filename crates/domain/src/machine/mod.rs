//! The state machine: State, the commands that change it, and the operations that they start.
//!
//! Every subject may use this module. It calls the subjects in turn, because State holds their data and each command is
//! applied by its subject. Other crates change State only through [`crate::apply()`].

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
