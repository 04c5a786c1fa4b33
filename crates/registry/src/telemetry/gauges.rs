//! Updates the gauges derived from State and Raft status: leadership, lag, counts and certificate expiry.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use reeve_domain::group::MemberStatus;
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::machine::operation::{self, Operation};
use reeve_domain::monitoring::alert_rules::groups_in_use;
use reeve_domain::relocation::evacuation::is_retired;
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::tenant::isolation::{Rule, Severity};
use reeve_domain::values::Name;
use reeve_domain::{Revision, Stamp, State};
use reeve_pki::{Certificate, Credentials};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tokio::time::{MissedTickBehavior, interval};

use super::gauge_table::Labels;
use super::{Metrics, seconds};
use crate::node::loops;
use crate::node::probes::STALENESS_MAX;
use crate::{NodeContext, controllers};
use reeve_consensus::damage::DataDirPart;
use reeve_consensus::{NodeRole, RaftStatus};

const EVERY: Duration = Duration::from_secs(1);
/// Updating the backup gauges requires reading every tenant, so they are updated only at every tenth tick.
const BACKUP_TICKS: u64 = 10;
const TENANT_STATES: [&str; 5] = ["provisioning", "active", "suspended", "deleting", "failed"];
const AGENT_STATES: [&str; 4] = ["joining", "ready", "down", "unknown"];
const OPERATION_KINDS: [&str; 19] = [
    "onboard",
    "offboard",
    "scan",
    "allow",
    "rotate",
    "backup",
    "verify",
    "drill",
    "expire",
    "restore",
    "recover",
    "export",
    "migrate",
    "check_drift",
    "trial_load",
    "move",
    "plan_move",
    "erase",
    "maintain",
];
const OPERATION_STATES: [&str; 6] = ["queued", "running", "undoing", "done", "undone", "stuck"];

type Rows<const N: usize> = BTreeMap<Labels<N>, i64>;

/// Updates the gauges once a second.
pub(super) async fn run(node: NodeContext, credentials: Credentials) {
    let (mut seen, mut tenant_counts) = (LastSample::default(), TenantCounts::default());
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for tick in 0..=u64::MAX {
        ticks.tick().await;
        loops::begin_round();
        let published = node.consensus.published();
        let now = controllers::now(&published.state);
        seen.group(&node, &node.consensus.status(), now);
        count(&node, &published.state, now, seen.leads_since);
        seen.endings(&node.metrics, &published.state);
        certificates(&node, &published.state, &credentials);
        let disk = node.consensus.disk_health();
        node.metrics.data_damage_last.show(damage(&node));
        node.metrics.disk_full.set(i64::from(disk.full));
        node.metrics.disk_slow.set(i64::from(disk.slow));
        let owes = node.consensus.owes_snapshot();
        node.metrics.raft_snapshot_owed.set(i64::from(owes));
        let differed = node.consensus.differed();
        let differed = differed.and_then(|age| SystemTime::now().checked_sub(age));
        node.metrics.state_differed_last.set(differed.map_or(0, seconds));
        node.metrics.watch_streams.set(node.hub.streams() as i64);
        let metrics = node.metrics.clone();
        let counted = loops::in_background(move || {
            if tick.is_multiple_of(BACKUP_TICKS) {
                metrics.tenant_backups.update(&published.state, now);
            }
            count_tenants(&metrics, &published.state, tenant_counts)
        });
        // If the thread cannot start, the gauges keep their values until the next tick.
        tenant_counts = counted.await.unwrap_or_default();
    }
}

/// The values remembered from the previous tick.
#[derive(Default)]
struct LastSample {
    /// The last term that had a leader.
    led_term: u64,
    leads_since: Option<Stamp>,
    revision: Option<Revision>,
}

