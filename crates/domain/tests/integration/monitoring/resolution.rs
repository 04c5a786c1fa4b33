//! An incident follows its tenant, and is resolved only when the tenant's present server shows that it is over.

use std::collections::BTreeMap;
use std::sync::Arc;

use reeve_domain::group::replication::{Cause, Election, Transition};
use reeve_domain::machine::operation::Goal;
use reeve_domain::monitoring::alert::{
    self, Acknowledge, Ending, Incident, IncidentCommand, Kind, awaiting_moves, incidents,
};
use reeve_domain::monitoring::alert_rules::members::{self, Bookkeeping};
use reeve_domain::monitoring::alert_rules::{self, AlertEvaluation, AlertHistory, AlertInputs};
use reeve_domain::monitoring::health::{AgeLimits, DatabaseMeasurements};
use reeve_domain::monitoring::indexes::InvalidIndexes;
use reeve_domain::monitoring::notification::{Item, text};
use reeve_domain::monitoring::receiver::{MarkDelivered, Receiver, was_accepted};
use reeve_domain::monitoring::sequences::{Check, Usage};
use reeve_domain::relocation::evacuation::is_recovered;
use reeve_domain::stream::cdc::command::Action;
use reeve_domain::tenant::adoption::LeftDatabase;
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_domain::tenant::{Status, Tenant};
use reeve_domain::{Actor, Command, Stamp};

use super::incidents::{report, tenant};
use super::notifications::{chat, deliver, source, webhook};
use crate::backup::bases::{list, start_drill};
use crate::backup::fixture::HOUR;
use crate::backup::restore::recover;
use crate::backup::wal_archive::archiving;
use crate::fixture::{TestCluster, name};
use crate::stream::cdc;

/// A leader that watches the first tenant for one kind of problem.
struct Leader {
    world: TestCluster,
    kind: Kind,
    memory: AlertHistory,
    receivers: [Receiver; 2],
    /// The tenant's measurements, which stay recent.
    stats: Option<DatabaseMeasurements>,
    /// The subjects under which a rule finds the problem.
    failing: Vec<&'static str>,
    /// The process of the agent `vn-1`.
    boot_id: &'static str,
}

fn healthy(agent: &str) -> DatabaseMeasurements {
    DatabaseMeasurements {
        measured_by: Some(name(agent)),
        tried: Some(Stamp(1)),
        audited: Some(Stamp(1)),
        sequences: Some(Check::default()),
        invalid_indexes: Some(InvalidIndexes::default()),
        ..DatabaseMeasurements::default()
    }
}

impl Leader {
    fn new(kind: Kind) -> Leader {
        Leader::of(TestCluster::hospital().with_standbys(), kind)
    }

    fn of(world: TestCluster, kind: Kind) -> Leader {
        let (receivers, memory) = ([chat(&world), webhook(&world)], AlertHistory::default());
        Leader {
            world,
            kind,
            memory,
            receivers,
            stats: Some(healthy("vn-1")),
            failing: Vec::new(),
            boot_id: "first",
        }
    }

    fn evaluate(&self) -> AlertEvaluation {
        let (state, now) = (&self.world.state, Stamp(self.world.now));
        let liveness = self.world.liveness_of(&["vn-1", "vn-2", "vn-3", "eu-1"]);
        let stats: BTreeMap<_, _> = self
            .stats
            .iter()
            .map(|one| (tenant(1), DatabaseMeasurements { at: now, ..one.clone() }))
            .collect();
        let seen =
            AlertInputs { liveness: &liveness, stats: &stats, tenant_counts: &TenantCounts::of(state) };
        let mut found = alert_rules::evaluate(state, seen, AgeLimits { credential_ms: 0 }, now);
        let own = Bookkeeping { boot_id: self.boot_id.to_owned(), ..Bookkeeping::default() };
        members::agents(&mut found, state, &liveness, &BTreeMap::from([(name("vn-1"), own)]), now);
        found.wrong.retain(|_, one| one.kind == self.kind);
        for subject in &self.failing {
            found.add(self.kind, subject, &tenant(1), format!("{} has it", tenant(1)));
        }
        found
    }

