//! Compares the snapshot with agents' later records, and decides what to do with each tenant and group.
//! This module only plans; `merge` applies the decisions.

use std::collections::{BTreeMap, BTreeSet};

use crate::access::principal::agent_principal;
use crate::cluster::agent_record::{HostedGroup, HostedTenant, Statement, StatementBody, Subject};
use crate::cluster::registry_restore::agent_records::RecordsBySubject;
use crate::cluster::registry_restore::conflict::ConflictCause;
use crate::group::Group;
use crate::ids::{Revision, TenantId};
use crate::machine::operation::{Kind, Status as End};
use crate::machine::state::State;
use crate::tenant::{Status, Tenant};
use crate::values::{Claim, Name};

/// The decision about one tenant or group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreDecision {
    pub subject: Subject,
    /// A tenant's slug, or the group's name.
    pub name: String,
    pub fate: RestoreOutcome,
    pub clashes: Vec<ConflictCause>,
    /// The agents that have a record of the subject, newest record first.
    pub sources: Vec<(Name, Revision)>,
}

impl std::fmt::Display for RestoreDecision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.fate.as_str())?;
        for (agent, revision) in &self.sources {
            write!(f, "; agent {agent} has revision {revision}")?;
        }
        self.clashes.iter().try_for_each(|clash| write!(f, "; {clash}"))
    }
}

/// The kind of decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RestoreOutcome {
    /// The tenant or group was missing from the snapshot, and is restored from a record.
    Recovered,
    /// The snapshot had an older version of the tenant or group.
    Updated,
    /// There is a conflict, which an operator must settle.
    Fenced,
}

impl RestoreOutcome {
    /// The outcome as operators see it.
    pub fn as_str(self) -> &'static str {
        match self {
            RestoreOutcome::Recovered => "came back",
            RestoreOutcome::Updated => "updated",
            RestoreOutcome::Fenced => "fenced",
        }
    }
}

/// A decision, with the data to merge into State.
pub(super) struct PlannedMerge {
    pub verdict: RestoreDecision,
    pub take: NewerData,
    /// If the snapshot has an open operation for the tenant, the status with which that operation ends.
    pub end: Option<End>,
}

/// The data from a record that is newer than the snapshot.
pub(super) enum NewerData {
    Nothing,
    Tenant(Box<HostedTenant>),
    Group(Box<HostedGroup>),
}

/// Returns two lists. The first has the ids of the tenants that were both created and deleted after the snapshot. The
/// second has the decisions, with groups before tenants.
pub(super) fn plan_merges(state: &State, statements: &[Statement]) -> (Vec<TenantId>, Vec<PlannedMerge>) {
    let records = RecordsBySubject::of(statements);
    let groups: Vec<PlannedMerge> =
        records.groups().filter_map(|name| group(state, &records, name)).collect();
    let known_groups: BTreeSet<&Name> = state.groups.keys().chain(records.groups()).collect();

    let mut tenants = BTreeMap::new();
    let mut gone = Vec::new();
    let ids: BTreeSet<&TenantId> = state.tenants.keys().chain(records.tenants()).collect();
    for id in ids {
        let subject_statements = records.on(&Subject::Tenant(id.clone()));
        if matches!(subject_statements.first().map(|s| &s.body), Some(StatementBody::Gone(_)))
            && !state.tenants.contains_key(id)
        {
            gone.push(id.clone());
        } else if let Some(draft) = tenant(state, &records, id, subject_statements, &known_groups) {
            tenants.insert(id.clone(), draft);
        }
    }
    claims(state, &mut tenants);
    (gone, groups.into_iter().chain(tenants.into_values()).collect())
}

/// Counts the tenants in the snapshot that cannot be checked against the agents' records. Such a tenant has no record,
/// and the agents of its group supplied no records at all.
pub(super) fn without_records(state: &State, statements: &[Statement]) -> u64 {
    let agents: BTreeSet<&Name> = statements.iter().map(|s| &s.agent).collect();
    let subjects: BTreeSet<Subject> = statements.iter().map(|s| s.body.subject()).collect();
    let is_unsaid = |tenant: &&std::sync::Arc<Tenant>| {
        let group = state.groups.get(&tenant.placement.group);
        !subjects.contains(&Subject::Tenant(tenant.id.clone()))
            && group.is_none_or(|group| !group.members.iter().any(|m| agents.contains(&m.name)))
    };
    state.tenants.values().filter(is_unsaid).count() as u64
}

/// Whether a record is no newer than the snapshot. Such a record is ignored: it may come from a node that has since
/// been removed, or from a period that an earlier restore undid.
fn is_old(state: &State, statement: &Statement) -> bool {
    statement.revision <= state.revision
}