impl LastSample {
    fn group(&mut self, ctx: &NodeContext, status: &RaftStatus, now: Stamp) {
        let (metrics, me) = (&ctx.metrics, ctx.node_id.0);
        // `status.leader` keeps naming a failed leader until this node learns of a new leader. `raft_has_leader`
        // therefore also requires recent contact with a quorum.
        let has_recent_contact = ctx.consensus.staleness().is_some_and(|age| age <= STALENESS_MAX);
        let leads = status.leader == Some(me);
        metrics.raft_has_leader.set(i64::from(status.leader.is_some() && has_recent_contact));
        metrics.raft_is_leader.set(i64::from(leads));
        metrics.raft_term.set(status.term as i64);
        metrics.raft_commit_index.set(status.commit_index as i64);
        metrics.raft_applied_index.set(status.applied_index as i64);

        let is_new = status.leader.is_some() && status.term != self.led_term;
        if is_new {
            self.led_term = status.term;
            metrics.raft_leader_changes.inc();
        }
        self.leads_since = match self.leads_since {
            Some(since) if leads && !is_new => Some(since),
            _ => leads.then_some(now),
        };

        let voters =
            status.nodes.iter().filter(|node| matches!(node.role, NodeRole::Leader | NodeRole::Follower));
        let votes = voters.clone().any(|node| node.id == me);
        metrics.raft_is_voter.set(i64::from(votes));
        metrics.raft_voters.set(voters.count() as i64);
        metrics.raft_peer_lag_entries.show(lags(status, me));
        let leads_for = self.leads_since.map(|since| now.millis_since(since));
        let silences = leads_for.map(|ms| silences(status, me, Duration::from_millis(ms)));
        metrics.raft_peer_silent_seconds.show(silences.unwrap_or_default());
        metrics.raft_clock_offset_seconds.show(offsets(ctx.consensus.clock_offsets()));
    }

    /// Records the durations of operations that ended since the last tick. Only the leader records them, so that each
    /// operation is counted once.
    fn endings(&mut self, metrics: &Metrics, state: &State) {
        let before = self.revision.replace(state.revision);
        let Some(before) = before.filter(|_| self.leads_since.is_some()) else {
            return;
        };
        for operation in state.operations.values().filter(|one| one.modified > before) {
            if let Some(ended) = operation.ended {
                let took = Duration::from_millis(ended.millis_since(operation.created));
                metrics.operation_ended(kind_of(operation), status_of(operation), took);
            }
        }
    }
}

/// When damage was last found in each part of the data directory.
fn damage(node: &NodeContext) -> Rows<1> {
    let lists = [node.archive.damages(), node.consensus.damages()];
    let parts = DataDirPart::ALL.map(|part| {
        let last = lists.iter().filter_map(|list| list.last(part)).max();
        ([("part", part.as_str().to_owned())], last.map_or(0, seconds))
    });
    parts.into_iter().collect()
}

/// How many log entries each other node lacks. Empty unless this node is the leader.
fn lags(status: &RaftStatus, me: u64) -> Rows<1> {
    if status.leader != Some(me) {
        return Rows::new();
    }
    let peers = status.nodes.iter().filter(|node| node.id != me && node.role != NodeRole::Joining);
    let lag = peers.map(|node| {
        // If a node has not responded to this leader yet, assume that it lacks the entire log.
        let lacks = status.last_index.saturating_sub(node.matched_index.unwrap_or(0));
        ([("peer", node.id.to_string())], lacks as i64)
    });
    lag.collect()
}

/// For every other voter, the seconds since it last responded. If a voter has never responded, its value is the
/// seconds since this node became leader.
fn silences(status: &RaftStatus, me: u64, leads_for: Duration) -> Rows<1> {
    let voters = status.nodes.iter().filter(|node| node.id != me && node.role == NodeRole::Follower);
    let silence = voters.map(|node| {
        let silent = node.last_seen.unwrap_or(leads_for);
        ([("peer", node.id.to_string())], silent.as_secs() as i64)
    });
    silence.collect()
}

/// How far each voter's clock is ahead of the median clock, in seconds.
fn offsets(clocks: BTreeMap<u64, i64>) -> Rows<1> {
    let row = |(peer, ms): (u64, i64)| ([("peer", peer.to_string())], ms / 1_000);
    clocks.into_iter().map(row).collect()
}

