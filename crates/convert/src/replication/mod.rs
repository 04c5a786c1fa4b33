//! Converts the messages about replication.
//!
//! Members send reports, and receive their group's topology and the list of tenants that may connect. Operators send
//! commands.

mod policy;
mod status;

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::cluster::agent_record::NUMBER_MAX;
use reeve_domain::group::policy::Edit;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{
    Durability, Lsn, Phase, Position, Replication, Report, Role, StandbyStatus, lease, unlogged,
};
use reeve_domain::group::reverted::Requested;
use reeve_domain::group::{Group, admission};
use reeve_domain::values::Name;
use reeve_domain::{Epoch, Revision, State, TenantId};
pub(crate) use status::durability;
pub use status::{LeaderView, external_status, status};

use crate::text::plain;
use crate::{BadField, endpoint, time};
use reeve_proto::v1;
use reeve_proto::v1::manage_replication_request::Action as WireAction;
use reeve_proto::v1::manage_replication_request::resume_reverted::Choice as WireChoice;

/// The maximum number of standbys or peers in one report. The limit is higher than a group's maximum size, because a
/// primary may still list standbys that were just removed.
const STANDBYS_MAX: usize = 16;
/// The maximum number of replication slots that are read from one report. The limit is higher than a group's maximum
/// number of change streams, because a standby may still have old slots.
const SLOTS_MAX: usize = 2 * reeve_domain::stream::cdc::PER_GROUP_MAX;
const TEXT_CHARS_MAX: usize = 500;
const PAUSE_MS_MAX: u128 = 7 * 24 * 3_600_000;

/// The parts of a member's report that the failover planner does not need.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReportDetails {
    /// The last LSN that a primary has flushed, or that a standby has received.
    pub lsn: u64,
    /// The last LSN that a standby has replayed.
    pub replay_lsn: u64,
    /// The replay lag of each standby. Only a primary reports this.
    pub replay_lags_ms: BTreeMap<Name, u64>,
    pub error: String,
    pub diverged: Option<v1::DivergedWal>,
    /// The standbys for which the primary no longer has the required WAL. Only a primary reports this.
    pub lost_slots: BTreeSet<Name>,
    /// The revision of the admission list that PostgreSQL is enforcing. That list names the tenants that may connect.
    pub admitted_revision: Revision,
    /// The tenants whose logins the agent of an external server has failed to block.
    pub not_blocked: BTreeSet<TenantId>,
    /// The replication slots that change streams could use if this member were promoted. Only a standby reports this.
    pub synced_slots: BTreeSet<String>,
    /// How many megabytes of WAL a member must keep, so that no WAL is removed before it is archived.
    pub needed_wal_mb: u64,
}

impl ReportDetails {
    /// The end of the diverged WAL that the member reports. `None` if an operator has dismissed that WAL.
    pub fn undismissed_wal(&self, replication: &Replication, member: &Name) -> Option<Lsn> {
        let wal = self.diverged.as_ref()?;
        let end = Lsn(wal.from_lsn.saturating_add(wal.bytes));
        (replication.dismissed_wal.get(member) != Some(&end)).then_some(end)
    }
}

/// Converts a report. The caller must fill in the fields that belong to [`ReportDetails`].
pub fn report(from: &Report) -> v1::ReplicationReport {
    let standby = |(name, status): (&Name, &StandbyStatus)| v1::replication_report::Standby {
        name: name.to_string(),
        streaming: status.streaming,
        stalled_ms: status.stalled_ms,
        flush_lag_bytes: status.flush_lag_bytes,
        replay_lag_bytes: status.replay_lag_bytes,
        replay_lag_ms: 0,
        slot_lost: false,
    };
    v1::ReplicationReport {
        epoch: from.epoch.0,
        role: role(from.role) as i32,
        timeline: from.timeline,
        position: from.position.map(|position| v1::replication_report::Position {
            wal_epoch: position.wal_epoch.0,
            lsn: position.lsn.0,
        }),
        quiet_ms: from.quiet_ms,
        shutdown_lsn: from.shutdown_lsn.map(|lsn| lsn.0),
        unhealthy: from.is_unhealthy,
        left_history_at: from.left_history_at.map(|lsn| lsn.0),
        promotion_failed: from.promotion_failed,
        quorum_revision: from.quorum_revision.map(|revision| revision.0),
        standbys: from.standbys.iter().map(standby).collect(),
        lease_ms: from.lease_ms,
        peers: from.peers.iter().map(Name::to_string).collect(),
        reinit_revision: from.reinit_revision.0,
        unlogged: from.unlogged.as_ref().map(unlogged_scan),
        ..Default::default()
    }
}

