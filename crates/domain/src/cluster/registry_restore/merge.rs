//! Applies a registry restore's decisions to `State`. Each decision gets its own revision and its own audit record.

use std::collections::BTreeMap;

use crate::access::principal::{self, agent_principal};
use crate::access::role::{Role, Scope};
use crate::audit::{self, Record, RecordFields};
use crate::cluster::agent_record::{HostedGroup, HostedTenant, Subject};
use crate::cluster::registry_restore::conflict::{ConflictCause, RestoreConflict};
use crate::cluster::registry_restore::reconcile::{NewerData, PlannedMerge, RestoreDecision, RestoreOutcome};
use crate::digest::{self, CachedDigest, Hash};
use crate::group::Region;
use crate::ids::{Epoch, PlacementNumber, Stamp, TenantId};
use crate::machine::apply::Applied;
use crate::machine::command::Answer;
use crate::machine::event::Event;
use crate::machine::operation::{self, Operation, Status as End};
use crate::machine::state::State;
use crate::secret::Sealed;
use crate::tenant::{Placement, Status, Tenant, adoption, location_history, resolve};

/// Random values generated in advance: an audit key for each tenant that appears only in agents' records, and a seed
/// for salts.
pub(super) struct RandomInputs<'a> {
    pub keys: &'a BTreeMap<TenantId, Sealed>,
    pub seed: [u8; 16],
}

/// Applies all decisions. The caller has already raised the snapshot's epochs and placement numbers by
/// `revision_bump`. This function raises the numbers that come from agents' records by the same amount.
pub(super) fn write(
    state: &mut State,
    at: Stamp,
    revision_bump: u64,
    drafts: Vec<PlannedMerge>,
    drawn: &RandomInputs,
) -> Vec<(RestoreDecision, Applied)> {
    // The registry no longer knows which principals received a password between the snapshot and now.
    state.cluster.holders_since = Some(at);
    // Release all old claims first, because a claim may have passed to another tenant since the snapshot.
    for draft in &drafts {
        if let NewerData::Tenant(hosted) = &draft.take {
            release(state, &hosted.id);
        }
    }
    let write = |draft| one(state, at, revision_bump, draft, drawn);
    drafts.into_iter().map(write).collect()
}

fn one(
    state: &mut State,
    at: Stamp,
    revision_bump: u64,
    draft: PlannedMerge,
    drawn: &RandomInputs,
) -> (RestoreDecision, Applied) {
    let before = object(state, &draft.verdict.subject);
    // The changes below belong to the next revision.
    let verdict = draft.verdict;
    match (&verdict.subject, draft.take) {
        (_, NewerData::Group(hosting)) => write_group(state, at, revision_bump, *hosting, verdict.fate),
        (Subject::Tenant(id), take) => {
            if let NewerData::Tenant(hosted) = take {
                take_over(state, at, revision_bump, *hosted, draft.end.is_some(), drawn.keys);
            }
            end_operation(state, at, id, draft.end);
            if verdict.fate == RestoreOutcome::Fenced {
                fence(state, at, id, &verdict);
            }
        }
        (Subject::Group(_), _) => {}
    }
    state.revision = state.revision.next();
    let record = record(state, at, &verdict, before, drawn.seed);
    let applied = Applied {
        revision: state.revision,
        outcome: Ok(Answer::Done),
        events: events(state, &verdict.subject).into(),
        record: Some(record.into()),
        retired: Vec::new(),
    };
    (verdict, applied)
}