/// Updates the tenant counts. This function sometimes reads every tenant, which is slow, so it must not run on a
/// thread that serves API calls.
fn count_tenants(metrics: &Metrics, state: &State, mut tenant_counts: TenantCounts) -> TenantCounts {
    tenant_counts.take(state);
    let mut rows = by_region(state, &TENANT_STATES);
    for (status, home, count) in tenant_counts.counts() {
        let home = home.map(ToString::to_string).unwrap_or_default();
        rows.insert(in_region(status.as_str(), home), count as i64);
    }
    metrics.tenants.show(rows);
    let oldest = tenant_counts.oldest_credential().map_or(0, |at| at.0 / 1_000);
    metrics.credential_oldest.set(oldest as i64);
    tenant_counts
}

fn count(node: &NodeContext, state: &State, now: Stamp, leads_since: Option<Stamp>) {
    let metrics = &node.metrics;
    metrics.agents.show(agents(state));
    metrics.replication.update(state, &node.replication, now);
    metrics.streams.update(node, state);
    metrics.isolation_findings.show(findings(state));
    let unencrypted = groups_in_use(state).map(|group| {
        let is_missing = reeve_domain::group::encryption::violation(state, group).is_some();
        ([("group", group.name.to_string())], i64::from(is_missing))
    });
    metrics.encryption_missing.show(unencrypted.collect());
    metrics.alerts.show(alerts(state));
    metrics.audit_stores.update(state, now);
    metrics.webhooks.update(state, &node.webhooks, leads_since.is_some(), now);
    metrics.alerts_untold.set(metrics.receivers.update(state, !node.alerts.webhook.is_empty(), now));
    let (operations, oldest) = operations(state, now);
    metrics.operations.show(operations);
    metrics.operation_oldest_running_seconds.show(oldest);
    let heartbeat_rows = leads_since.map(|since| heartbeats(state, &node.liveness.own(), since));
    metrics.agent_last_heartbeat.show(heartbeat_rows.unwrap_or_default());
    let audited = leads_since.map(|since| audits(state, &node.liveness.own(), since));
    metrics.agent_last_audit.show(audited.unwrap_or_default());
}

/// Counts open alerts. Every combination of labels gets a row, so that a count of zero is exported too.
fn alerts(state: &State) -> Rows<2> {
    let row = |severity: Severity, acknowledged: bool| {
        let acknowledged = if acknowledged { "yes" } else { "no" };
        [("severity", severity.as_str().to_owned()), ("acknowledged", acknowledged.to_owned())]
    };
    let mut rows = Rows::new();
    for severity in [Severity::Critical, Severity::Warning] {
        for acknowledged in [false, true] {
            rows.insert(row(severity, acknowledged), 0);
        }
    }
    for alert in state.alerts.values().filter(|alert| alert.is_open()) {
        *rows.entry(row(alert.kind.severity(), alert.acknowledged.is_some())).or_default() += 1;
    }
    rows
}

fn agents(state: &State) -> Rows<2> {
    let mut rows = by_region(state, &AGENT_STATES);
    for group in state.groups.values() {
        for member in &group.members {
            let label = match member.status {
                _ if state.is_silent(&member.name) => "unknown",
                MemberStatus::Joining => "joining",
                MemberStatus::Ready => "ready",
                MemberStatus::Down => "down",
            };
            let region = state.replication.get(&group.name).and_then(|r| r.regions.get(&member.name));
            *rows.entry(in_region(label, region.unwrap_or(&group.region).to_string())).or_default() += 1;
        }
    }
    rows
}

/// Counts open findings by rule and region. Every combination gets a row, so that a count of zero is exported too.
fn findings(state: &State) -> Rows<3> {
    let labels = |rule: Rule, region: &Name| {
        let severity = rule.severity().as_str();
        [("rule", rule.code().to_owned()), ("severity", severity.to_owned()), ("region", region.to_string())]
    };
    let none = state.regions.keys().flat_map(|region| Rule::ALL.map(|rule| (labels(rule, region), 0)));
    let mut rows: Rows<3> = none.collect();
    for finding in
        state.findings.values().filter(|finding| finding.is_open() && !is_retired(state, &finding.group))
    {
        if let Some(group) = state.groups.get(&finding.group) {
            *rows.entry(labels(finding.rule, &group.region)).or_default() += 1;
        }
    }
    rows
}