    /// Lets five minutes pass, and returns what a chat and a webhook are then sent.
    fn wait(&mut self) -> Vec<Item> {
        self.wait_seconds(300)
    }

    fn wait_seconds(&mut self, seconds: u64) -> Vec<Item> {
        for _ in 0..seconds / 20 {
            self.world.now += 20_000;
            let (found, now) = (self.evaluate(), Stamp(self.world.now));
            if let Some(report) = alert_rules::delta(&self.world.state, &found, &mut self.memory, now) {
                self.world.propose_as(Actor::Controller, Command::ReportAlerts(report)).outcome.unwrap();
            }
            if !awaiting_moves(&self.world.state).is_empty() {
                let command = Command::Incident(IncidentCommand::Move);
                self.world.propose_as(Actor::Controller, command).outcome.unwrap();
            }
        }
        let world = &self.world;
        self.receivers.iter_mut().flat_map(|receiver| deliver(world, receiver).due).collect()
    }

    fn acknowledge(&mut self) {
        let command = Acknowledge { alert: self.only_incident().alert, note: "mine".into(), undo: false };
        self.world.propose(Command::AcknowledgeAlert(command)).outcome.unwrap();
    }

    fn only_incident(&self) -> Incident {
        let [only]: [Incident; 1] = incidents(&self.world.state).try_into().unwrap();
        only
    }
}

fn edit(world: &mut TestCluster) -> &mut Tenant {
    Arc::make_mut(world.state.tenants.get_mut(&tenant(1)).unwrap())
}

fn move_away(world: &mut TestCluster) {
    edit(world).placement.group = name("eu-1");
    world.state.placed.get_mut(&name("vn-1")).unwrap().remove(&tenant(1));
    world.state.placed.get_mut(&name("eu-1")).unwrap().insert(tenant(1));
}

fn promote(world: &mut TestCluster) {
    let election =
        Election { cause: Cause::Manual, target: None, shutdown_lsn: None, began: Stamp(world.now) };
    world.advance(Transition::Elect(election));
    world.promote();
}

#[test]
fn an_incident_outlasts_a_change_of_server_or_leader_and_ends_after_a_fresh_check() {
    use Kind::*;
    let of_members = [ConnectionsNearLimit, LongLockWait, LongTransaction];
    let of_groups = [
        ApplicationErrors,
        CredentialOverdue,
        InvalidIndex,
        QuotaNearLimit,
        QuotaReached,
        SequenceBehind,
        SequenceEnding,
        SequenceNearLimit,
        StreamDown,
        StreamLagging,
        TenantsNotReady,
    ];
    for kind in of_members.into_iter().chain(of_groups) {
        // The tenant's primary and group afterwards. If both stay, the leader changes.
        for (primary, group) in [("eu-1", "eu-1"), ("vn-2", "vn-1"), ("vn-1", "vn-1")] {
            let case = format!("{kind:?} on {primary}");
            let subject = if of_members.contains(&kind) { primary } else { group };
            let mut leader = Leader { failing: vec!["vn-1"], ..Leader::new(kind) };
            let began = leader.wait();
            assert_eq!(began.len(), 2, "{case}");
            leader.acknowledge();
            let first = leader.only_incident();

            leader.failing.clear();
            match primary {
                "eu-1" => move_away(&mut leader.world),
                "vn-2" => promote(&mut leader.world),
                _ => (leader.memory, leader.stats) = (AlertHistory::default(), None),
            }
            assert_eq!(leader.wait(), [], "{case}: the present server has not checked");

            (leader.stats, leader.failing) = (Some(healthy(primary)), vec![subject]);
            if subject != "vn-1" {
                // The old server's last report.
                leader.failing.push("vn-1");
            }
            assert_eq!(leader.wait(), [], "{case}: the problem has come along");
            let same = leader.only_incident();
            assert_eq!((&same.id, &same.notes, same.subject.as_str()), (&first.id, &first.notes, subject));
            let open = &leader.world.state.alerts[&alert::id(kind, subject)];
            assert!(open.is_open() && open.acknowledged.is_some(), "{case}");

            leader.failing.clear();
            let ended = leader.wait();
            assert_eq!(ended.len(), 2, "{case}");
            for (end, beginning) in ended.iter().zip(&began) {
                // This tenant has no stream that could show a fix.
                let is_closed = matches!(kind, StreamDown | StreamLagging);
                assert_eq!((end.is_open(), end.is_closed), (false, is_closed), "{case}");
                assert_eq!((&end.id, &end.alert), (&beginning.id, &beginning.alert), "{case}");
                assert_eq!(end.first_subject(), "vn-1", "{case}");
            }
            assert_eq!(ended[0].key, began[0].key, "{case}");
        }
    }
}

