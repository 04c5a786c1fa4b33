//! Keeps a copy of a database up to date while the original takes writes, and then switches to the copy.
//!
//! ```text
//! source:  plan ─► publication (tables, fingerprint) ─► slot ─► the dump of a backup or an import
//! both:    follow ─► apply (position) ─► compare ─► switch ─► remainder
//! target:  finish
//! ```
//! The source's agent runs this for a move, and the CLI runs it for an import. Both write to the target as a temporary
//! login role that is not a superuser; see [`login`].

pub mod apply;
pub mod closing;
mod compare;
pub mod fingerprint;
pub mod finish;
pub mod follow;
mod identity;
pub mod import;
pub mod loadable;
pub mod login;
mod monitor;
pub mod plan;
pub mod position;
pub mod publication;
mod remainder;
pub mod server_settings;
pub mod slot;
pub mod source;
mod stream;
pub mod switch;
pub mod tables;