/// Returns a row with the value 0 for each region and state, so that a count of zero is exported too.
fn by_region(state: &State, labels: &[&'static str]) -> Rows<2> {
    let regions = state.regions.keys();
    let rows =
        regions.flat_map(|region| labels.iter().map(|label| (in_region(label, region.to_string()), 0)));
    rows.collect()
}

fn in_region(label: &str, region: String) -> Labels<2> {
    [("state", label.to_owned()), ("region", region)]
}

/// Counts operations by kind and state. Also returns the age in seconds of each kind's oldest open operation.
fn operations(state: &State, now: Stamp) -> (Rows<2>, Rows<1>) {
    let labels = |kind: &str, label: &str| [("kind", kind.to_owned()), ("state", label.to_owned())];
    let mut rows = Rows::new();
    let mut oldest: Rows<1> = OPERATION_KINDS.map(|kind| ([("kind", kind.to_owned())], 0)).into();
    for (kind, label) in OPERATION_KINDS.iter().flat_map(|kind| OPERATION_STATES.map(|label| (kind, label))) {
        rows.insert(labels(kind, label), 0);
    }
    for operation in state.operations.values() {
        let kind = kind_of(operation);
        *rows.entry(labels(kind, status_of(operation))).or_default() += 1;
        if !operation.has_ended() {
            let age = (now.millis_since(operation.created) / 1_000) as i64;
            let oldest = oldest.entry([("kind", kind.to_owned())]).or_default();
            *oldest = age.max(*oldest);
        }
    }
    (rows, oldest)
}

fn kind_of(operation: &Operation) -> &'static str {
    match operation.kind {
        operation::Kind::Onboard => "onboard",
        operation::Kind::Offboard => "offboard",
        operation::Kind::Scan => "scan",
        operation::Kind::Allow => "allow",
        operation::Kind::Rotate => "rotate",
        operation::Kind::Backup => "backup",
        operation::Kind::Verify => "verify",
        operation::Kind::Drill => "drill",
        operation::Kind::Expire => "expire",
        operation::Kind::Restore => "restore",
        operation::Kind::Recover => "recover",
        operation::Kind::Export => "export",
        operation::Kind::Migrate => "migrate",
        operation::Kind::CheckDrift => "check_drift",
        operation::Kind::TrialLoad => "trial_load",
        operation::Kind::Erase => "erase",
        operation::Kind::Maintain => "maintain",
        operation::Kind::Move => "move",
        operation::Kind::PlanMove => "plan_move",
        operation::Kind::Adopt => "adopt",
        operation::Kind::Seal => "seal",
        operation::Kind::Release => "release",
        operation::Kind::Configure => "configure",
    }
}

fn status_of(operation: &Operation) -> &'static str {
    match operation.status {
        operation::Status::Running => "running",
        operation::Status::Undoing => "undoing",
        operation::Status::Done => "done",
        operation::Status::Undone => "undone",
        operation::Status::Stuck => "stuck",
        operation::Status::Queued => "queued",
    }
}

/// The time of each agent's last heartbeat. If an agent has sent no heartbeat since this node became leader, the time
/// of the election is used instead.
fn heartbeats(state: &State, liveness: &AgentLiveness, since: Stamp) -> Rows<1> {
    let members = groups_in_use(state).flat_map(|group| &group.members);
    last_times(members.map(|member| &member.name), since, |agent| {
        liveness.agents.get(agent).map(|heartbeat| heartbeat.seen)
    })
}

/// Like `heartbeats`, but returns the time when each primary last completed a round of isolation checks. Standbys do
/// not run these checks.
fn audits(state: &State, liveness: &AgentLiveness, since: Stamp) -> Rows<1> {
    let primaries = groups_in_use(state).map(|group| &group.primary);
    last_times(primaries, since, |agent| liveness.agents.get(agent)?.audited)
}