#[test]
fn a_problem_that_state_records_moves_with_its_tenant() {
    for kind in [Kind::BackupOverdue, Kind::OperationStuck, Kind::RestoreDrillFailed, Kind::RestoreFailed] {
        let mut leader = Leader { failing: vec!["vn-1"], stats: None, ..Leader::new(kind) };
        leader.wait();
        move_away(&mut leader.world);
        leader.failing = vec!["eu-1"];
        assert_eq!(leader.wait(), [], "{kind:?}");
        assert_eq!(leader.only_incident().subject, "eu-1");
        leader.failing.clear();
        assert_eq!(leader.wait().len(), 2, "{kind:?} needs no measurement");
    }
}

#[test]
fn a_finding_that_the_new_primary_repeats_is_the_same_incident() {
    for (rule, kind) in
        [(Rule::RoleSetting, Kind::IsolationFindingWarning), (Rule::Grant, Kind::IsolationFindingCritical)]
    {
        for of in [Some(tenant(1)), None] {
            let found =
                ObservedFinding { rule, tenant: of, subject: "changed".into(), detail: String::new() };
            let mut leader = Leader::new(kind);
            leader.world.find("vn-1", vec![found.clone()]).unwrap().outcome.unwrap();
            assert_eq!(leader.wait().len(), 2);
            leader.acknowledge();
            promote(&mut leader.world);
            leader.world.find("vn-2", vec![found]).unwrap().outcome.unwrap();
            assert_eq!(leader.wait(), [], "{kind:?}");
            let same = leader.only_incident();
            assert!(same.is_open() && same.acknowledged.is_some() && same.subject == "vn-2", "{same:?}");
        }
    }
}

#[test]
fn an_incident_that_has_moved_counts_as_sent_if_its_last_change_was() {
    let kind = Kind::ApplicationErrors;
    let accept = |world: &mut TestCluster, items: Vec<Item>| {
        let accepted = items.into_iter().map(|item| item.alert).collect();
        let mark = MarkDelivered { through: world.state.revision, accepted, ..MarkDelivered::of(None) };
        world.propose_as(Actor::Controller, Command::MarkDelivered(mark)).outcome.unwrap();
    };
    let sent = |world: &TestCluster| {
        ["vn-1", "eu-1"].map(|group| was_accepted(&world.state, &world.state.alerts[&alert::id(kind, group)]))
    };
    for is_delivered in [true, false] {
        let mut leader = Leader { failing: vec!["vn-1"], ..Leader::new(kind) };
        let began = leader.wait();
        if is_delivered {
            accept(&mut leader.world, began);
        }
        leader.failing.clear();
        move_away(&mut leader.world);
        assert_eq!(leader.wait(), []);
        assert_eq!(sent(&leader.world), [is_delivered; 2]);

        leader.stats = Some(healthy("eu-1"));
        let ended = leader.wait_seconds(900);
        assert_eq!(sent(&leader.world), [is_delivered, false]);
        accept(&mut leader.world, ended);
        assert_eq!(sent(&leader.world), [true; 2]);
    }
}

