//! Applies a log entry to State, deterministically. This is the only way in which State changes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::policy::approval;
use crate::access::role::Role;
use crate::access::{self, principal};
use crate::audit::{self, Record, RecordFields};
use crate::backup::branch::traces;
use crate::cluster::version;
use crate::digest::{self, Hash};
use crate::group::replication;
use crate::ids::{OperationId, Revision, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Answer, Command};
use crate::machine::entry::{Actor, Entry};
use crate::machine::event::Event;
use crate::machine::object_hash::object;
use crate::machine::operation::{self, Operation};
use crate::machine::refusal::Refusal;
use crate::machine::request::SavedResult;
use crate::machine::state::{Change, ENDED_MAX, State};
use crate::tenant::resolve::{self, Resolution};

/// A change can start or end operations as a side effect. The change's audit record names at most this many of those
/// operations.
const OTHERS_MAX: usize = 16;
/// While State is full of ended operations, at most this many of them belong to previews and rehearsals.
const ENDED_BRANCHES_MAX: usize = ENDED_MAX / 4;

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Applied {
    /// The state's revision after the entry. The revision stays the same if the entry changed nothing.
    pub revision: Revision,
    pub outcome: Result<Answer, Refusal>,
    /// The entry's events. They are in an `Arc`, because both the archive and the watchers' buffer keep them.
    pub events: Arc<[Event]>,
    pub record: Option<Arc<Record>>,
    /// Ended operations that were removed from State, to be archived.
    pub retired: Vec<Operation>,
}

/// Applies one committed entry. A refused entry changes only the clock and `State::requests`, which saves results so
/// that a retried request gets the same result.
pub fn apply(state: &mut State, entry: &Entry) -> Applied {
    let at = entry.stamp.max(state.clock);
    state.clock = at;
    state.requests.sweep(at);

    if let Some(key) = &entry.request
        && let Some(recalled) = state.requests.recall(entry.actor.name(), key)
    {
        return match recalled {
            Ok(known) => answer(known.revision, known.outcome.clone().map_err(|refusal| *refusal)),
            Err(refusal) => answer(state.revision, Err(refusal)),
        };
    }
    if let Err(refusal) = check_still_authorized(state, entry) {
        return answer(state.revision, Err(refusal));
    }

    let watched = (!state.webhooks.is_empty()).then(|| state.clone());
    let applied = match apply_atomically(state, at, entry) {
        Ok((before, change, given)) if change.happened => {
            if let Some(earlier) = &watched {
                crate::stream::webhook::detect::record(earlier, state, at);
            }
            commit(&before, state, at, entry, change, given)
        }
        Ok((_, _, given)) => answer(state.revision, Ok(given)),
        Err(refusal) => answer(state.revision, Err(refusal)),
    };
    // Do not save a `QueueFull` refusal. Retries would get the saved refusal for a day, even after the queue has
    // drained.
    let passes = matches!(applied.outcome, Err(Refusal::QueueFull { .. }));
    if let Some(key) = entry.request.as_ref().filter(|_| !passes) {
        let remembered = SavedResult {
            hash: key.hash,
            outcome: applied.outcome.clone().map_err(Box::new),
            revision: applied.revision,
        };
        state.requests.remember(at, entry.actor.name(), key, remembered);
    }
    applied
}

/// Checks that the actor's rights and the policies have not changed since the command was authorized.
fn check_still_authorized(state: &State, entry: &Entry) -> Result<(), Refusal> {
    if entry.request.is_some() {
        state.requests.check_capacity(entry.actor.name())?;
    }
    let founded = !state.cluster.id.is_empty();
    if founded {
        version::check(state, &entry.command)?;
        crate::cluster::keys::check(state, &entry.command)?;
    }
    match &entry.actor {
        Actor::FirstNode if founded => Err(Refusal::AlreadyExists("the cluster".to_owned())),
        Actor::FirstNode => Ok(()),
        _ if !founded => Err(Refusal::Unauthenticated(entry.actor.name().to_owned())),
        _ if entry.policy_rev != state.policy_rev && depends_on_policies(state, &entry.actor) => {
            Err(Refusal::PolicyChanged)
        }
        Actor::Controller | Actor::Joiner => Ok(()),
        Actor::Principal(id) => match state.principals.get(id) {
            None => Err(Refusal::Unauthenticated(id.clone())),
            Some(p) if p.revoked || p.rev != entry.principal_rev => {
                Err(Refusal::PrincipalRevoked(id.clone()))
            }
            Some(_) => match &entry.seed.approval {
                Some(used) => approval::check_usable(state, id, used),
                None if approval::is_access_request(state, id, &entry.command) => {
                    Err(Refusal::Forbidden("your role gets a login only with an admin's approval".to_owned()))
                }
                None => Ok(()),
            },
        },
    }
}

