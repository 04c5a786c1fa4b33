//! Records the database that each import or adoption read, and finds the other tenant ids that read the same one.
//!
//! The source is recorded when the operation is created, so a later change of labels links nothing. An address can be
//! reused for another customer, as a tunnel's is. So only a rehearsal, which has no rows of its own, is ever erased
//! because of its source.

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

/// Where an imported or adopted tenant's first rows came from. It is kept after the tenant is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    pub slug: Slug,
    /// `None` for an import without a label.
    database: Option<Database>,
    was_activated: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
enum Database {
    Imported { address: String },
    Adopted { group: Name, name: String },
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
    /// It has the tenant's source address, but tenants with different slugs were imported from that address.
    SharedAddress,
}

/// Records the source of an import or adoption, and whether its tenant was activated.
pub(super) fn record(state: &mut State, operation: &Operation) {
    let id = &operation.tenant;
    let tenant = state.tenants.get(id);
    let database = match operation.task.as_deref() {
        Some(Task::Restore(task)) if matches!(task.source, restore::Source::Upload { .. }) => {
            let label = if state.cdc.copies.contains(id) { REHEARSAL_OF } else { IMPORTED_FROM };
            let address = tenant.and_then(|tenant| tenant.labels.get(label)).filter(|text| !text.is_empty());
            address.map(|address| Database::Imported { address: address.clone() })
        }
        Some(Task::Adopt(task)) => tenant.map(|tenant| Database::Adopted {
            group: tenant.placement.group.clone(),
            name: task.database.clone(),
        }),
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
    let database = own.and_then(|own| own.database.as_ref());
    let has_database = |other: &Source| database.is_some() && other.database.as_ref() == database;
    let has_slug =
        |other: &Source| slug == Some(other.slug.as_str()) || own.is_some_and(|own| own.slug == other.slug);
    let is_shared =
        all.iter().any(|(id, other)| is_real(id, other) && has_database(other) && !has_slug(other));
    let relation = |id: &TenantId, other: &Source| {
        if matches!(other.database, Some(Database::Adopted { .. })) {
            // Unless one of them left the database on its server, the two databases only had the same name.
            let was_left =
                state.left_databases.contains_key(id) || state.left_databases.contains_key(first_id);
            (has_database(other) && other.was_activated && was_left).then_some(Relation::SameDatabase)
        } else if !other.was_activated && (has_slug(other) || (has_database(other) && !is_shared)) {
            Some(Relation::UnfinishedImport)
        } else if !has_database(other) {
            None
        } else if is_real(id, other) && has_slug(other) {
            Some(Relation::SameDatabase)
        } else if is_shared {
            Some(Relation::SharedAddress)
        } else {
            Some(Relation::Rehearsal)
        }
    };
    let others = all.iter().filter(|(id, _)| *id != first_id);
    others.filter_map(|(id, other)| Some((id, other, relation(id, other)?))).collect()
}