#[test]
fn a_further_finding_is_named_in_its_message_and_its_fix_is_no_worsening() {
    for (rule, kind) in
        [(Rule::RoleSetting, Kind::IsolationFindingWarning), (Rule::Grant, Kind::IsolationFindingCritical)]
    {
        // One of the two orders differs from that of the findings' ids.
        for subjects in [["one", "two"], ["two", "one"]] {
            let found = subjects.map(|subject| ObservedFinding {
                rule,
                tenant: Some(tenant(1)),
                subject: subject.into(),
                detail: String::new(),
            });
            let mut leader = Leader::new(kind);
            for count in [1, 2] {
                leader.world.find("vn-1", found[..count].to_vec()).unwrap().outcome.unwrap();
                let (sent, newest) = (leader.wait(), format!("found \"{}\"", subjects[count - 1]));
                assert!(
                    sent.len() == 2 && sent.iter().all(|item| item.message.contains(&newest)),
                    "{sent:?}"
                );
            }
            leader.world.find("vn-1", found[..1].to_vec()).unwrap().outcome.unwrap();
            assert_eq!(leader.wait(), [], "{kind:?}");
        }
    }
}

#[test]
fn the_old_servers_measurements_raise_nothing_on_the_new_one() {
    let usage = Usage { sequence: "s".into(), column: "t.id".into(), percent: 100, values_left: 0 };
    let bad = |agent: &str| DatabaseMeasurements {
        sequences: Some(Check { fullest: Some(usage.clone()), ..Check::default() }),
        invalid_indexes: Some(InvalidIndexes::new(vec!["public.a".to_owned()])),
        xid_age: 1_600_000_000,
        ..healthy(agent)
    };
    for kind in [Kind::InvalidIndex, Kind::SequenceEnding, Kind::TransactionIdsEnding] {
        let mut leader = Leader { stats: Some(bad("vn-1")), ..Leader::new(kind) };
        move_away(&mut leader.world);
        assert_eq!(leader.wait(), [], "{kind:?}");
        leader.stats = Some(bad("eu-1"));
        assert_eq!(leader.wait().len(), 2, "{kind:?}");
    }
}

#[test]
fn a_suspension_is_no_fix() {
    for kind in [Kind::ApplicationErrors, Kind::CredentialOverdue, Kind::TenantsNotReady] {
        let mut leader = Leader { failing: vec!["vn-1"], ..Leader::new(kind) };
        leader.wait();
        leader.failing.clear();
        edit(&mut leader.world).status = Status::Suspended;
        assert_eq!(leader.wait(), [], "{kind:?}");
        edit(&mut leader.world).status = Status::Active;
        assert_eq!(leader.wait().len(), 2, "{kind:?}");
    }
}