fn group(state: &State, records: &RecordsBySubject, name: &Name) -> Option<PlannedMerge> {
    let subject = Subject::Group(name.clone());
    let statements = records.on(&subject);
    let newest = statements.first()?;
    let StatementBody::Group(hosting) = &newest.body else {
        return None;
    };
    let known = state.groups.get(name);
    if is_old(state, newest) {
        return None;
    }
    let mut clashes = Vec::new();
    if records.is_forked(&subject) {
        clashes.push(forked(newest));
    }
    // It is a conflict if the record and the snapshot name different primaries, unless a failover, a handover or
    // a takeover explains the difference.
    let can_change_primary =
        hosting.replication.is_some() || hosting.external.is_some() || hosting.taken_over.is_some();
    let has_failed_over = |known: &Group| can_change_primary && hosting.group.epoch > known.epoch;
    if let Some(known) =
        known.filter(|known| known.primary != hosting.group.primary && !has_failed_over(known))
    {
        clashes.push(ConflictCause::Primary {
            agent: newest.agent.clone(),
            revision: newest.revision,
            known: known.primary.clone(),
        });
    }
    let principal = agent_principal(state, &hosting.group.primary);
    let elsewhere = state.group_of_agent(&hosting.group.primary).is_some_and(|home| &home.name != name);
    if elsewhere || state.principals.get(&principal).is_some_and(|p| p.revoked) {
        clashes.push(ConflictCause::Revoked { agent: hosting.group.primary.clone() });
    }
    let take = NewerData::Group(hosting.clone());
    Some(draft(subject, name.to_string(), known.is_some(), statements, clashes, take))
}

fn tenant(
    state: &State,
    records: &RecordsBySubject,
    id: &TenantId,
    statements: &[&Statement],
    groups: &BTreeSet<&Name>,
) -> Option<PlannedMerge> {
    let subject = Subject::Tenant(id.clone());
    let known = state.tenants.get(id).map(AsRef::as_ref);
    let Some(newest) = statements.first() else {
        return unheard(state, records, known?);
    };
    if is_old(state, newest) {
        return None;
    }
    let statements: Vec<&Statement> =
        statements.iter().copied().filter(|statements| !is_old(state, statements)).collect();
    let statements = statements.as_slice();
    let hosted = match (&newest.body, known) {
        (StatementBody::Hosts(hosted), _) => hosted,
        (_, Some(known)) => return gone(state, known, newest, statements),
        (_, None) => return None,
    };

    let mut clashes = contradictions(known, newest, hosted, statements);
    if records.is_forked(&subject) {
        clashes.push(forked(newest));
    }
    if !groups.contains(&hosted.placement.group) {
        clashes.push(ConflictCause::NoGroup { group: hosted.placement.group.clone() });
    }
    if let Some(at) = state.tombstones.get(id) {
        clashes.push(ConflictCause::Deleted {
            at: *at,
            agent: newest.agent.clone(),
            revision: newest.revision,
        });
    }
    let (end, goes_on) = known.map_or((None, false), |known| end_of(state, known, hosted.status));
    if !goes_on && !matches!(hosted.status, Status::Active | Status::Suspended) {
        let (agent, revision) = (newest.agent.clone(), newest.revision);
        clashes.push(match hosted.adoption {
            Some(_) => ConflictCause::Removed { agent, revision },
            None => ConflictCause::Unfinished { status: hosted.status, agent, revision },
        });
    }
    let take = NewerData::Tenant(hosted.clone());
    let mut draft = draft(subject, hosted.slug.to_string(), known.is_some(), statements, clashes, take);
    draft.end = end;
    Some(draft)
}

/// Compares a tenant's newest record with the tenant's other records and with the snapshot. Returns the conflicts.
fn contradictions(
    known: Option<&Tenant>,
    newest: &Statement,
    hosted: &HostedTenant,
    statements: &[&Statement],
) -> Vec<ConflictCause> {
    let mut clashes = Vec::new();
    let here = &hosted.placement;
    let two = |other: &crate::tenant::Placement, other_revision| ConflictCause::TwoHosts {
        group: here.group.clone(),
        number: here.number,
        revision: newest.revision,
        other: other.group.clone(),
        other_number: other.number,
        other_revision,
    };
    for statement in &statements[1..] {
        if let StatementBody::Hosts(other) = &statement.body
            && other.placement.group != here.group
            && other.placement.number >= here.number
        {
            clashes.push(two(&other.placement, statement.revision));
        }
    }
    let Some(known) = known else {
        return clashes;
    };
    if known.placement.group != here.group && known.placement.number >= here.number {
        clashes.push(two(&known.placement, known.modified));
    } else if known.placement.number > here.number || known.credential.version > hosted.credential.version {
        clashes.push(ConflictCause::Backwards { agent: newest.agent.clone(), revision: newest.revision });
    }
    clashes
}

