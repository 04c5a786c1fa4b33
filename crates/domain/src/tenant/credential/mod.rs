//! A tenant's credentials. Each tenant has two logins, and each rotation switches the active login from one to the
//! other. This module also tracks which clients hold the password.
//!
//! ```text
//! rotation: prepare_login (inactive login) ─► publish_credential ─► drain_clients ─► retire_login (former login)
//! a client: reads the password ─► is recorded as its holder ─► confirms that it no longer uses it ─► is forgotten
//! ```

mod holder;
pub mod readers;
pub(crate) mod rotate;
pub mod rotation_schedule;

use serde::{Deserialize, Serialize};

pub use holder::{
    Acknowledge, CredentialHolder, CredentialRead, HOLDERS_MAX, HOLDERS_PER_PRINCIPAL_MAX,
    INSTANCE_BYTES_MAX, acknowledge, behind, read, settled,
};
pub(crate) use holder::{forget_older, may_be_unknown};
pub use rotate::{GRACE_MS, Rotate, is_drained, is_leaked, rotate};

use crate::ids::Stamp;
use crate::secret::Sealed;

/// The passwords of a tenant's two logins. `active` selects the login that is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credential {
    pub version: u64,
    pub active: Slot,
    pub a: Sealed,
    pub b: Sealed,
    /// When the current version was published. `None` for the first version, which was created with the tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotated: Option<Stamp>,
}

impl Credential {
    /// The encrypted password of a slot.
    pub fn sealed(&self, slot: Slot) -> &Sealed {
        match slot {
            Slot::A => &self.a,
            Slot::B => &self.b,
        }
    }

    /// Makes the next version the current one.
    pub(crate) fn activate(&mut self, at: Stamp, next: NextCredential) {
        match next.slot {
            Slot::A => self.a = next.sealed,
            Slot::B => self.b = next.sealed,
        }
        self.version = next.version;
        self.active = next.slot;
        self.rotated = Some(at);
    }
}

/// One of the two logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Slot {
    A,
    B,
}

impl Slot {
    /// "a" or "b", as in the role's name.
    pub fn letter(self) -> &'static str {
        match self {
            Slot::A => "a",
            Slot::B => "b",
        }
    }

    /// The other slot.
    pub fn other(self) -> Slot {
        match self {
            Slot::A => Slot::B,
            Slot::B => Slot::A,
        }
    }
}

/// The credential that a rotation will publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NextCredential {
    pub version: u64,
    pub slot: Slot,
    /// The new password. It is stored here, encrypted, before it is set in PostgreSQL. The encryption binds it to its
    /// tenant, slot and version.
    pub sealed: Sealed,
}