#[test]
fn an_end_without_a_fix_says_why() {
    type Change = fn(&mut TestCluster);
    let delete: Change = |world| edit(world).status = Status::Deleting;
    let fence: Change = |world| world.state.groups.get_mut(&name("vn-1")).unwrap().fenced = true;
    let release: Change = |world| {
        let left = LeftDatabase { group: name("vn-1"), database: "acme".into(), is_released: true };
        world.state.left_databases.insert(tenant(1), left);
        edit(world).status = Status::Deleting;
    };
    let nothing: Change = |_| {};
    let cases: [(Kind, &str, Change, Option<Ending>); 14] = [
        (Kind::SequenceEnding, "vn-1", release, Some(Ending::TenantReleased)),
        (Kind::BackupOverdue, "vn-1", nothing, Some(Ending::BackupsOff)),
        (Kind::WalArchiveStalled, "vn-1", nothing, Some(Ending::ArchiveEnded)),
        (Kind::NoSafeStandby, "eu-1", nothing, Some(Ending::FailoverOff)),
        (Kind::RolloutStuck, "gone", nothing, Some(Ending::SubjectRemoved)),
        (Kind::BackupStoreMissing, "gone", nothing, Some(Ending::RegionEmpty)),
        (Kind::SequenceEnding, "vn-1", delete, Some(Ending::TenantDeleted)),
        (Kind::DataDamaged, "vn-1", move_away, Some(Ending::TenantLeft)),
        (Kind::AgentSilent, "vn-1", promote, Some(Ending::PrimaryReplaced)),
        (Kind::WalArchiveStalled, "vn-1", fence, Some(Ending::GroupFenced)),
        (Kind::StandbyDown, "vn-9", nothing, Some(Ending::SubjectRemoved)),
        (Kind::RegistryNodeDown, "9", nothing, Some(Ending::SubjectRemoved)),
        (Kind::DiskSpaceLow, "store/old", nothing, Some(Ending::SubjectRemoved)),
        (Kind::AgentSilent, "vn-1", nothing, None),
    ];
    for (kind, subject, change, ending) in cases {
        let mut leader = Leader::new(kind);
        report(&mut leader.world, kind, subject, &[1]);
        change(&mut leader.world);
        report(&mut leader.world, kind, subject, &[]);
        assert_eq!(leader.only_incident().ending, ending, "{kind:?}");
        for receiver in &mut leader.receivers {
            let sent = text::plain(&deliver(&leader.world, receiver).due, &source());
            let is_right = match ending {
                Some(ending) => sent.starts_with("CLOSED") && sent.contains(ending.sentence()),
                None => sent.starts_with("RESOLVED"),
            };
            assert!(is_right, "{sent}");
        }
    }
}

#[test]
fn a_restarted_agent_must_watch_again_before_an_incident_ends() {
    use Kind::*;
    for kind in
        [AgentReportsWaiting, ApplicationErrors, DiskAlmostFull, LongLockWait, SequenceBehind, StreamLagging]
    {
        let mut leader = Leader { failing: vec!["vn-1"], ..Leader::new(kind) };
        assert_eq!(leader.wait_seconds(900).len(), 2, "{kind:?}");
        leader.failing.clear();
        leader.boot_id = "second";
        // A forecast of two hours needs 20 minutes of history.
        let silent_s = if kind == DiskAlmostFull { 1_100 } else { 100 };
        assert_eq!(leader.wait_seconds(silent_s), [], "{kind:?}");
        assert_eq!(leader.wait_seconds(900).len(), 2, "{kind:?}");
    }
}

#[test]
fn a_failed_drill_by_time_stays_with_the_archive_when_its_tenant_leaves() {
    let mut world = archiving();
    let start = world.now;
    world.now += HOUR;
    list(&mut world, &[("1F", start)]);
    let drill = start_drill(&mut world, false).unwrap();
    world.fail_at(&drill, Goal::TakeBackup, "BASE_BACKUP_DAMAGED");
    let mut leader = Leader::of(world, Kind::RestoreDrillFailed);
    assert_eq!(leader.wait().len(), 2);
    move_away(&mut leader.world);
    assert_eq!(leader.wait(), []);
    let same = leader.only_incident();
    assert!(same.is_open() && same.subject == "vn-1", "{same:?}");

    leader.world.state.placed.get_mut(&name("vn-1")).unwrap().clear();
    assert_eq!(leader.wait().len(), 2);
    assert_eq!(leader.only_incident().ending, Some(Ending::TenantLeft));
}

#[test]
fn a_recovery_ends_no_incident_before_it_has_finished() {
    for kind in [Kind::RestoreFailed, Kind::BackupOverdue, Kind::LongTransaction, Kind::QuotaReached] {
        let mut world = crate::backup::fixture::cluster();
        world.enrol("vn-2", "vn");
        world.up("vn-2", true);
        crate::backup::fixture::announce(&mut world, "vn-2");
        world.back_up(1);
        world.propose(Command::FenceGroup { group: name("vn-1") }).outcome.unwrap();
        let failed = recover(&mut world, 1, "vn-2").unwrap();
        world.fail_at(&failed, Goal::LoadDatabase, "DISK_FULL");
        let mut leader = Leader::of(world, kind);
        if kind != Kind::RestoreFailed {
            leader.failing.push("vn-1");
        }
        assert_eq!(leader.wait().len(), 2, "{kind:?}");

        leader.failing.clear();
        let second = recover(&mut leader.world, 1, "vn-2").unwrap();
        assert_eq!(leader.wait(), [], "{kind:?}");
        assert!(kind != Kind::RestoreFailed || leader.only_incident().subject == "vn-1");

        leader.world.finish(&second);
        leader.stats = Some(healthy("vn-2"));
        assert_eq!(leader.wait().len(), 2, "{kind:?}");
        assert_eq!(leader.only_incident().ending, None, "{kind:?}");
    }
}

