//! The replication calls of AgentService and GroupService. A call that needs the members' reports runs on the Raft
//! leader.

use std::time::Duration;

use reeve_convert::replication::{self as convert, LeaderView, RequestedAction};
use reeve_domain::consequence::Kind;
use reeve_domain::group::Group;
use reeve_domain::group::external::handover;
use reeve_domain::group::integrity::guard;
use reeve_domain::group::policy::SetPolicy;
use reeve_domain::group::replication::commands::{Action, Manage, switchover_target};
use reeve_domain::group::replication::suspect::{MAY_BE_DAMAGED, Rebuilds, Wait};
use reeve_domain::group::replication::{Blocker, Decision, data_loss, members_to_await, plan, unlogged};
use reeve_domain::group::{reverted, taken_over};
use reeve_domain::machine::frozen_text::ACCEPTING_DATA_LOSS;
use reeve_domain::relocation::unknown_databases;
use reeve_domain::stream::cdc::readiness;
use reeve_domain::values::Name;
use reeve_domain::{Command, Refusal, State, backup};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1::{self, manage_replication_request};
use tokio::time::Instant;
use tonic::Status;

use crate::api::context::{HandlerContext, StateView};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::request::read_level::ReadConsistency;
use crate::api::status;
use crate::controllers;
use crate::policy::{self, Intent};

/// Every live member reports to a new leader within this time after the election.
const ALL_REPORTED_MS: u64 = 1_200;
const REPORT_POLL: Duration = Duration::from_millis(50);
/// How long a command waits for the primary's next scan for unlogged rows. After that, the last scan decides.
const SCAN_WAIT_MAX: Duration = Duration::from_secs(2);

/// Records a member's report, and returns its group's desired topology.
pub(crate) async fn sync(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::SyncReplicationRequest,
) -> Result<v1::SyncReplicationResponse, Status> {
    let agent = calling_agent(call)?;
    let (report, details) = convert::report_from_wire(wire.report.as_ref())?;
    let (admitted, not_blocked) = (details.admitted_revision, details.not_blocked.clone());
    let peers = report.peers.clone();
    let tracker = &ctx.node.replication;
    // This call may grant a lease to a primary. Record the report first, so that any later failover knows about the
    // lease and waits for it to expire.
    let Some(receipt) = tracker.note(&agent, report, details) else {
        return ctx.at_leader_once(call, wire).await;
    };
    let state = read(ctx, call).await?;
    // If the Raft term has changed, the read above may have succeeded through a newer leader. That leader has not
    // seen this report and would not wait for the lease in a failover, so this node must not grant the lease.
    if tracker.leading_term() != Some(receipt.term) {
        return Err(status::no_leader());
    }
    let group = group_of(&state, &agent)?;
    super::opening::confirm(ctx, &state, group, &agent, admitted, not_blocked).await;
    controllers::advance_replication(&ctx.node, &group.name).await;

    let state = ctx.state();
    let group = group_of(&state, &agent)?;
    // The agent may report a peer that is not a member of the group in this State. That happens if the registry was
    // restored from a backup, and the peer joined after the backup was taken. The agent's list of peers may then be
    // the only record of that peer, and our response would overwrite the list. So fail the call until the State has
    // recorded that the group must wait for the peer.
    if peers.iter().any(|peer| !group.has_member(peer)) {
        let seen = tracker.view(group).ok_or_else(status::no_leader)?.seen;
        if !members_to_await(&state, group, &seen).is_empty() {
            return Err(status::no_leader());
        }
    }
    let mut topology = convert::topology(group, &state.replication_of(group), &agent);
    topology.has_streams = reeve_domain::stream::cdc::has_streams(&state, &group.name, true);
    let has_last_events =
        reeve_domain::stream::cdc::last_event::ordered(&state, group, controllers::now(&state)).count() > 0;
    let has_arriving = !reeve_domain::stream::cdc::handover::arriving(&state, &group.name).is_empty();
    topology.has_new_streams =
        has_last_events || has_arriving || reeve_domain::stream::cdc::has_streams(&state, &group.name, false);
    topology.shared_cluster_id =
        state.taken_over.get(&group.name).map(|record| record.cluster_id.clone()).unwrap_or_default();
    topology.keeps_certificate = state.kept_ca(&group.name).is_some();
    topology.keep_data = guard::must_keep_data(&state, group, &agent);
    // A standby that does not meet an encryption requirement must not receive data. Leave it out of the list of
    // peers, because a member accepts replication connections only from the peers in its list.
    let others = group.standbys().filter(|member| member.name != agent);
    for held in
        others.filter(|member| reeve_domain::group::encryption::is_held_back(&state, group, &member.name))
    {
        topology.members.retain(|peer| peer.name != held.name.as_str());
    }
    Ok(v1::SyncReplicationResponse {
        topology: Some(topology),
        lease_granted: receipt.renews_lease && state.is_primary(group, &agent),
        admission_version: tracker.admission_version(&state, group),
        awaited_revision: reeve_domain::group::primary_opening::awaited_from(&state, group, &agent)
            .unwrap_or_default()
            .0,
        needed_wal_mb: tracker.needed_wal_mb(&group.primary).filter(|_| group.primary != agent),
        revision: state.revision.0,
        cluster_id: (state.external_groups.get(&group.name))
            .map_or_else(String::new, |external| external.cluster_id.clone()),
    })
}

