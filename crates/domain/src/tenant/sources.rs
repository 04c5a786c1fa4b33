//! Records the database that each import or adoption read, and finds the other tenant ids that read the same one.
//!
//! The source is recorded when the operation is created, so a later change of labels links nothing. An address can be
//! reused for another customer, as a tunnel's is, and servers that were cloned from one image have the same system
//! identifier. So only a rehearsal, which has no rows of its own, is ever erased because of its source.

use serde::{Deserialize, Serialize};

use crate::backup::restore;
use crate::ids::TenantId;
use crate::machine::operation::{Goal, Operation, Status, StepState, Task};
use crate::machine::state::State;
use crate::values::{Name, Slug};

/// The label that holds the address of an import's source.
pub const IMPORTED_FROM: &str = "imported-from";
/// The label that holds the address of a rehearsal's source.
pub const REHEARSAL_OF: &str = "rehearsal-of";
/// The label that identifies an import's source at any address: `SYSTEM_IDENTIFIER/OID/DATABASE`.
pub const SOURCE_ID: &str = "source-id";

/// Where an imported or adopted tenant's first rows came from. It is kept after the tenant is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    pub slug: Slug,
    database: Database,
    was_activated: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
enum Database {
    /// A dump file has neither field. `id` is also missing if the source did not reveal it.
    Imported {
        address: Option<String>,
        id: Option<String>,
    },
    Adopted {
        group: Name,
        name: String,
    },
}

/// The evidence that two sources are one database, weakest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Nothing,
    /// The address is the same, but the ids differ. The database may have been recreated or upgraded in between.
    OtherId,
    /// The address is the same, and an id is unknown.
    Address,
    Id,
    Exact,
}

impl Database {
    fn compare(&self, other: &Database) -> Match {
        let (Database::Imported { address, id }, Database::Imported { address: other_address, id: other_id }) =
            (self, other)
        else {
            return if self == other { Match::Exact } else { Match::Nothing };
        };
        let has_address = address.is_some() && address == other_address;
        match (id.as_ref().zip(other_id.as_ref()).map(|(own, other)| own == other), has_address) {
            (Some(true), true) => Match::Exact,
            (Some(true), false) => Match::Id,
            (None, true) => Match::Address,
            (Some(false), true) => Match::OtherId,
            (_, false) => Match::Nothing,
        }
    }
}

/// What another tenant id is to a tenant, judged by their sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// A rehearsal of the tenant's import.
    Rehearsal,
    /// An import that was never activated, and had the tenant's source or slug.
    UnfinishedImport,
    /// An import with the same source and slug, or another adoption of a released database.
    SameDatabase,
    /// It has the address or the id of the tenant's source, but may have read another customer's database.
    SharedAddress,
}

/// Records the source of an import or adoption, and whether its tenant was activated.
pub(super) fn record(state: &mut State, operation: &Operation) {
    let id = &operation.tenant;
    let tenant = state.tenants.get(id);
    let database = match operation.task.as_deref() {
        Some(Task::Restore(task)) if matches!(task.source, restore::Source::Upload { .. }) => {
            let label = |name: &str| tenant?.labels.get(name).filter(|text| !text.is_empty()).cloned();
            let address = label(if state.cdc.copies.contains(id) { REHEARSAL_OF } else { IMPORTED_FROM });
            Database::Imported { address, id: label(SOURCE_ID) }
        }
        Some(Task::Adopt(task)) => match tenant {
            Some(tenant) => {
                Database::Adopted { group: tenant.placement.group.clone(), name: task.database.clone() }
            }
            None => return,
        },
        _ => return,
    };
    let new = Source { slug: operation.slug.clone(), database, was_activated: false };
    let source = state.location_history.sources.entry(id.clone()).or_insert(new);
    source.was_activated |= operation.status == Status::Done
        || operation.step(Goal::Activate).is_some_and(|step| step.state == StepState::Done);
}

/// The other ids that may have received a tenant's rows from its source. `first_id` is the id that the tenant was
/// created with, and `slug` is its present slug. A copy or an unfinished import has no such relatives.
pub fn related<'a>(
    state: &'a State,
    first_id: &TenantId,
    slug: Option<&str>,
) -> Vec<(&'a TenantId, &'a Source, Relation)> {
    let all = &state.location_history.sources;
    let is_real = |id: &TenantId, source: &Source| source.was_activated && !state.cdc.copies.contains(id);
    let own = all.get(first_id);
    if state.cdc.copies.contains(first_id) || own.is_some_and(|own| !own.was_activated) {
        return Vec::new();
    }
    let has_slug =
        |other: &Source| slug == Some(other.slug.as_str()) || own.is_some_and(|own| own.slug == other.slug);
    let relation = |id: &TenantId, other: &Source| {
        let found = own.map_or(Match::Nothing, |own| own.database.compare(&other.database));
        // The source of a tenant with another slug must not match as well as this tenant's does.
        let is_rival = |(id, rival): (&TenantId, &Source)| {
            is_real(id, rival) && !has_slug(rival) && rival.database.compare(&other.database) >= found
        };
        let is_unambiguous = found >= Match::Address && !all.iter().any(is_rival);
        if matches!(other.database, Database::Adopted { .. }) {
            // Unless one of them left the database on its server, the two databases only had the same name.
            let was_left =
                state.left_databases.contains_key(id) || state.left_databases.contains_key(first_id);
            (found == Match::Exact && other.was_activated && was_left).then_some(Relation::SameDatabase)
        } else if !other.was_activated && (has_slug(other) || is_unambiguous) {
            Some(Relation::UnfinishedImport)
        } else if found == Match::Nothing {
            None
        } else if is_real(id, other) && has_slug(other) {
            Some(Relation::SameDatabase)
        } else if is_unambiguous && !is_real(id, other) {
            Some(Relation::Rehearsal)
        } else {
            Some(Relation::SharedAddress)
        }
    };
    let others = all.iter().filter(|(id, _)| *id != first_id);
    others.filter_map(|(id, other)| Some((id, other, relation(id, other)?))).collect()
}

/// The address, or else the id, of the database that a tenant was imported from. The outer `None` means that no import
/// is recorded, and the inner one that neither is known, as for a dump.
pub(super) fn imported_from<'a>(state: &'a State, id: &TenantId) -> Option<Option<&'a str>> {
    match &state.location_history.sources.get(id)?.database {
        Database::Imported { address, id } => Some(address.as_deref().or(id.as_deref())),
        Database::Adopted { .. } => None,
    }
}
