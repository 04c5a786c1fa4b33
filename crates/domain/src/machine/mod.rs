//! The state machine: State, the commands that change it, and the operations that they start.

pub mod apply;
pub mod command;
pub mod entry;
pub mod event;
pub mod operation;
pub mod refusal;
pub mod request;
pub mod state;
pub mod stored_text;