pub fn unlogged_scan(from: &unlogged::Scan) -> v1::replication_report::Unlogged {
    v1::replication_report::Unlogged {
        age_ms: from.age_ms,
        exists: from.exists,
        tenant_count: from.tenant_count,
        tenant_ids: from.tenants.iter().map(TenantId::to_string).collect(),
    }
}

fn unlogged_scan_from_wire(wire: &v1::replication_report::Unlogged) -> unlogged::Scan {
    let named = wire.tenant_ids.iter().take(unlogged::NAMED_MAX);
    unlogged::Scan {
        age_ms: wire.age_ms,
        exists: wire.exists,
        tenant_count: wire.tenant_count,
        tenants: named.filter_map(|id| TenantId::parse(id).ok()).collect(),
    }
}

/// Reads a report. A text that is too long is truncated instead of refused, because a primary renews its lease by
/// sending reports.
pub fn report_from_wire(wire: Option<&v1::ReplicationReport>) -> Result<(Report, ReportDetails), BadField> {
    let wire = wire.ok_or_else(|| BadField::new("report", "is required"))?;
    let role = match wire.role() {
        v1::MemberRole::Unspecified => return Err(BadField::new("report.role", "is required")),
        v1::MemberRole::Stopped => Role::Stopped,
        v1::MemberRole::Primary => Role::Primary,
        v1::MemberRole::Standby => Role::Standby,
        v1::MemberRole::Cloning => Role::Cloning,
        v1::MemberRole::Rewinding => Role::Rewinding,
    };
    for (field, count) in [("report.standbys", wire.standbys.len()), ("report.peers", wire.peers.len())] {
        if count > STANDBYS_MAX {
            let why = format!("has {count}; at most {STANDBYS_MAX} are allowed");
            return Err(BadField::new(field, why));
        }
    }
    let mut peers = BTreeSet::new();
    for (i, peer) in wire.peers.iter().enumerate() {
        peers.insert(name(&format!("report.peers[{i}]"), peer)?);
    }
    let (mut standbys, mut lost_slots) = (BTreeMap::new(), BTreeSet::new());
    let mut replay_lags_ms = BTreeMap::new();
    for (i, standby) in wire.standbys.iter().enumerate() {
        let name = name(&format!("report.standbys[{i}].name"), &standby.name)?;
        lost_slots.extend(standby.slot_lost.then(|| name.clone()));
        replay_lags_ms.insert(name.clone(), standby.replay_lag_ms);
        let status = StandbyStatus {
            streaming: standby.streaming,
            stalled_ms: standby.stalled_ms,
            flush_lag_bytes: standby.flush_lag_bytes,
            replay_lag_bytes: standby.replay_lag_bytes,
        };
        standbys.insert(name, status);
    }
    let position = match &wire.position {
        Some(position) => Some(Position {
            wal_epoch: epoch("report.position.wal_epoch", position.wal_epoch)?,
            lsn: Lsn(position.lsn),
        }),
        None => None,
    };
    let report = Report {
        epoch: epoch("report.epoch", wire.epoch)?,
        role,
        timeline: wire.timeline,
        position,
        quiet_ms: wire.quiet_ms,
        shutdown_lsn: wire.shutdown_lsn.map(Lsn),
        is_unhealthy: wire.unhealthy,
        left_history_at: wire.left_history_at.map(Lsn),
        promotion_failed: wire.promotion_failed,
        quorum_revision: wire.quorum_revision.map(Revision),
        standbys,
        lease_ms: wire.lease_ms,
        peers,
        reinit_revision: Revision(wire.reinit_revision),
        unlogged: wire.unlogged.as_ref().map(unlogged_scan_from_wire),
    };
    let text = |text: &str| plain(&text.chars().take(TEXT_CHARS_MAX).collect::<String>());
    let details = ReportDetails {
        lsn: wire.lsn,
        replay_lsn: wire.replay_lsn,
        replay_lags_ms,
        error: text(&wire.error),
        diverged: wire.diverged.as_ref().map(|wal| v1::DivergedWal { path: text(&wal.path), ..*wal }),
        lost_slots,
        admitted_revision: Revision(wire.admitted_revision),
        not_blocked: wire.not_blocked_tenant_ids.iter().filter_map(|id| TenantId::parse(id).ok()).collect(),
        needed_wal_mb: wire.needed_wal_mb,
        synced_slots: (wire.synced_slots.iter().take(SLOTS_MAX)).map(|slot| text(slot)).collect(),
    };
    Ok((report, details))
}

