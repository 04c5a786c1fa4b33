//! Tracks which tenants the registry admits, and saves this state so that it survives a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use reeve_domain::TenantId;
use reeve_domain::values::Cidr;
use serde::{Deserialize, Serialize};

use crate::disk;

const FILE: &str = "admission.json";
const FORMAT: u32 = 1;

/// Each tenant's allowed addresses. An empty list means that the agent's default allowlist applies.
pub type Allowlists = BTreeMap<TenantId, Vec<Cidr>>;

/// The tenants whose services may not connect to PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked {
    /// The group is fenced, which blocks all tenants.
    pub all: bool,
    pub tenants: BTreeSet<TenantId>,
}

impl Blocked {
    pub fn contains(&self, tenant: &TenantId) -> bool {
        self.all || self.tenants.contains(tenant)
    }
}

/// The admission state that must survive a restart while the registry is unreachable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedAccess {
    format: u32,
    pub blocked: Blocked,
    /// True if the agent copies the allowlists from the registry. The agent copies them on a standby, and on a former
    /// standby that is in `Mode::Closed`.
    ///
    /// False if the allowlists are changed by operations' steps, as on a primary. The local allowlists may then be
    /// newer than the registry's, because the registry learns of a change only after the step has made it.
    pub follows_registry: bool,
}

impl SavedAccess {
    /// Reads the file, which may not exist until a tenant has been blocked. If the file is missing, every tenant for
    /// which `is_admitted` returns false counts as blocked.
    pub(super) fn read(
        folder: &Path,
        tenants: &Allowlists,
        is_admitted: impl Fn(&TenantId) -> bool,
    ) -> io::Result<SavedAccess> {
        let saved = disk::read_state(&folder.join(FILE), Some(FORMAT))?;
        Ok(saved.unwrap_or_else(|| SavedAccess {
            format: FORMAT,
            blocked: Blocked {
                all: false,
                tenants: tenants.keys().filter(|id| !is_admitted(id)).cloned().collect(),
            },
            follows_registry: false,
        }))
    }

    pub(super) fn write(&self, folder: &Path) -> io::Result<()> {
        disk::write_durably(&folder.join(FILE), &serde_json::to_vec(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{hba, release_data};

    #[test]
    fn files_written_by_earlier_releases_can_be_read() {
        for release in release_data::RELEASES {
            let folder = release_data::agent_folder(release, "vn-1");
            let saved =
                SavedAccess::read(&folder.path().join("doors"), &Allowlists::new(), |_| true).unwrap();
            assert_eq!(saved.blocked.tenants.len(), 1, "{release} has one suspended tenant");
        }
    }

    #[test]
    fn without_the_saved_file_pg_hba_decides_which_tenants_are_blocked() {
        let folder = tempfile::tempdir().unwrap();
        let [active, suspended, unlisted] = [1, 2, 3].map(TenantId::from_random);
        let mut tenants = Allowlists::from([(active, vec![]), (suspended.clone(), vec![])]);
        let blocked = Blocked { all: false, tenants: [suspended.clone()].into() };
        let text = hba::render(&tenants, &blocked, &[], "127.0.0.1/32", &[], "", None);
        tenants.insert(unlisted.clone(), vec![]);
        let saved = SavedAccess::read(folder.path(), &tenants, |id| hba::admits(&text, id)).unwrap();
        assert_eq!(saved.blocked.tenants, [suspended, unlisted].into());
    }
}