/// Returns the tenants that may connect to the caller's group.
pub(crate) async fn admission(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::GetAdmissionRequest,
) -> Result<v1::GetAdmissionResponse, Status> {
    let agent = calling_agent(call)?;
    for (field, names) in
        [("replaced_databases", &wire.replaced_databases), ("omitted_databases", &wire.omitted_databases)]
    {
        if names.len() > backup::UNLISTED_QUERY_MAX {
            let why = format!("has more than {} names", backup::UNLISTED_QUERY_MAX);
            return Err(reeve_convert::refusal(&Refusal::field(field, why)));
        }
    }
    let state = read(ctx, call).await?;
    let group = group_of(&state, &agent)?;
    let mut unknown = wire.omitted_databases;
    unknown.retain(|name| {
        reeve_domain::TenantId::parse(name)
            .is_ok_and(|id| unknown_databases::is_unknown_on(&state, &group.name, &id))
    });
    Ok(v1::GetAdmissionResponse {
        unknown_databases: unknown,
        unlisted_databases: backup::unlisted_databases(&state, &group.name, wire.replaced_databases),
        ..convert::admission(&state, group)
    })
}

/// A group's replication status.
pub(crate) async fn get(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::GetReplicationRequest,
) -> Result<v1::GetReplicationResponse, Status> {
    let name = parse::name("group", &wire.group)?;
    let state = read(ctx, call).await?;
    let group = state.group(&name).map_err(|refusal| reeve_convert::refusal(&refusal))?;
    if !ctx.node.consensus.is_leader() {
        return ctx.at_leader(call, wire, |_| false).await;
    }
    let view = complete_view(ctx, call, group).await?;
    Ok(v1::GetReplicationResponse { status: Some(shown(ctx, &ctx.state(), &name, &view)?) })
}