/// Whether a policy change invalidates this actor's pending commands. Only the commands of people and services are
/// invalidated, so that a policy change cannot block agents' reports or a failover. Until the first policy is stored,
/// this returns true for every actor.
fn depends_on_policies(state: &State, actor: &Actor) -> bool {
    let role = state.principals.get(actor.name()).map(|known| known.role);
    state.policy_rev <= 1 || role.is_some_and(|role| !matches!(role, Role::Node | Role::Agent))
}

/// Applies a command atomically.
///
/// Most commands run on a clone of the state, and the clone replaces the state on success. The state's maps are
/// copy-on-write, so cloning is cheap, but modifying the clone copies data. To avoid most of that copying, some
/// commands run directly on the state ("in place"). That is safe only for a command that makes all of its checks
/// before it changes anything.
fn apply_atomically(
    state: &mut State,
    at: Stamp,
    entry: &Entry,
) -> Result<(Baseline, Change, Answer), Refusal> {
    let (command, actor, reason) = (entry.command.clone(), entry.actor.name(), &entry.seed.reason);
    if let Some(subject) = checks_first(&command) {
        let before = Baseline::of(state, state, &subject);
        let (change, given) = command.apply(state, at, actor, reason)?;
        debug_assert!(!change.happened || change == subject, "{change:?}");
        return Ok((before, change, given));
    }
    let mut next = state.clone();
    let (change, given) = command.apply(&mut next, at, actor, reason)?;
    let before = Baseline::of(state, &next, &change);
    if change.happened {
        *state = next;
    }
    Ok((before, change, given))
}

/// The change that a command will make, if the command runs in place. Only frequent commands that make all of their
/// checks first are listed here.
fn checks_first(command: &Command) -> Option<Change> {
    match command {
        Command::UpdateTenant(order) => Some(Change::tenant(&order.tenant)),
        _ => None,
    }
}

/// Facts about the state before a change, to compare with the state after the change.
struct Baseline {
    object: Hash,
    /// The tenants that the change may affect, with their previous resolutions.
    resolved: Vec<(TenantId, Option<Resolution>)>,
    has_new_nodes: bool,
    /// Whether the change may have started or ended other operations as a side effect. This is possible if operations
    /// were queued, or if a tenant's lock passed from one operation to another.
    touches_others: bool,
}

impl Baseline {
    fn of(state: &State, next: &State, change: &Change) -> Baseline {
        let mut touched: Vec<_> = change.tenant.iter().cloned().collect();
        let others = change.group.iter().filter_map(|group| next.placed.get(group));
        touched.extend(others.flatten().cloned());
        let resolved = touched.into_iter().map(|id| {
            let was = state.tenants.get(&id).map(|tenant| resolve::of(state, tenant));
            (id, was)
        });
        Baseline {
            object: object(state, change),
            resolved: resolved.collect(),
            has_new_nodes: state.nodes != next.nodes,
            touches_others: !state.queued.is_empty() || passes_on(state, next, change),
        }
    }
}

/// Whether the change passed its tenant's lock from one operation to another.
fn passes_on(state: &State, next: &State, change: &Change) -> bool {
    let Some(id) = &change.tenant else {
        return false;
    };
    let was = state.tenants.get(id).and_then(|tenant| tenant.operation.as_ref());
    let is = next.tenants.get(id).and_then(|tenant| tenant.operation.as_ref());
    was.is_some() && is.is_some() && was != is
}

