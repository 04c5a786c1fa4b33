//! The operation that replays a lost group's WAL archive and lists its databases.
//!
//! A recovery's [survey](super::survey) runs it for each archive. A recovery without a survey runs it at its end, if
//! no tenant's recovery has made the listing, for example because the registry knows no tenant of the lost group.

use serde::{Deserialize, Serialize};

use super::evacuation::{Evacuation, Method, Plan};
use super::{survey, unknown_databases, whole_server};
use crate::backup::take;
use crate::backup::wal_archive::{self, ArchiveRef};
use crate::group::encryption;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{self, Executor, Goal, Kind, Operation, StepResult, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The operation has no tenant, and shows this text in place of a slug.
pub(crate) const SLUG: &str = "wal-archive";

/// The inputs of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListArchive {
    pub archive: ArchiveRef,
    /// Microseconds since the Unix epoch. `None`: the end of the archive.
    pub micros: Option<i64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_survey: bool,
}

/// Returns the inputs of the listing if the recovery still needs to start this operation. A recovery starts the
/// operation at most once.
pub(super) fn wanted(state: &State, lost: &Name, evacuation: &Evacuation) -> Option<ListArchive> {
    let Plan::Recover(recovery) = &evacuation.plan else {
        return None;
    };
    let is_wanted = unknown_databases::is_search_needed(state)
        && !unknown_databases::is_listed(evacuation)
        && evacuation.listing_operation.is_none()
        && recovery.method != Method::Backup
        && can_continue(state, evacuation);
    if !is_wanted {
        return None;
    }
    // Replaying the archive puts the data of unknown tenants on the target's host. The registry does not know which
    // regions those tenants allow, so the target must be in the lost group's region.
    let (origin, target) = (state.groups.get(lost)?, state.groups.get(&recovery.to)?);
    let needs_encryption = encryption::is_required_of(state, origin);
    if origin.region != target.region || encryption::obstacle(state, target, needs_encryption).is_some() {
        return None;
    }
    let archive = match recovery.micros {
        Some(micros) => whole_server::archive_at(state, lost, micros).ok()?,
        None => wal_archive::of(state, lost).last()?.at.clone(),
    };
    Some(ListArchive { archive, micros: recovery.micros, is_survey: false })
}

/// Whether the recovery must wait for its listing before it ends.
pub(super) fn is_awaited(state: &State, evacuation: &Evacuation) -> bool {
    running(state, evacuation).is_some() && can_continue(state, evacuation)
}

/// Starts the listing if one is wanted. Cancels a running listing if the recovery cannot continue.
pub(super) fn advance(
    state: &mut State,
    at: Stamp,
    lost: &Name,
    evacuation: &mut Evacuation,
    id: OperationId,
) -> Option<Change> {
    if let Some(operation) = running(state, evacuation).filter(|_| !can_continue(state, evacuation)) {
        let reason = "its group's recovery has stopped".to_owned();
        return operation::cancel(state, at, operation::Cancel { operation, reason }).ok();
    }
    let listing = wanted(state, lost, evacuation)?;
    // If the operation is refused, the recovery ends without a listing, and its report says "not checked".
    start(state, at, evacuation, listing, id).ok()
}

/// Starts a listing on the recovery's target.
pub(super) fn start(
    state: &mut State,
    at: Stamp,
    evacuation: &mut Evacuation,
    listing: ListArchive,
    id: OperationId,
) -> Result<Change, Refusal> {
    let target = evacuation.target().ok_or_else(|| Refusal::field("to", "is required"))?;
    let new = NewTask {
        id: id.clone(),
        kind: Kind::Verify,
        // No tenant has this id.
        tenant: TenantId::from_random(0),
        task: Task::ListArchive(listing),
        steps: vec![(Goal::ListArchive, Executor::PrimaryOf(target.clone()))],
        turn: take::scheduling(false),
    };
    let change = task::start(state, at, &evacuation.actor, new)?;
    evacuation.listing_operation = Some(id);
    Ok(change)
}

pub(super) fn running(state: &State, evacuation: &Evacuation) -> Option<OperationId> {
    let operation = state.operations.get(evacuation.listing_operation.as_ref()?)?;
    (!operation.has_ended()).then(|| operation.id.clone())
}

fn can_continue(state: &State, evacuation: &Evacuation) -> bool {
    evacuation.stopped.is_none() && !evacuation.is_target_fenced(state)
}

impl Workflow for ListArchive {
    fn check(&self, _state: &State, _tenant: &TenantId) -> Result<(), Refusal> {
        Ok(())
    }

    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        let Some(StepResult::ArchiveListed(listed)) = &result else {
            return if self.is_survey { Err(task::missing_result()) } else { Ok(()) };
        };
        if self.is_survey {
            survey::record(state, at, &self.archive, listed);
        }
        let recovery = state.evacuations.get(&self.archive.group);
        let is_own = recovery.is_some_and(|one| one.listing_operation.as_ref() == Some(&operation.id));
        if !self.is_survey || (is_own && unknown_databases::is_search_needed(state)) {
            unknown_databases::record(state, &self.archive.group, listed);
        }
        Ok(())
    }
}
