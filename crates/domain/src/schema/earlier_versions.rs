//! Keeps the repeatable files and seeds of older versions for as long as new tenants may be created at those versions.
//!
//! A repeatable file or a seed may work only with the schema version that it was pushed with. A tenant that is created
//! at an older version therefore needs the file's earlier text. Without that text, the tenant would lack the views,
//! policies or rows that the file creates.

use serde::{Deserialize, Serialize};

use super::{Channel, Migration};
use crate::machine::state::State;
use crate::values::Name;

const KEPT_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlierFiles {
    /// The highest version that these files are for.
    pub version: u32,
    pub repeatables: Vec<Migration>,
    pub seeds: Vec<Migration>,
}

/// Updates `after.earlier_files` for a push. `kept` is the number of leading versions that the push left unchanged.
pub(super) fn update(state: &State, name: &Name, before: &Channel, after: &mut Channel, kept: u32) {
    let (newest, earlier) = (after.versions.len() as u32, &mut after.earlier_files);
    let has_changed = (&before.repeatables, &before.seeds) != (&after.repeatables, &after.seeds);
    if !has_changed && kept == newest && kept as usize == before.versions.len() {
        return;
    }
    earlier.retain(|files| files.version <= kept);
    if has_changed && earlier.last().is_none_or(|last| last.version < kept) {
        earlier.push(EarlierFiles {
            version: kept,
            repeatables: before.repeatables.clone(),
            seeds: before.seeds.clone(),
        });
    }
    // The newest version always uses the channel's current files, so cap the last entry at the second-newest version.
    // If two entries then have the same version, keep the older entry.
    if let Some(last) = earlier.last_mut() {
        last.version = last.version.min(newest.saturating_sub(1));
    }
    earlier.dedup_by_key(|files| files.version);
    let tenants =
        state.tenants.values().filter(|tenant| tenant.schema.channel == *name && tenant.schema.target == 0);
    let lowest = after.new_tenant_limit.or(tenants.map(|tenant| tenant.schema.applied).min());
    earlier.retain(|files| (lowest.unwrap_or(newest).max(1)..newest).contains(&files.version));
    if earlier.len() > KEPT_MAX {
        // Keep the oldest entry: it belongs to the version that new tenants get now.
        earlier.remove(1);
    }
}
