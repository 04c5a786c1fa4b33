//! Redeems join tokens and issues certificates, for the access, agent and cluster services.

pub(super) mod certificate;
pub(super) mod join;
