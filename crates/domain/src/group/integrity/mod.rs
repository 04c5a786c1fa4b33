//! Tracks the damage (data corruption) that agents find in their databases, and the registry's response to it.
//!
//! ```text
//! agents ─► Reports (the leader's memory) ─► plan ─► ReportDamage ─► State ─► alerts, tenant status, guards
//! ```
//! The results of checks stay in the leader's memory. Damage that a check found is committed to State, so that it is
//! still known after a crash of PostgreSQL, the loss of the agent's files or a change of leader.

pub mod guard;
mod reports;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(crate) use self::reports::is_hosted;
pub use self::reports::{Check, Report, Reports, plan};
use crate::ids::Stamp;
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The capability that an agent reports if it checks its databases for damage.
pub const CAPABILITY: &str = "integrity";
/// The pseudo-database name for all data outside the tenants' databases: the shared catalogs, the templates, and
/// replaced databases. A tenant's database is reported under the tenant's id.
pub const SERVER: &str = "server";
/// The longest description of damage, in bytes.
pub const DETAIL_BYTES_MAX: usize = 200;
/// The maximum number of newly damaged databases in one command. The rest go into the next command.
const FOUND_MAX: usize = 100;

/// One member's damaged databases.
pub type Damaged = BTreeMap<String, Damage>;

/// Damage in one database on one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Damage {
    pub since: Stamp,
    /// The names of the damaged relations. This text never contains their data.
    pub detail: String,
}

/// The command that the leader proposes when damage on a member appears, changes or is cleared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReportDamage {
    pub member: Name,
    /// The description of new or changed damage, by database.
    pub found: BTreeMap<String, String>,
    pub ended: BTreeSet<String>,
}

impl ReportDamage {
    /// The detail text for this command's audit record.
    pub(crate) fn summary(&self) -> String {
        let found = self.found.keys().map(|name| format!("found in {name}"));
        let ended = self.ended.iter().map(|name| format!("ended in {name}"));
        let parts: Vec<String> = found.chain(ended).collect();
        crate::machine::audit_summary::summarize(parts.into_iter())
    }
}

/// The known damage in one database on one member.
pub fn damage<'a>(state: &'a State, member: &Name, database: &str) -> Option<&'a Damage> {
    state.damage.get(member)?.get(database)
}

pub(crate) fn apply(state: &mut State, at: Stamp, command: ReportDamage) -> Result<Change, Refusal> {
    if command.found.len() > FOUND_MAX || command.found.values().any(|text| text.len() > DETAIL_BYTES_MAX) {
        let why = format!("takes at most {FOUND_MAX} details of {DETAIL_BYTES_MAX} bytes");
        return Err(Refusal::field("found", why));
    }
    let before = state.damage.get(&command.member).cloned().unwrap_or_default();
    let mut after = before.clone();
    after.retain(|database, _| !command.ended.contains(database));
    for (database, detail) in command.found {
        let since = after.get(&database).map_or(at, |known| known.since);
        after.insert(database, Damage { since, detail });
    }
    if after == before {
        return Ok(Change::none());
    }
    let change = Change::of(AuditResource::Damage(command.member.clone()));
    match after.is_empty() {
        true => state.damage.remove(&command.member),
        false => state.damage.insert(command.member, after),
    };
    Ok(change)
}
