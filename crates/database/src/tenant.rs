//! The facts about a tenant that are needed to work on its database.

use std::collections::BTreeMap;

use reeve_domain::TenantId;
use reeve_domain::values::Cidr;

use crate::identifiers::RoleSuffix;

/// A tenant's settings, as the registry sends them when it orders the agent to run a step.
#[derive(Clone, Debug)]
pub struct TenantSpec {
    pub id: TenantId,
    /// Empty if the registry did not send the slug.
    pub slug: String,
    pub connection_limit: u32,
    pub allowlist: Vec<Cidr>,
    pub channel: String,
    /// The schema version to migrate to. 0 means the channel's newest version.
    pub target_version: u32,
    pub active_slot: Slot,
    pub credential_version: u64,
    /// An ICU locale; empty for the instance's default.
    pub locale: String,
    pub database_settings: BTreeMap<String, String>,
    /// Whether the tenant's channel allows large objects.
    pub large_objects: bool,
}

/// One of a tenant's two logins. The application switches between them at each password rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    A,
    B,
}

impl Slot {
    /// The login that is disabled while this one is in use.
    pub fn other(self) -> Slot {
        match self {
            Slot::A => Slot::B,
            Slot::B => Slot::A,
        }
    }

    /// The suffix of this login's role name.
    pub fn ending(self) -> RoleSuffix {
        match self {
            Slot::A => RoleSuffix::A,
            Slot::B => RoleSuffix::B,
        }
    }
}

/// The tenant id of the shadow database and its roles. The shadow is a scratch database, built from a channel's files.
/// The caller must hold the agent's lock on the shadow database while using that database.
pub fn shadow_id() -> TenantId {
    TenantId::from_random(0)
}