/// Raises the revision for a change, and creates the change's audit record and events.
fn commit(
    before: &Baseline,
    state: &mut State,
    at: Stamp,
    entry: &Entry,
    change: Change,
    given: Answer,
) -> Applied {
    state.revision = state.revision.next();
    if let Some(used) = &entry.seed.approval {
        approval::spend(state, used, &change);
    }
    let other_operations = other_operations(before, state, &change);
    let record = record(before, state, at, entry, &change, &other_operations);
    let own = change.operation.as_ref().and_then(|id| state.operations.get(id)).cloned();
    for operation in own.iter().chain(&other_operations) {
        traces::settle(state, operation);
    }
    let retired = retire(state);
    let events = events(before, state, entry, &change, &other_operations);
    Applied {
        revision: state.revision,
        outcome: Ok(given),
        events: events.into(),
        record: Some(Arc::new(record)),
        retired,
    }
}

fn record(
    before: &Baseline,
    state: &mut State,
    at: Stamp,
    entry: &Entry,
    change: &Change,
    other_operations: &[Arc<Operation>],
) -> Record {
    let salt = entry.seed.salt;
    let description = entry.command.describe();
    let action = description.audit_name.to_owned();
    let shard = change.shard(state, &action);
    let detail = description.into_detail();
    let mut head = state.heads.get(shard.as_str()).copied().unwrap_or_default();
    let approved = approval::note(state, entry.seed.approval.as_ref());
    let (actor, outcome) = match &entry.command {
        Command::Policy(access::policy::PolicyCommand::RecordRefusal(refused)) => {
            (refused.caller.as_str(), "refused")
        }
        _ => (entry.actor.name(), "done"),
    };
    let shown = RecordFields {
        version: 0,
        shard: shard.clone(),
        sequence: 0,
        stamp: at,
        revision: state.revision,
        actor: actor.to_owned(),
        certificate: entry.seed.certificate,
        action,
        resource: change.resource.to_string(),
        outcome: outcome.to_owned(),
        reason: {
            let given = &entry.seed.reason;
            // Before release 0.3, the detail replaced the caller's reason. Keep that behaviour for old entries, so
            // that replaying them gives the same records.
            let has_both = state.cluster.version >= version::RELEASE_0_3 && !detail.ends_with(given.as_str());
            let summary = match detail.is_empty() {
                true => given.clone(),
                false if has_both => format!("{detail}; {given}"),
                false => detail,
            };
            let summary = format!("{summary}{}{approved}", describe_others(other_operations));
            summary.trim_start_matches("; ").to_owned()
        },
        request_id: entry.request.as_ref().map_or_else(String::new, |k| k.id.as_str().to_owned()),
        trace_id: entry.seed.trace_id.clone(),
        before: salted(&salt, before.object),
        after: salted(&salt, object(state, change)),
        salt,
        personal: entry.seed.personal.as_ref().map_or_else(Vec::new, personal_bytes),
        previous: [0; 32],
    };
    let record = audit::append(&mut head, shown);
    state.heads.insert(shard.into(), head);
    record
}

fn personal_bytes(sealed: &crate::secret::Sealed) -> Vec<u8> {
    let sealed = sealed.parts();
    let parts = [sealed.kid.as_bytes(), sealed.nonce, sealed.aad.as_bytes(), sealed.ciphertext];
    audit::with_lengths(&[], &parts)
}

fn salted(salt: &[u8; 16], object: Hash) -> Hash {
    digest::of_bytes(&[salt, &object])
}

/// Removes the ended operations that exceed the limit, oldest first.
fn retire(state: &mut State) -> Vec<Operation> {
    let mut retired = Vec::new();
    while state.ended.len() > ENDED_MAX {
        let Some(oldest) = surplus_branch(state).or_else(|| state.ended.get_min()).cloned() else {
            break;
        };
        state.ended.remove(&oldest);
        let left = state.operations.remove(&oldest.1);
        retired.extend(left.map(Arc::unwrap_or_clone));
    }
    retired
}