/// Carries out an operator's command.
pub(crate) async fn manage(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::ManageReplicationRequest,
) -> Result<v1::ManageReplicationResponse, Status> {
    let key = ctx.key(call, wire)?;
    let name = parse::name("group", &wire.group)?;
    let mut reason = parse::reason(wire.reason.clone())?;
    let requested = convert::action_from_wire(wire.action.as_ref())?;
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    let failover = match &wire.action {
        Some(manage_replication_request::Action::Failover(failover)) => Some(failover),
        _ => None,
    };
    let confirm_failover = || match failover {
        Some(failover) => parse::confirmed(&failover.confirm, name.as_str(), "the group", wire.validate_only),
        None => Ok(()),
    };
    let is_field_set = failover.map_or(wire.accept_data_loss, |failover| failover.accept_data_loss);
    if is_field_set {
        confirm_failover()?;
    }
    let mut call = call.clone();
    call.accept_if(Kind::DataLoss, is_field_set);
    let call = &call;
    if let Some(manage_replication_request::Action::ResumeReverted(resume)) = &wire.action {
        parse::confirmed(&resume.confirm, name.as_str(), "the group", wire.validate_only)?;
    }
    if !ctx.node.consensus.is_leader() {
        return ctx.at_leader(call, wire, |_| false).await;
    }

    // Whoever accepts the loss of committed rows need not be asked about unlogged ones.
    let may_lose_unlogged = (failover.is_some() || matches!(requested, RequestedAction::Switchover(_)))
        && !call.accepts(Kind::DataLoss)
        && ctx.state().requests.recall(call.caller.id(), &key).is_none();
    if may_lose_unlogged {
        await_unlogged_scan(ctx, call, &name).await;
    }
    let state = read(ctx, call).await?;
    let group = state.group(&name).map_err(|refusal| reeve_convert::refusal(&refusal))?;
    let view = complete_view(ctx, call, group).await?;
    let is_repeated = state.requests.recall(call.caller.id(), &key).is_some();
    let mut consequences = Vec::new();
    let action = match requested {
        RequestedAction::Policy(edits) => {
            let group = name.clone();
            let intent = Intent::new(Command::SetGroupPolicy(SetPolicy { group, edits, reason })).once(key);
            let answered = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
            return Ok(v1::ManageReplicationResponse {
                status: Some(shown(ctx, &answered.state, &name, &view)?),
            });
        }
        RequestedAction::ResumeReverted(requested) => {
            let command = reverted::RevertedCommand::Resume { group: name.clone(), requested, reason };
            let intent = Intent::new(Command::Reverted(command)).once(key);
            let answered = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
            return Ok(v1::ManageReplicationResponse {
                status: Some(shown(ctx, &answered.state, &name, &view)?),
            });
        }
        RequestedAction::Other(action) if is_repeated || state.is_external(&name) => action,
        RequestedAction::Other(Action::Resume) if group.members.len() == 1 && state.is_reverted(&name) => {
            let found = reverted::explain(&state, group).unwrap_or_default();
            let why = format!("the primary of group {name} went back in time: {found}");
            return Err(reeve_convert::refusal(&Refusal::field("resume_reverted", why)));
        }
        RequestedAction::Switchover(named) if !is_repeated && state.is_external(&name) => {
            let target = handover::switchover_target(&state, group, &view.roles, named.as_ref());
            let target = target.map_err(|refusal| reeve_convert::refusal(&refusal))?;
            Action::Switchover { target }
        }
        RequestedAction::Other(action) => {
            let replication = state.replication_of(group);
            consequences.extend(guard::consequence(&state, group, &view.seen, &action));
            consequences.extend(data_loss::consequence(group, &replication, &view.seen, &action));
            if consequences.is_empty() {
                action
            } else {
                if call.accepts(Kind::DataLoss) {
                    confirm_failover()?;
                }
                // A forced failover's command shows by itself that the loss was accepted.
                if failover.is_none() {
                    let separator = if reason.is_empty() { "" } else { "; " };
                    reason = format!("{ACCEPTING_DATA_LOSS}{separator}{reason}");
                }
                data_loss::forced(&replication, action)
            }
        }
        RequestedAction::DismissWal(member) => {
            let details = view.details.get(&member);
            let end = details.and_then(|d| d.undismissed_wal(&state.replication_of(group), &member));
            // Skip this check for an external group. The state machine refuses the command for such a group, with a
            // different reason.
            if end.is_none() && !is_repeated && !state.is_external(&name) {
                let why = format!("group {name} has no member {member} that reports diverged WAL");
                return Err(reeve_convert::refusal(&Refusal::field("member", why)));
            }
            let end = end.unwrap_or_default();
            Action::DismissWal { member, end }
        }
        // The target does not matter in these two cases. If the request is a repeat, the state machine returns the
        // stored response. If the group has no standby, the state machine refuses the switchover.
        RequestedAction::Switchover(_) if is_repeated || !state.replication.contains_key(&name) => {
            let target = group.primary.clone();
            Action::Switchover { target }
        }
        RequestedAction::Switchover(_) if !state.is_steady(&name) => {
            let why = format!("group {name} is changing its primary; wait until the change is complete");
            return Err(reeve_convert::refusal(&Refusal::Fenced(why)));
        }
        RequestedAction::Switchover(named) => {
            if let Some(named) = &named {
                guard::check_target(&state, group, named)
                    .map_err(|refusal| reeve_convert::refusal(&refusal))?;
            }
            let target = switchover_target(group, &state.replication_of(group), &view.seen, named.as_ref());
            let target = target.map_err(|refusal| reeve_convert::refusal(&refusal))?;
            readiness::check_switchover(&state, group, &target)
                .map_err(|refusal| reeve_convert::refusal(&refusal))?;
            Action::Switchover { target }
        }
    };
    if may_lose_unlogged {
        consequences.extend(unlogged::consequence(&state, group, &view.seen));
    }
    consequences.extend(taken_over::consequence(&state, group, &action).filter(|_| !is_repeated));
    let command = Manage { group: name.clone(), action, reason };
    let intent = Intent::new(Command::ManageReplication(command)).once(key).with_consequences(consequences);
    let answered = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
    Ok(v1::ManageReplicationResponse { status: Some(shown(ctx, &answered.state, &name, &view)?) })
}

