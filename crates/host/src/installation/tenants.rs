//! Saves which tenants a taken-over server has, and the names of their adopted databases. The agent needs both to
//! write `pg_hba.conf` before PostgreSQL runs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use reeve_domain::TenantId;
use serde::{Deserialize, Serialize};

use crate::disk;

const FILE: &str = "databases.json";
const FORMAT: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedTenants {
    format: u32,
    /// The tenants whose roles may exist, with or without HBA rules.
    pub all: BTreeSet<TenantId>,
    pub adopted: BTreeMap<TenantId, String>,
}

/// The names of the adopted databases, as the agent last saved them in `state_dir`.
pub fn adopted_names(state_dir: &Path) -> io::Result<BTreeMap<TenantId, String>> {
    Ok(SavedTenants::read(state_dir)?.adopted)
}

impl SavedTenants {
    pub(crate) fn empty() -> SavedTenants {
        SavedTenants { format: FORMAT, all: BTreeSet::new(), adopted: BTreeMap::new() }
    }

    pub(crate) fn read(state_dir: &Path) -> io::Result<SavedTenants> {
        Ok(disk::read_state(&state_dir.join(FILE), Some(FORMAT))?.unwrap_or_else(SavedTenants::empty))
    }

    pub(crate) fn write(&self, state_dir: &Path) -> io::Result<()> {
        disk::write_durably(&state_dir.join(FILE), &serde_json::to_vec(self)?)
    }
}