/// The oldest ended operation of a preview or a rehearsal, if there are so many that they would displace the others.
fn surplus_branch(state: &State) -> Option<&(Stamp, OperationId)> {
    if state.branch_traces.is_empty() {
        return None;
    }
    let mut branches = state.ended.iter().filter(|(_, id)| {
        state.operations.get(id).is_some_and(|operation| state.branch_traces.contains(&operation.tenant))
    });
    let oldest = branches.next()?;
    branches.nth(ENDED_BRANCHES_MAX - 1).map(|_| oldest)
}

fn events(
    before: &Baseline,
    state: &State,
    entry: &Entry,
    change: &Change,
    other_operations: &[Arc<Operation>],
) -> Vec<Event> {
    let mut events: Vec<_> = change.group.iter().cloned().map(Event::Group).collect();
    for (id, was) in &before.resolved {
        let is = state.tenants.get(id).map(|tenant| resolve::of(state, tenant));
        match (was, is) {
            (was, Some(is)) if was.as_ref() != Some(&is) => events.push(Event::Resolves(Box::new(is))),
            (Some(_), None) => events.push(Event::Gone(id.clone())),
            _ => {}
        }
    }
    events.extend(change.operation.clone().map(Event::Operation));
    // Skip the operations that are no longer in State. If many operations end together, some of them are archived
    // immediately.
    for operation in other_operations.iter().filter(|o| state.operations.contains_key(&o.id)) {
        events.push(Event::Operation(operation.id.clone()));
        // A change to tenant A can start the queued deletion of tenant B, and B then stops resolving. The loop above
        // covers only the tenants that the change affects directly, so add the event for B here.
        let leaves = operation.kind.removes_its_tenant() && change.tenant.as_ref() != Some(&operation.tenant);
        let tenant = state.tenants.get(&operation.tenant).filter(|_| leaves);
        events.extend(tenant.map(|tenant| Event::Resolves(Box::new(resolve::of(state, tenant)))));
    }
    match &entry.command {
        // Taking over an external group's server also revokes the group's former agents.
        Command::RedeemToken(command) if command.take_over.is_some() => {
            let changed = state.principals.values().filter(|known| known.modified == state.revision);
            events.extend(changed.map(|known| Event::Access(known.id.clone())));
        }
        Command::RedeemToken(_) | Command::RevokePrincipal { .. } => {
            if let AuditResource::Principal(id) = &change.resource {
                events.push(Event::Access(id.clone()));
            }
        }
        Command::Identity(access::identity::Command::Revoke(command)) => {
            events.push(Event::Access(command.principal.clone()));
        }
        Command::ManageReplication(command) => {
            if let replication::commands::Action::RemoveMember(member) = &command.action {
                events.push(Event::Access(principal::agent_principal(state, member)));
            }
        }
        _ => {}
    }
    if before.has_new_nodes {
        events.push(Event::Node);
    }
    events
}

/// The other operations that the change started or ended.
fn other_operations(before: &Baseline, state: &State, change: &Change) -> Vec<Arc<Operation>> {
    if !before.touches_others {
        return Vec::new();
    }
    let ended = state.ended.iter().rev().take_while(|(at, _)| *at == state.clock);
    let all = state.open.iter().chain(ended.map(|(_, id)| id));
    let known = all.filter_map(|id| state.operations.get(id));
    let now = known.filter(|operation| operation.modified == state.revision);
    now.filter(|operation| Some(&operation.id) != change.operation.as_ref()).cloned().collect()
}

/// Describes the other operations that a change started or ended, for the audit record.
fn describe_others(other_operations: &[Arc<Operation>]) -> String {
    let summary = other_operations.iter().take(OTHERS_MAX).map(|operation| match operation.status {
        operation::Status::Undone => format!("; {} not possible", operation.id),
        operation::Status::Undoing => format!("; {} cancelled", operation.id),
        _ => format!("; {} begun", operation.id),
    });
    let mut summary: String = summary.collect();
    if other_operations.len() > OTHERS_MAX {
        summary.push_str(&format!("; {} more", other_operations.len() - OTHERS_MAX));
    }
    summary
}

fn answer(revision: Revision, outcome: Result<Answer, Refusal>) -> Applied {
    Applied { revision, outcome, events: Arc::default(), record: None, retired: Vec::new() }
}