/// Waits for a scan that began after this call, so that rows that were inserted just before it count.
async fn await_unlogged_scan(ctx: &HandlerContext, call: &AdmittedCall, name: &Name) {
    let began = Instant::now();
    let limit = SCAN_WAIT_MAX.min(call.deadline.saturating_duration_since(began) / 2);
    let is_awaited = || {
        let state = ctx.state();
        let group = state.groups.get(name)?;
        let view = ctx.node.replication.view(group)?;
        let scan = unlogged::working_primary(&state, group, &view.seen)?.unlogged.as_ref();
        Some(scan.is_none_or(|scan| u128::from(scan.age_ms) > began.elapsed().as_millis()))
    };
    while is_awaited() == Some(true) && began.elapsed() < limit {
        tokio::time::sleep(REPORT_POLL).await;
    }
}

/// Returns the Raft leader's view of a group. A newly elected leader first waits briefly for the members' reports.
async fn complete_view(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    group: &Group,
) -> Result<LeaderView, Status> {
    loop {
        let view = ctx.node.replication.view(group).ok_or_else(status::no_leader)?;
        let is_complete = view.seen.reports.len() == group.members.len();
        if is_complete || view.seen.leader_age_ms >= ALL_REPORTED_MS || Instant::now() >= call.deadline {
            return Ok(view);
        }
        tokio::time::sleep(REPORT_POLL).await;
    }
}

fn shown(
    ctx: &HandlerContext,
    state: &State,
    name: &Name,
    view: &LeaderView,
) -> Result<v1::ReplicationStatus, Status> {
    let group = state.group(name).map_err(|refusal| reeve_convert::refusal(&refusal))?;
    if state.is_external(name) {
        return Ok(convert::external_status(state, group, view));
    }
    let (replication, now) = (state.replication_of(group), controllers::now(state));
    let mut status = convert::status(group, &replication, view, now);
    // `convert::status` shows no blocker for a group with one member. But even such a group may be waiting for a
    // member that the registry forgot in a restore, so report that blocker here.
    if let Decision::Wait(blocker @ Blocker::Forgotten(_)) = plan(group, &replication, &view.seen, now) {
        status.blocker = blocker.to_string();
    }
    if let Some(found) = reverted::explain(state, group) {
        status.reverted = true;
        status.blocker = format!("{} went back in time and is closed: {found}", group.primary);
    }
    for member in &mut status.members {
        let Some(suspect) = replication.suspects.keys().find(|name| name.as_str() == member.name) else {
            continue;
        };
        let plan = |usage: &_| Rebuilds { state, group, seen: &view.seen, usage, now }.plan(suspect);
        let wait = ctx.node.usage.with_reports(plan).err().unwrap_or(Wait::Rebuilding);
        let separator = if member.error.is_empty() { "" } else { "; " };
        member.error = format!("it {MAY_BE_DAMAGED}, and {wait}{separator}{}", member.error);
    }
    super::opening::show(state, group, &mut status);
    Ok(status)
}

/// Reads the State linearizably, and checks against that State that the caller is still authorized.
pub(super) async fn read(ctx: &HandlerContext, call: &AdmittedCall) -> Result<StateView, Status> {
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    policy::authorize_role(&state, &call.caller, call.action())?;
    Ok(state)
}

pub(super) fn calling_agent(call: &AdmittedCall) -> Result<Name, Status> {
    let denied = || error::status(Reason::PermissionDenied, "only an agent makes this call", &[]);
    call.caller.agent().ok_or_else(denied)
}

pub(super) fn group_of<'a>(state: &'a State, agent: &Name) -> Result<&'a Group, Status> {
    let group = state.group_of_agent(agent);
    group.ok_or_else(|| reeve_convert::refusal(&Refusal::GroupNotFound(format!("of agent {agent}"))))
}
