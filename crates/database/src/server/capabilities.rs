//! What a server can do. Features branch on these, and not on the kind of server.

use reeve_domain::cdc::readiness::FAILOVER_SLOTS_SINCE;

/// What a server can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// It can copy logical replication slots to its standbys.
    pub failover_slots: bool,
}

impl Capabilities {
    /// Those of a server of this major version, for a superuser.
    pub fn of_superuser(major: u32) -> Capabilities {
        Capabilities {
            failover_slots: major >= FAILOVER_SLOTS_SINCE,
        }
    }
}
