//! Stored formats and cluster versions stay compatible between releases.

pub(crate) mod audit_resource;
pub(crate) mod cluster_version;
pub(crate) mod golden_commands;
pub(crate) mod golden_state;
pub(crate) mod pieces;
pub(crate) mod replay;
