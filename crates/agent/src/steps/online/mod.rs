//! The steps of online moves, and of imports that keep applying their source's changes. See [`reeve_database::online`].
//!
//! ```text
//! source:  plan ─► publish ─► (backup)                  follow ─►         ─► unpublish
//! target:                        (load) ─► admit ─►               finish
//! ```
//! An import runs `receive` on the target, in place of `admit` and `follow`.

pub(super) mod admit;
pub(super) mod finish;
pub(super) mod follow;
mod kept_certificate;
pub(crate) mod password;
pub(super) mod plan;
pub(super) mod publish;
pub(super) mod receive;