#[test]
fn the_incidents_of_a_revoked_agent_without_tenants_are_closed() {
    // The first stays unknown, and the others stay as they were last reported.
    for (kind, is_found) in
        [(Kind::AgentRecordsNotKept, false), (Kind::DataDamaged, true), (Kind::RestartPending, true)]
    {
        let mut leader = Leader::new(kind);
        report(&mut leader.world, kind, "eu-1", &[1]);
        leader.failing.extend(is_found.then_some("eu-1"));
        leader.world.state.placed.get_mut(&name("eu-1")).unwrap().clear();
        leader.wait();
        assert!(leader.only_incident().is_open(), "{kind:?}");
        let principal = "spiffe://hospital/agent/eu-1".to_owned();
        leader.world.propose(Command::RevokePrincipal { principal }).outcome.unwrap();
        leader.wait();
        assert_eq!(leader.only_incident().ending, Some(Ending::AgentRevoked), "{kind:?}");
    }
}

#[test]
fn a_fenced_group_is_retired_without_a_recovery_once_it_is_empty() {
    let group = name("eu-1");
    let is_in_use =
        |leader: &Leader| alert_rules::groups_in_use(&leader.world.state).any(|one| one.name == group);
    for kind in [Kind::AgentSilent, Kind::RestartPending] {
        let mut leader = Leader { failing: vec!["eu-1"], ..Leader::new(kind) };
        report(&mut leader.world, kind, "eu-1", &[1]);
        leader.world.propose(Command::FenceGroup { group: group.clone() }).outcome.unwrap();
        leader.wait();
        assert!(is_in_use(&leader) && leader.only_incident().is_open(), "{kind:?}");

        leader.world.state.placed.get_mut(&group).unwrap().clear();
        leader.wait();
        assert_eq!(leader.only_incident().ending, Some(Ending::GroupRetired), "{kind:?}");
        assert!(!is_in_use(&leader));
        assert!(!is_recovered(&leader.world.state, &group), "a recovery must still read its archive");

        leader.world.propose(Command::UnfenceGroup { group: group.clone() }).outcome.unwrap();
        assert!(is_in_use(&leader));
    }
}

#[test]
fn a_streams_incident_is_closed_if_the_stream_no_longer_runs() {
    type Change = fn(&mut TestCluster);
    let suspend: Change = |world| edit(world).status = Status::Suspended;
    let pause: Change = |world| {
        world.propose(cdc::manage(&cdc::id(1), Some(1), Action::Pause)).outcome.unwrap();
    };
    let nothing: Change = |_| {};
    for (kind, change, ending) in [
        (Kind::StreamDown, suspend, Some(Ending::StreamStopped)),
        (Kind::StreamDown, pause, Some(Ending::StreamStopped)),
        (Kind::StreamDown, nothing, None),
        (Kind::StreamLagging, suspend, None),
    ] {
        let mut world = cdc::world();
        world.propose(cdc::create(cdc::own(1))).outcome.unwrap();
        let mut leader = Leader { failing: vec!["vn-1"], ..Leader::of(world, kind) };
        leader.wait();
        leader.failing.clear();
        change(&mut leader.world);
        leader.wait();
        let ended = leader.only_incident();
        assert_eq!((ended.is_open(), ended.ending), (false, ending), "{kind:?}");
    }
}