fn write_group(state: &mut State, at: Stamp, revision_bump: u64, hosting: HostedGroup, fate: RestoreOutcome) {
    let HostedGroup { mut group, region, mut replication, mut external, mut taken_over, key_ring: _ } =
        hosting;
    if !state.regions.contains_key(&region.name) {
        state.regions.insert(region.name.clone(), region);
    }
    group.epoch = Epoch(group.epoch.0 + revision_bump);
    let known = state.groups.get(&group.name).cloned();
    if let Some(known) = &known {
        let epoch = group.epoch.max(known.epoch);
        if fate == RestoreOutcome::Fenced {
            group = known.clone();
            replication = None;
            external = None;
            taken_over = None;
        }
        group.epoch = epoch;
        for removed in known.members.iter().filter(|m| !group.has_member(&m.name)) {
            // Ignore the error: if the agent has no principal, there is nothing to revoke.
            let _ = principal::revoke(state, &agent_principal(state, &removed.name));
        }
    }
    group.fenced |= fate == RestoreOutcome::Fenced;
    group.modified = state.revision.next();
    for member in &group.members {
        let principal = agent_principal(state, &member.name);
        if !state.principals.contains_key(&principal) {
            principal::admit(state, at, &principal, Role::Agent, Scope::Fleet);
        }
    }
    if let Some(mut replication) = replication {
        for name in replication.regions.values() {
            state
                .regions
                .entry(name.clone())
                .or_insert_with(|| Region { name: name.clone(), display_name: name.to_string() });
        }
        replication.forget_quorum(group.modified);
        state.replication.insert(group.name.clone(), replication);
    }
    if let Some(external) = external {
        let external = external.with_ca_of(state, &group);
        state.external_groups.insert(group.name.clone(), external);
    }
    if let Some(taken_over) = taken_over {
        state.external_groups.remove(&group.name);
        state.taken_over.insert(group.name.clone(), taken_over);
    }
    let has_new_primary = known.is_some_and(|known| known.primary != group.primary);
    let name = group.name.clone();
    state.groups.insert(name.clone(), group);
    if has_new_primary {
        operation::follow_primary(state, at, &name);
    }
}

fn release(state: &mut State, id: &TenantId) {
    let Some(tenant) = state.tenants.get(id).cloned() else {
        return;
    };
    for claim in tenant.claims.iter() {
        if state.claims.get(claim) == Some(id) {
            state.claims.remove(claim);
        }
    }
}

/// Rebuilds a tenant from an agent's record. If the record does not contain a field, the field keeps its value from
/// the snapshot. If another tenant holds one of this tenant's claims, the claim is recorded as a conflict.
fn take_over(
    state: &mut State,
    at: Stamp,
    revision_bump: u64,
    hosted: HostedTenant,
    ends: bool,
    keys: &BTreeMap<TenantId, Sealed>,
) {
    let known = state.tenants.get(&hosted.id).cloned();
    let id = hosted.id.clone();
    let (mut held, mut lost) = (Vec::new(), Vec::new());
    for claim in hosted.claims {
        match state.claims.get(&claim) {
            Some(holder) if *holder != id => lost.push(claim),
            _ => {
                state.claims.insert(claim.clone(), id.clone());
                held.push(claim);
            }
        }
    }
    let goes_on = known.as_ref().filter(|known| known.operation.is_some() && !ends);
    let status = goes_on.map_or(hosted.status, |known| known.status);
    let audit_key = known.as_ref().map(|known| &known.audit_key).or(keys.get(&id));
    // `restore` has checked that every tenant in the records has an audit key.
    let Some(audit_key) = audit_key.cloned() else {
        return;
    };
    if let Some(known) = &known {
        unplace(state, known);
        if known.placement.group != hosted.placement.group {
            location_history::record(state, &id, &known.placement.group);
        }
    }
    state.tombstones.remove(&id);
    match hosted.adoption {
        Some(adoption) => state.adoptions.insert(id.clone(), adoption),
        None => state.adoptions.remove(&id),
    };
    state.add_tenant(Tenant {
        display_name: known
            .as_ref()
            .map_or_else(|| hosted.slug.to_string(), |known| known.display_name.clone()),
        labels: known.as_ref().map(|known| known.labels.clone()).unwrap_or_default(),
        operation: known.as_ref().and_then(|known| known.operation.clone()),
        unready: known.as_ref().and_then(|known| known.unready.clone()),
        dispute: (!lost.is_empty()).then(|| Box::new(RestoreConflict { clashes: Vec::new(), claims: lost })),
        audit_key,
        id: id.clone(),
        slug: hosted.slug,
        status,
        access_mode: hosted.access_mode,
        regions: hosted.regions,
        class: hosted.class,
        claims: held.into(),
        placement: Placement {
            group: hosted.placement.group,
            number: PlacementNumber(hosted.placement.number.0 + revision_bump),
        },
        schema: hosted.schema,
        allowlist: hosted.allowlist,
        connections_max: hosted.connections_max,
        settings: hosted.settings,
        credential: hosted.credential,
        legal_hold: hosted.legal_hold,
        created: hosted.created,
        updated: at,
        modified: state.revision.next(),
        digest: CachedDigest::default(),
    });
    if let Some(registered) = hosted.registered {
        registered.give_to(state, &id);
    }
}