/// The desired topology of a group, as one of its members receives it.
pub fn topology(group: &Group, replication: &Replication, caller: &Name) -> v1::Topology {
    let members = group.members.iter().map(|member| v1::topology::Peer {
        name: member.name.to_string(),
        endpoints: member.facts.endpoints.iter().map(endpoint).collect(),
    });
    // After the registry is restored from a backup, `group.members` lacks the members that joined after that backup,
    // until they join again. List those members too. Otherwise the member that receives this topology might conclude
    // that it has no peers, and start as a primary by itself.
    let forgotten = replication
        .forgotten_members()
        .map(|name| v1::topology::Peer { name: name.to_string(), endpoints: Vec::new() });
    let primary = group.primary_member();
    v1::Topology {
        group: group.name.to_string(),
        epoch: replication.epoch.0,
        phase: phase(&replication.phase) as i32,
        leader: replication.leader(group).map(Name::to_string).unwrap_or_default(),
        members: members.chain(forgotten).collect(),
        quorum: Some(quorum(replication)),
        abandoned_epochs: replication.abandoned_epochs_of(caller).iter().map(|epoch| epoch.0).collect(),
        forced_epoch: replication.forced_epoch().map_or(0, |epoch| epoch.0),
        reinit_revision: replication.reinit.get(caller).map_or(0, |revision| revision.0),
        system_identifier: primary.map(|m| m.facts.system_identifier.clone()).unwrap_or_default(),
        lease_ms: replication.lease.wanted_ms,
        has_streams: false,
        has_new_streams: false,
        shared_cluster_id: String::new(),
        keeps_certificate: false,
        keep_data: false,
        switchover_target: match &replication.phase {
            Phase::Switchover { target } => target.to_string(),
            _ => String::new(),
        },
    }
}

/// Which tenants may connect to a group.
pub fn admission(state: &State, group: &Group) -> v1::GetAdmissionResponse {
    let tenants = admission::tenants(state, &group.name).map(|one| v1::TenantAdmission {
        tenant_id: one.tenant.to_string(),
        allowlist_cidrs: one.allowlist.iter().map(ToString::to_string).collect(),
        blocked: one.blocked,
        changing: one.changing,
    });
    v1::GetAdmissionResponse {
        admission_version: admission::version(state, group),
        fenced: group.fenced,
        tenants: tenants.collect(),
        unlisted_databases: Vec::new(),
        unknown_databases: Vec::new(),
    }
}

/// An operator's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestedAction {
    /// A switchover. The registry's leader checks the given target, or chooses a target if none is given.
    Switchover(Option<Name>),
    /// Dismisses this member's diverged WAL. The registry's leader looks that WAL up in the member's report.
    DismissWal(Name),
    Other(Action),
    /// Changes to the group's policy. Applying them requires neither a standby nor a report from any member.
    Policy(Vec<Edit>),
    /// Resumes a primary that went back in time, for example because its machine was reverted to a snapshot.
    ResumeReverted(Requested),
}