fn last_times<'a>(
    agents: impl Iterator<Item = &'a Name>,
    since: Stamp,
    last: impl Fn(&Name) -> Option<Stamp>,
) -> Rows<1> {
    let row = agents.map(|agent| {
        let at = last(agent).unwrap_or_default().max(since);
        ([("agent", agent.to_string())], (at.0 / 1_000) as i64)
    });
    row.collect()
}

fn certificates(node: &NodeContext, state: &State, credentials: &Credentials) {
    let ends = [
        ("node", Some(credentials.not_after())),
        ("issuer", end_of(&state.cluster.issuing_chain_pem)),
        ("root", end_of(&state.cluster.root_ca_pem)),
    ];
    let known = ends.into_iter().filter_map(|(role, end)| Some(([("role", role.to_owned())], seconds(end?))));
    node.metrics.certificate_not_after.show(known.collect());
}

/// When the first certificate of a chain expires. `None` before the cluster is bootstrapped.
fn end_of(pem: &str) -> Option<SystemTime> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    Certificate::read(&der).ok().map(|read| read.not_after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use reeve_consensus::NodeStatus;

    fn status(leader: u64, matched: &[(u64, NodeRole, Option<u64>)]) -> RaftStatus {
        let node = |(id, role, matched_index): &(u64, NodeRole, Option<u64>)| NodeStatus {
            id: *id,
            api: String::new(),
            peer: String::new(),
            role: *role,
            matched_index: *matched_index,
            last_seen: None,
        };
        RaftStatus {
            leader: Some(leader),
            term: 7,
            commit_index: 90,
            last_index: 100,
            applied_index: 90,
            nodes: matched.iter().map(node).collect(),
        }
    }

    #[test]
    fn only_the_leader_exports_peer_lag() {
        let group = [
            (1, NodeRole::Leader, None),
            (2, NodeRole::Follower, Some(97)),
            (3, NodeRole::Follower, None),
            (4, NodeRole::Joining, None),
        ];
        let row = |peer: u64, lag| ([("peer", peer.to_string())], lag);
        assert_eq!(lags(&status(1, &group), 1), [row(2, 3), row(3, 100)].into());
        assert!(lags(&status(2, &group), 1).is_empty());
    }

    #[test]
    fn a_voter_that_never_responded_is_silent_since_the_election() {
        let group = [
            (1, NodeRole::Leader, None),
            (2, NodeRole::Follower, None),
            (3, NodeRole::Follower, None),
            (4, NodeRole::Learner, None),
        ];
        let mut status = status(1, &group);
        status.nodes[1].last_seen = Some(Duration::from_millis(1_999));
        let row = |peer: u64, silent| ([("peer", peer.to_string())], silent);
        let silent = silences(&status, 1, Duration::from_secs(40));
        assert_eq!(silent, [row(2, 1), row(3, 40)].into());
    }

    #[test]
    fn an_agent_without_a_heartbeat_is_silent_since_the_election() {
        let mut state = State::default();
        let name = |text: &str| reeve_domain::values::Name::parse(text).unwrap();
        state.regions.insert(
            name("vn"),
            reeve_domain::group::Region { name: name("vn"), display_name: String::new() },
        );
        for agent in ["old", "silent", "heard"] {
            reeve_domain::group::enrol(&mut state, &name(agent), &name("vn"), &name(agent), false, None)
                .unwrap();
        }
        let heartbeat = |seen| reeve_domain::group::liveness::HeartbeatSample {
            seen: Stamp(seen),
            lag_bytes: 0,
            connections: 0,
            audited: None,
            progress: Vec::new(),
        };
        let liveness = AgentLiveness {
            agents: [(name("old"), heartbeat(3_000)), (name("heard"), heartbeat(60_000))].into(),
        };
        let row = |agent: &str, at| ([("agent", agent.to_owned())], at);
        assert_eq!(
            heartbeats(&state, &liveness, Stamp(20_000)),
            [row("heard", 60), row("old", 20), row("silent", 20)].into()
        );
        let joining = agents(&state)[&in_region("joining", "vn".to_owned())];
        assert_eq!((joining, agents(&state).len()), (3, 4));
    }
}