fn unplace(state: &mut State, known: &Tenant) {
    if let Some(mut placed) = state.placed.get(&known.placement.group).cloned() {
        placed.remove(&known.id);
        state.placed.insert(known.placement.group.clone(), placed);
    }
}

fn end_operation(state: &mut State, at: Stamp, id: &TenantId, end: Option<End>) {
    let operation = state.tenants.get(id).and_then(|tenant| tenant.operation.clone());
    let operation = operation.and_then(|id| state.operations.get(&id).cloned());
    let (Some(end), Some(operation)) = (end, operation) else {
        return;
    };
    let mut operation = Operation::clone(&operation);
    operation.status = end;
    operation.ended = Some(at);
    operation.wait = None;
    operation.wanted = None;
    operation.locks.clear();
    operation.reason = "RESTORED".to_owned();
    // Released wording. Users see: "it ended after the snapshot was taken, according to the agents' records".
    operation.detail = "it ended behind the snapshot, as the records of agents say".to_owned();
    operation.modified = state.revision.next();
    state.store_operation(operation);
    state.free_tenant(id, at);
}

/// Fences a tenant, so that clients cannot resolve it until an operator settles the conflict.
fn fence(state: &mut State, at: Stamp, id: &TenantId, verdict: &RestoreDecision) {
    if verdict.clashes.iter().any(|clash| matches!(clash, ConflictCause::Removed { .. })) {
        adoption::release::mark(state, id);
    }
    let status = match state.tenant(id).ok().and_then(|tenant| state.adoption_of(tenant)) {
        // No backup, restore or migration may touch a database that may have been given back.
        Some(adoption) if !adoption.is_in_effect() => Some(Status::Failed),
        // A suspension would also refuse the old logins.
        Some(adoption) if adoption.sealed.is_none() => None,
        _ => Some(Status::Suspended),
    };
    // Ignore the error: if the tenant does not exist, there is nothing to fence.
    let _ = state.edit_tenant(id, at, |tenant| {
        let claims = tenant.dispute.take().map(|dispute| dispute.claims).unwrap_or_default();
        tenant.dispute = Some(Box::new(RestoreConflict { clashes: verdict.clashes.clone(), claims }));
        if let Some(status) = status.filter(|_| tenant.operation.is_none()) {
            tenant.status = status;
        }
        Ok(())
    });
}

fn record(state: &mut State, at: Stamp, verdict: &RestoreDecision, before: Hash, seed: [u8; 16]) -> Record {
    let (shard, action) = match &verdict.subject {
        Subject::Tenant(id) => (id.to_string(), "tenant.restore"),
        Subject::Group(_) => ("fleet".to_owned(), "group.restore"),
    };
    let mut salt = [0; 16];
    let drawn = digest::of_bytes(&[&seed, verdict.subject.to_string().as_bytes()]);
    salt.copy_from_slice(&drawn[..16]);
    let after = object(state, &verdict.subject);
    let mut head = state.heads.get(shard.as_str()).copied().unwrap_or_default();
    let shown = RecordFields {
        version: 0,
        shard: shard.clone(),
        sequence: 0,
        stamp: at,
        revision: state.revision,
        actor: "founder".to_owned(),
        certificate: None,
        action: action.to_owned(),
        resource: verdict.subject.to_string(),
        outcome: "done".to_owned(),
        reason: verdict.to_string(),
        request_id: String::new(),
        trace_id: String::new(),
        before: digest::of_bytes(&[&salt, &before]),
        after: digest::of_bytes(&[&salt, &after]),
        salt,
        personal: Vec::new(),
        previous: [0; 32],
    };
    let record = audit::append(&mut head, shown);
    state.heads.insert(shard.into(), head);
    record
}

fn object(state: &State, subject: &Subject) -> Hash {
    match subject {
        Subject::Tenant(id) => digest::of(&state.tenants.get(id)),
        Subject::Group(name) => match state.replication.get(name) {
            Some(replication) => digest::of(&(state.groups.get(name), replication)),
            None => digest::of(&state.groups.get(name)),
        },
    }
}

fn events(state: &State, subject: &Subject) -> Vec<Event> {
    match subject {
        Subject::Tenant(id) => {
            let tenant = state.tenants.get(id);
            tenant.map(|tenant| Event::Resolves(Box::new(resolve::of(state, tenant)))).into_iter().collect()
        }
        Subject::Group(name) => vec![Event::Group(name.clone())],
    }
}