/// Decides what happens to the tenant's open operation, given the tenant's status in the record. Returns `(Some(end),
/// false)` if the operation ends, and `(None, true)` if it continues.
fn end_of(state: &State, known: &Tenant, status: Status) -> (Option<End>, bool) {
    let Some(operation) = known.operation.as_ref().and_then(|id| state.operations.get(id)) else {
        return (None, false);
    };
    match (operation.kind, status) {
        (Kind::Onboard, Status::Provisioning) | (Kind::Offboard, Status::Deleting) => (None, true),
        // A password rotation can continue, because the record holds the password that clients were given. Whether the
        // rotation then finishes or is undone, it disables the login role that is not in use.
        (Kind::Rotate, Status::Active | Status::Suspended) => (None, true),
        (Kind::Onboard, Status::Active | Status::Suspended) => (Some(End::Done), false),
        (Kind::Offboard, Status::Active | Status::Suspended) => (Some(End::Undone), false),
        _ => (Some(End::Stuck), false),
    }
}

/// Handles a tenant that is in the snapshot, but was deleted according to a later record.
/// This is a conflict, unless the snapshot shows that the tenant was already being deleted, or is a scratch tenant.
fn gone(
    state: &State,
    known: &Tenant,
    newest: &Statement,
    statements: &[&Statement],
) -> Option<PlannedMerge> {
    let operation = known.operation.as_ref().and_then(|id| state.operations.get(id));
    let (agent, revision) = (newest.agent.clone(), newest.revision);
    let clash = match state.adoption_of(known) {
        // The deletion of an adopted tenant must not continue. It may have been cancelled, and the database released.
        Some(_) => ConflictCause::Removed { agent, revision },
        None if operation.is_some_and(|one| one.kind == Kind::Offboard || one.is_on_scratch_tenant()) => {
            return None;
        }
        None => ConflictCause::Gone { agent, revision },
    };
    let mut draft = untouched(known, statements, clash);
    draft.end = operation.map(|_| End::Stuck);
    Some(draft)
}

/// Handles a tenant that is in the snapshot but has no record. This is a conflict if an agent of the tenant's group
/// has any record that is newer than the tenant's last change. Records arrive in revision order, so if that agent
/// hosted the tenant, it would also have the tenant's record.
fn unheard(state: &State, records: &RecordsBySubject, known: &Tenant) -> Option<PlannedMerge> {
    let members = state.groups.get(&known.placement.group)?.members.iter();
    let reaches = members.filter_map(|member| Some((records.reach_of(&member.name)?, &member.name)));
    let (revision, agent) = reaches.max().filter(|(reach, _)| *reach > known.modified)?;
    let clash = ConflictCause::NoAgentRecord { agent: agent.clone(), revision };
    let mut draft = untouched(known, &[], clash);
    draft.end = known.operation.as_ref().map(|_| End::Stuck);
    Some(draft)
}

/// If several tenants would have the same claim, fences all of them. A claim must never resolve to more than one
/// tenant.
fn claims(state: &State, drafts: &mut BTreeMap<TenantId, PlannedMerge>) {
    let mut wanted: BTreeMap<Claim, BTreeSet<TenantId>> = BTreeMap::new();
    for (id, draft) in drafts.iter() {
        let NewerData::Tenant(hosted) = &draft.take else {
            continue;
        };
        for claim in &hosted.claims {
            wanted.entry(claim.clone()).or_default().insert(id.clone());
        }
    }
    for (claim, wanting) in &mut wanted {
        let holder = state.claims.get(claim);
        let keeps = |id: &&TenantId| !matches!(drafts.get(*id).map(|d| &d.take), Some(NewerData::Tenant(_)));
        wanting.extend(holder.filter(keeps).cloned());
    }
    for (claim, wanting) in wanted.into_iter().filter(|(_, wanting)| wanting.len() > 1) {
        for id in &wanting {
            for other in wanting.iter().filter(|other| *other != id) {
                let clash = ConflictCause::Claim { claim: claim.clone(), other: other.clone() };
                match (drafts.get_mut(id), state.tenants.get(id)) {
                    (Some(draft), _) => {
                        draft.verdict.fate = RestoreOutcome::Fenced;
                        draft.verdict.clashes.push(clash);
                    }
                    (None, Some(known)) => {
                        drafts.insert(id.clone(), untouched(known, &[], clash));
                    }
                    (None, None) => {}
                }
            }
        }
    }
}

fn forked(newest: &Statement) -> ConflictCause {
    ConflictCause::Forked { agent: newest.agent.clone(), revision: newest.revision }
}

fn untouched(known: &Tenant, statements: &[&Statement], clash: ConflictCause) -> PlannedMerge {
    let subject = Subject::Tenant(known.id.clone());
    draft(subject, known.slug.to_string(), true, statements, vec![clash], NewerData::Nothing)
}

fn draft(
    subject: Subject,
    name: String,
    known: bool,
    statements: &[&Statement],
    clashes: Vec<ConflictCause>,
    take: NewerData,
) -> PlannedMerge {
    let fate = match (clashes.is_empty(), known) {
        (false, _) => RestoreOutcome::Fenced,
        (true, true) => RestoreOutcome::Updated,
        (true, false) => RestoreOutcome::Recovered,
    };
    let sources = statements.iter().map(|s| (s.agent.clone(), s.revision)).collect();
    PlannedMerge { verdict: RestoreDecision { subject, name, fate, clashes, sources }, take, end: None }
}