/// Reads the action that an operator requests.
pub fn action_from_wire(wire: Option<&WireAction>) -> Result<RequestedAction, BadField> {
    let target = |field, to: &str| (!to.is_empty()).then(|| name(field, to)).transpose();
    let action = match wire.ok_or_else(|| BadField::new("action", "is required"))? {
        WireAction::Switchover(wire) => {
            return target("switchover.to", &wire.to).map(RequestedAction::Switchover);
        }
        WireAction::Failover(wire) => Action::Failover {
            target: target("failover.to", &wire.to)?,
            accept_data_loss: wire.accept_data_loss,
        },
        WireAction::Pause(wire) => match time::length(wire).map(|length| length.as_millis()) {
            Some(ms @ 1..=PAUSE_MS_MAX) => Action::Pause { duration_ms: ms as u64 },
            _ => return Err(BadField::new("pause", "must be between 1 ms and 7 days")),
        },
        WireAction::SetMember(wire) => return policy::member_edits(wire).map(RequestedAction::Policy),
        WireAction::SetMaintenance(wire) => {
            return policy::maintenance_edits(wire).map(RequestedAction::Policy);
        }
        WireAction::SetSlowStatementThreshold(wire) => {
            return policy::slow_statement_edits(wire).map(RequestedAction::Policy);
        }
        WireAction::Resume(_) => Action::Resume,
        WireAction::ResumeReverted(wire) => {
            return match wire.choice() {
                WireChoice::Replay => Ok(RequestedAction::ResumeReverted(Requested::Replay)),
                WireChoice::FromHere => Ok(RequestedAction::ResumeReverted(Requested::FromHere)),
                WireChoice::Unspecified => Err(BadField::new("resume_reverted.choice", "is required")),
            };
        }
        WireAction::SetLease(wire) => {
            let ms = time::length(wire).and_then(|length| u64::try_from(length.as_millis()).ok());
            match ms.filter(|ms| lease::CHOICES_MS.contains(ms)) {
                Some(length_ms) => Action::SetLease { length_ms },
                None => return Err(BadField::new("set_lease", "must be between 1 s and 60 s")),
            }
        }
        WireAction::SetDurability(wire) => Action::SetDurability(match v1::Durability::try_from(*wire) {
            Ok(v1::Durability::Unspecified) => None,
            Ok(v1::Durability::Strict) => Some(Durability::Strict),
            Ok(v1::Durability::Available) => Some(Durability::Available),
            Ok(v1::Durability::Async) => Some(Durability::Async),
            Err(_) => {
                return Err(BadField::new("set_durability", "must be strict, available or async"));
            }
        }),
        WireAction::RemoveMember(member) => Action::RemoveMember(name("remove_member", member)?),
        WireAction::DismissWal(member) => {
            return name("dismiss_wal", member).map(RequestedAction::DismissWal);
        }
        WireAction::Reinit(member) => Action::Reinit(name("reinit", member)?),
    };
    Ok(RequestedAction::Other(action))
}

fn name(field: &str, text: &str) -> Result<Name, BadField> {
    Name::parse(text).map_err(|error| BadField::new(field, error))
}

fn epoch(field: &str, number: u64) -> Result<Epoch, BadField> {
    match number <= NUMBER_MAX {
        true => Ok(Epoch(number)),
        false => Err(BadField::new(field, format!("is {number}; at most {NUMBER_MAX} is allowed"))),
    }
}

fn role(role: Role) -> v1::MemberRole {
    match role {
        Role::Stopped => v1::MemberRole::Stopped,
        Role::Primary => v1::MemberRole::Primary,
        Role::Standby => v1::MemberRole::Standby,
        Role::Cloning => v1::MemberRole::Cloning,
        Role::Rewinding => v1::MemberRole::Rewinding,
    }
}

fn phase(phase: &Phase) -> v1::ReplicationPhase {
    match phase {
        Phase::Steady => v1::ReplicationPhase::Steady,
        Phase::Switchover { .. } => v1::ReplicationPhase::Switchover,
        Phase::Electing(_) => v1::ReplicationPhase::Electing,
        Phase::Promoting { .. } => v1::ReplicationPhase::Promoting,
    }
}

fn quorum(replication: &Replication) -> v1::Quorum {
    let quorum = replication.wanted_quorum();
    v1::Quorum {
        standbys: quorum.standbys.iter().map(Name::to_string).collect(),
        acks: quorum.acks() as u32,
        synchronous: quorum.synchronous,
        revision: replication.quorum_revision.0,
    }
}
