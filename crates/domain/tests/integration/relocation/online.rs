//! Tests online moves and online imports. Both keep copying changes from the source database until the "switch" to the
//! new database. Just before the switch of a move, the agent requests a "hold", which pauses the clients.

use reeve_domain::backup::restore::Import;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::{self, schedule};
use reeve_domain::cluster::registry_restore;
use reeve_domain::group::config::{SettingState, SettingStatus};
use reeve_domain::group::external::ExternalGroup;
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::group::policy::Edit;
use reeve_domain::group::updates::window::Window;
use reeve_domain::group::{Facts, ReportMember};
use reeve_domain::machine::operation::{
    self, Direction, Goal, Kind, Outcome, Progress, Report, Status, StepAssignee, StepResult, StepState,
};
use reeve_domain::monitoring::alert;
use reeve_domain::monitoring::alert_rules::{AlertInputs, evaluate};
use reeve_domain::monitoring::health::AgeLimits;
use reeve_domain::relocation::online::plan::{self, Plan};
use reeve_domain::relocation::online::switch::{self, SetHold};
use reeve_domain::relocation::online::{self, MoveProgress, Options, Phase, SwitchMode};
use reeve_domain::relocation::{Command as Relocation, evacuation, move_back, move_tenant};
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::tenant::credential::{NextCredential, Rotate};
use reeve_domain::tenant::{self as tenants, resolve};
use reeve_domain::{Actor, Applied, BackupId, Command, Event, OperationId, Refusal, Resolution, Stamp};

use crate::backup::fixture::{DAY, HOUR, LOADED_VERSION, SLOT_LSN, VERIFIER, assert_refused, tenant};
use crate::backup::wal_archive::archiving;
use crate::fixture::standbys::set_policy;
use crate::fixture::{ADMIN, TestCluster, external, name, sealed};

const AUTOMATIC: Options = Options {
    offline: false,
    max_pause_ms: None,
    switch_mode: SwitchMode::Automatic,
    transaction_wait_ms: None,
    online_only: false,
    allow_major_upgrade: false,
    allow_no_pitr: false,
    allow_other_settings: false,
    allow_offline: false,
    drop_slots: false,
};
const MANUAL: Options = Options { switch_mode: SwitchMode::Manual, ..AUTOMATIC };
pub const EVERY_OPTION: Options =
    Options { max_pause_ms: Some(60_000), transaction_wait_ms: Some(500), online_only: true, ..MANUAL };

pub fn order(operation: OperationId, options: Options) -> move_tenant::Start {
    move_tenant::Start {
        tenant: tenant(1),
        operation,
        to: Some(name("vn-2")),
        turn: Default::default(),
        accept_differences: Accept::Nothing,
        options: Some(options),
        measured_bytes: Some(200_000_000),
    }
}

pub fn switch_request(force: bool) -> Relocation {
    Relocation::Switch(switch::Request { tenant: tenant(1), force, compare_only: false })
}

fn compare_request(force: bool) -> Relocation {
    Relocation::Switch(switch::Request { tenant: tenant(1), force, compare_only: true })
}

fn drain(options: Options) -> Relocation {
    Relocation::Evacuate(evacuation::Start {
        group: name("vn-1"),
        plan: evacuation::Plan::Drain { to: None },
        accept_differences: Accept::Nothing,
        tenants: Vec::new(),
        options: Some(options),
        measured_bytes: [(tenant(1), 200_000_000)].into(),
    })
}

fn import(world: &TestCluster, mode: SwitchMode) -> backup::Command {
    backup::Command::Import(Box::new(Import {
        create: world.order(9, "imported", "eu", None),
        schema_version: None,
        accept_differences: Accept::Nothing,
        follow: Some(mode),
        rehearsal: false,
    }))
}

fn rehearsal(world: &TestCluster, follow: Option<SwitchMode>) -> backup::Command {
    backup::Command::Import(Box::new(Import {
        create: world.order(9, "imported", "eu", None),
        schema_version: None,
        accept_differences: Accept::Nothing,
        follow,
        rehearsal: true,
    }))
}

/// Sample commands in which the optional fields for online moves are set. Each sample comes with the name of its
/// golden file.
pub fn grown_commands() -> Vec<(&'static str, Command)> {
    let mut world = archiving();
    let moving = Relocation::Move(order(OperationId::from_random(2), EVERY_OPTION));
    let mut commands = vec![
        ("Backup.Move.options", Command::Relocation(moving)),
        ("Backup.Evacuate.options", Command::Relocation(drain(EVERY_OPTION))),
        ("Backup.Switch.compare_only", Command::Relocation(compare_request(false))),
        ("Backup.Import.follow", Command::Backup(import(&world, SwitchMode::Now))),
        ("Backup.Import.rehearsal", Command::Backup(rehearsal(&world, None))),
    ];
    let id = start(&mut world, AUTOMATIC).unwrap();
    for (file, goal) in [
        ("ReportStep.MovePlanned", Goal::PlanMove),
        ("ReportStep.ChangesPublished", Goal::PublishChanges),
        ("ReportStep.BackupTaken.slot_lsn", Goal::TakeBackup),
    ] {
        world.run_until(&id, goal);
        commands.push((file, Command::ReportStep(world.step_report(&id, Outcome::Done).unwrap())));
    }
    commands
}

fn start(world: &mut TestCluster, options: Options) -> Result<OperationId, Refusal> {
    world.start(|operation| Relocation::Move(order(operation, options)))
}

fn following(options: Options) -> (TestCluster, OperationId) {
    let mut world = archiving();
    let id = start(&mut world, options).unwrap();
    world.run_until(&id, Goal::FollowChanges);
    (world, id)
}

fn hold_order(world: &TestCluster, id: &OperationId, hold: bool) -> SetHold {
    let report = world.report_of(id, Outcome::Done).unwrap();
    SetHold {
        agent: report.agent,
        operation: report.operation,
        step: report.step,
        attempt: report.attempt,
        epoch: report.epoch,
        hold,
    }
}

fn set_hold(world: &mut TestCluster, id: &OperationId, hold: bool) -> Applied {
    let order = hold_order(world, id, hold);
    let applied = world.propose(Command::Relocation(Relocation::SetMoveHold(order)));
    assert_eq!(applied.outcome.as_ref().err(), None);
    applied
}

fn step(world: &mut TestCluster, id: &OperationId, outcome: Outcome) -> Applied {
    let applied = world.propose_report(world.step_report(id, outcome).unwrap());
    assert_eq!(applied.outcome.as_ref().err(), None);
    applied
}

fn resolution(world: &TestCluster) -> Resolution {
    resolve::of(&world.state, &world.state.tenants[&tenant(1)])
}

/// Returns the new resolution of tenant 1 that the applied entry sends to watchers.
fn watched(applied: &Applied) -> &Resolution {
    let resolved = applied.events.iter().find_map(|event| match event {
        Event::Resolves(resolution) if resolution.tenant == tenant(1) => Some(&**resolution),
        _ => None,
    });
    resolved.expect("watchers should get a new resolution")
}

fn waits_for(world: &TestCluster, id: &OperationId) -> String {
    switch::waits_for(&world.state, world.op(id), Stamp(world.now)).unwrap_or_default()
}

fn report_facts(world: &mut TestCluster, agent: &str, change: impl FnOnce(&mut Facts)) {
    let agent = name(agent);
    let mut facts = world.state.groups[&agent].members[0].facts.clone();
    change(&mut facts);
    world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
}

/// Returns heartbeats from vn-1 and vn-2. The agent that runs the open step also reports progress on that step.
fn at_work(world: &TestCluster, id: &OperationId, moving: Option<MoveProgress>) -> AgentLiveness {
    let report = world.report_of(id, Outcome::Done).unwrap();
    let mut liveness = world.liveness_of(&["vn-1", "vn-2"]);
    liveness.agents.get_mut(&report.agent).unwrap().progress = vec![Progress {
        operation: report.operation,
        step: report.step,
        attempt: report.attempt,
        direction: report.direction,
        done: 1,
        total: 0,
        unit: String::new(),
        note: String::new(),
        transfer_port: 0,
        transfer_host: String::new(),
        moving: moving.map(Box::new),
    }];
    liveness
}

/// Times out the overdue steps, as one round of the leader's controller would. Returns the result of the last timeout.
fn supervise(world: &mut TestCluster, liveness: &AgentLiveness) -> Option<Applied> {
    let mut last = None;
    for timeout in operation::plan::plan(&world.state, liveness, Stamp(world.now)) {
        last = Some(world.propose_as(Actor::Controller, Command::TimeoutStep(timeout)));
    }
    last
}

fn due_for_tenant(world: &TestCluster) -> Vec<(Kind, String)> {
    let due = schedule::plan(&world.state, &world.liveness_of(&["vn-1", "vn-2"]), Stamp(world.now));
    let own = due.into_iter().filter(|due| due.tenant == tenant(1));
    own.map(|due| (due.kind, due.group.to_string())).collect()
}

fn start_scheduled_backup(world: &mut TestCluster) -> OperationId {
    let due = schedule::Due { kind: Kind::Backup, tenant: tenant(1), group: name("vn-1") };
    world.start(|operation| due.command(operation)).unwrap()
}

#[test]
fn clients_are_paused_only_between_the_hold_and_the_switch() {
    let (mut world, id) = following(AUTOMATIC);
    let before = resolution(&world);
    let known = online::of(world.op(&id)).unwrap();
    assert!(before.serves() && known.start_lsn == SLOT_LSN && known.verifier.is_empty());

    let held = watched(&set_hold(&mut world, &id, true)).clone();
    assert!(!held.serves() && held.is_switching() && held.is_changing_primary());
    assert_eq!((held.epoch, held.number), (before.epoch, before.number));
    assert!(held.modified > before.modified);
    assert!(watched(&set_hold(&mut world, &id, false)).serves());

    world.now += 5_000;
    set_hold(&mut world, &id, true);
    world.now += 300;
    step(&mut world, &id, Outcome::Done);
    assert!(resolution(&world).is_switching());
    world.now += 200;
    let switched = watched(&step(&mut world, &id, Outcome::Done)).clone();
    assert!(switched.serves() && !switched.is_switching());
    assert_eq!((switched.group, switched.number), (name("vn-2"), before.number.next()));
    assert_eq!(online::of(world.op(&id)).unwrap().paused_ms(), Some(500));
    assert_refused(world.cancel(&id).outcome, "move it back");
    assert_eq!(world.finish(&id), Status::Done);
}

#[test]
fn a_step_without_its_result_is_refused() {
    let mut world = archiving();
    let id = start(&mut world, AUTOMATIC).unwrap();
    for goal in [Goal::PlanMove, Goal::PublishChanges, Goal::TakeBackup] {
        world.run_until(&id, goal);
        let mut report = world.step_report(&id, Outcome::Done).unwrap();
        match &mut report.result {
            Some(StepResult::BackupTaken(taken)) => taken.slot_lsn = 0,
            other => *other = None,
        }
        assert_refused(world.propose_report(report).outcome, "is required");
    }
    assert_eq!(online::of(world.op(&id)).unwrap().verifier, VERIFIER);
}

#[test]
fn if_the_registry_knows_of_an_obstacle_the_move_runs_offline_or_is_refused() {
    fn external_with(world: &mut TestCluster, group: &str) {
        world.state.external_groups.insert(name(group), ExternalGroup::default());
        report_facts(world, group, |facts| facts.external = external::facts().external);
    }
    type Cause = fn(&mut TestCluster);
    let causes: [(Cause, &str); 5] = [
        (
            |world| report_facts(world, "vn-1", |facts| facts.steps.retain(|step| step != "follow_changes")),
            "agent vn-1",
        ),
        (
            |world| report_facts(world, "vn-2", |facts| facts.steps.retain(|step| step != "finish_copy")),
            "agent vn-2",
        ),
        (
            |world| {
                let level = SettingStatus {
                    state: SettingState::Applied,
                    running: "replica".into(),
                    message: String::new(),
                };
                report_facts(world, "vn-1", |facts| {
                    facts.config.get_or_insert_default().settings.insert("wal_level".into(), level);
                });
            },
            "wal_level = replica",
        ),
        (|world| external_with(world, "vn-1"), "logical decoding"),
        (|world| external_with(world, "vn-2"), "session_replication_role"),
    ];
    for (cause, obstacle) in causes {
        let mut world = archiving();
        cause(&mut world);
        assert_refused(start(&mut world, Options { allow_no_pitr: true, ..MANUAL }), obstacle);
        let unaccepted = Options { allow_no_pitr: true, ..AUTOMATIC };
        assert_refused(start(&mut world, unaccepted), "the move needs --offline");
        let limit = |ms| Options { max_pause_ms: Some(ms), allow_offline: true, ..unaccepted };
        assert_refused(start(&mut world, limit(1_500)), "about 25 s, and the limit is 1.5 s");
        let id = start(&mut world, limit(25_000)).unwrap();
        let plan = online::of(world.op(&id)).unwrap().plan.clone().unwrap();
        assert!(plan.obstacles.len() == 1 && plan.obstacles[0].contains(obstacle), "{plan:?}");
        assert!(world.op(&id).step(Goal::FreezeWrites).is_some());
        assert_eq!(world.finish(&id), Status::Done);
    }
}

#[test]
fn a_pause_limit_refuses_an_offline_move_of_unknown_length() {
    let mut world = archiving();
    let options = Options { offline: true, max_pause_ms: Some(HOUR), ..AUTOMATIC };
    let unmeasured = |operation| {
        Relocation::Move(move_tenant::Start { measured_bytes: None, ..order(operation, options) })
    };
    assert_refused(world.start(unmeasured), "not known");
    let both = Options { offline: true, ..MANUAL };
    assert_refused(start(&mut world, both), "manual switch");
    world.back_up(1);
    world.start(unmeasured).unwrap();
}

#[test]
fn the_plan_decides_whether_a_move_runs_online_runs_offline_or_fails() {
    let limit = Options { max_pause_ms: Some(1_000), ..AUTOMATIC };
    let online_only = Options { online_only: true, ..AUTOMATIC };
    for (options, has_obstacle, pause_ms, expected) in [
        (online_only, false, 900, Ok(Goal::FollowChanges)),
        (online_only, true, 0, Err(plan::ONLINE_NOT_POSSIBLE)),
        (limit, false, 900, Ok(Goal::FollowChanges)),
        (limit, false, 1_100, Err(plan::PAUSE_TOO_LONG)),
        (AUTOMATIC, true, 0, Err(plan::ONLINE_NOT_POSSIBLE)),
        (Options { allow_offline: true, ..AUTOMATIC }, true, 0, Ok(Goal::FreezeWrites)),
        (limit, true, 0, Err(plan::PAUSE_TOO_LONG)),
        (MANUAL, true, 0, Err(plan::ONLINE_NOT_POSSIBLE)),
    ] {
        let mut world = archiving();
        let id = start(&mut world, options).unwrap();
        let plan = Plan {
            obstacles: Vec::from_iter(has_obstacle.then(|| "no free slot".to_owned())),
            database_bytes: 8_000,
            expected_pause_ms: pause_ms,
            ..Plan::default()
        };
        let report = Report {
            result: Some(StepResult::MovePlanned(plan.clone())),
            ..world.step_report(&id, Outcome::Done).unwrap()
        };
        world.propose_report(report).outcome.unwrap();
        assert_eq!(online::of(world.op(&id)).unwrap().plan, Some(plan));
        match expected {
            Ok(goal) => {
                world.run_until(&id, goal);
                assert_eq!(world.finish(&id), Status::Done);
                let (_, backup) = move_back::source(&world.state, &tenant(1)).unwrap();
                assert_eq!(backup.at.id, BackupId::of(&id));
            }
            Err(code) => {
                let ended = world.op(&id);
                assert_eq!((ended.status, ended.reason.as_str()), (Status::Undone, code));
                assert_eq!(ended.detail.contains("no free slot"), has_obstacle);
                assert!(
                    !world.state.backups.contains_key(&tenant(1)),
                    "a refused plan must not count as a failed backup"
                );
            }
        }
    }
}

#[test]
fn planning_a_move_neither_locks_the_tenant_nor_interrupts_a_backup() {
    let mut world = archiving();
    let backup = start_scheduled_backup(&mut world);
    let id = world.start(|operation| Relocation::PlanMove(order(operation, AUTOMATIC))).unwrap();
    assert!(world.op(&backup).is_running(Goal::TakeBackup) && world.op(&id).is_running(Goal::PlanMove));
    assert_eq!(world.finish(&backup), Status::Done);
    let moving = start(&mut world, AUTOMATIC).unwrap();
    assert_eq!(world.op(&moving).status, Status::Running);
    assert_eq!(world.finish(&id), Status::Done);
    let known = online::of(world.op(&id)).unwrap();
    assert_eq!(known.plan.as_ref().unwrap().expected_pause_ms, 400);
}

#[test]
fn the_switch_waits_for_the_maintenance_window_or_for_an_operator() {
    for (switch_mode, expected) in [
        (SwitchMode::Automatic, "maintenance window"),
        (SwitchMode::Manual, "reeve tenant switch cho-ray"),
        (SwitchMode::Now, ""),
    ] {
        let (mut world, id) = following(Options { switch_mode, ..AUTOMATIC });
        let window = Window::parse("02:00-03:00").unwrap();
        world.propose(set_policy("vn-1", vec![Edit::Window(Some(window))])).outcome.unwrap();
        assert!(waits_for(&world, &id).contains(expected));
        set_hold(&mut world, &id, true);
        assert_eq!(resolution(&world).is_switching(), expected.is_empty());
        set_hold(&mut world, &id, false);

        world.now = 3 * HOUR - 1;
        set_hold(&mut world, &id, true);
        world.now += 1_000;
        // A switch that has begun continues after the maintenance window has ended.
        assert_eq!(waits_for(&world, &id).is_empty(), switch_mode != SwitchMode::Manual);
        set_hold(&mut world, &id, false);

        world.backup(switch_request(true)).unwrap();
        assert!(online::of(world.op(&id)).unwrap().is_switch_forced);
        assert_eq!(waits_for(&world, &id), "");
        world.up("vn-2", false);
        assert_eq!(waits_for(&world, &id), "the primary of group vn-2");
        world.cancel(&id);
        assert_refused(world.backup(switch_request(false)), "no online move");
    }
}

#[test]
fn the_comparison_can_be_repeated_only_while_the_switch_waits_for_an_operator() {
    let (mut world, id) = following(MANUAL);
    assert_refused(world.backup(compare_request(false)), "vn-1");
    report_facts(&mut world, "vn-1", |facts| facts.steps.extend([switch::COMPARE_CAPABILITY.to_owned()]));
    assert_refused(world.backup(compare_request(true)), "compare_only");
    for count in [1, 2] {
        world.backup(compare_request(false)).unwrap();
        assert_eq!(online::of(world.op(&id)).unwrap().comparisons_requested, Some(count));
        assert!(waits_for(&world, &id).contains("reeve tenant switch"));
    }
    world.backup(switch_request(false)).unwrap();
    assert_refused(world.backup(compare_request(false)), "too late");
}

#[test]
fn only_the_current_attempt_of_a_step_can_pause_clients() {
    let (mut world, id) = following(AUTOMATIC);
    let earlier = hold_order(&world, &id, true);
    step(&mut world, &id, Outcome::Retry);
    let open = hold_order(&world, &id, true);
    let of_target = SetHold { agent: name("vn-2"), ..open.clone() };
    let of_other_epoch = SetHold { epoch: open.epoch.next(), ..open };
    for order in [earlier, of_target, of_other_epoch] {
        assert_refused(world.backup(Relocation::SetMoveHold(order)), "is not open");
    }
    assert!(resolution(&world).serves());
}

#[test]
fn the_source_serves_clients_again_after_every_kind_of_interrupted_switch() {
    type Exit = fn(&mut TestCluster, &OperationId) -> Applied;
    let exits: [(Exit, Status, &str); 8] = [
        (|world, id| step(world, id, Outcome::Retry), Status::Running, ""),
        (|world, id| step(world, id, Outcome::Failed), Status::Undoing, "42P01"),
        (|world, id| world.cancel(id), Status::Undoing, "CANCELLED"),
        (
            |world, id| {
                world.now += 9_000;
                set_hold(world, id, true);
                world.now += 9_000;
                assert!(supervise(world, &AgentLiveness::default()).is_none());
                world.now += 1_000;
                supervise(world, &AgentLiveness::default()).unwrap()
            },
            Status::Running,
            "",
        ),
        (
            |world, id| {
                step(world, id, Outcome::Done);
                world.now += 60_000;
                let liveness = at_work(world, id, None);
                assert!(supervise(world, &liveness).is_none());
                world.now += 6_000;
                supervise(world, &liveness).unwrap()
            },
            Status::Undoing,
            switch::SWITCH_FAILED,
        ),
        (
            |world, id| {
                step(world, id, Outcome::Done);
                assert_eq!(world.op(id).step(Goal::FinishCopy).unwrap().timeout_ms, 15_000);
                step(world, id, Outcome::Retry);
                assert!(resolution(world).is_switching());
                world.now += 15_000;
                step(world, id, Outcome::Retry)
            },
            Status::Undoing,
            "42P01",
        ),
        (
            |world, id| {
                step(world, id, Outcome::Done);
                world.state.groups[&name("vn-1")].epoch.0 += 1;
                step(world, id, Outcome::Done)
            },
            Status::Undoing,
            switch::MOVE_GAP,
        ),
        (
            |world, id| {
                step(world, id, Outcome::Done);
                world.state.groups[&name("vn-2")].epoch.0 += 1;
                step(world, id, Outcome::Done)
            },
            Status::Undoing,
            switch::SWITCH_FAILED,
        ),
    ];
    for (case, (exit, status, reason)) in exits.into_iter().enumerate() {
        let (mut world, id) = following(AUTOMATIC);
        set_hold(&mut world, &id, true);
        let applied = exit(&mut world, &id);
        let resolved = watched(&applied);
        assert!(resolved.serves() && resolved.group == name("vn-1"), "{case}");
        assert_eq!((world.op(&id).status, world.op(&id).reason.as_str()), (status, reason), "{case}");
    }
}

#[test]
fn a_rollback_undoes_the_steps_on_the_source_before_the_steps_on_the_target() {
    let (mut world, id) = following(AUTOMATIC);
    step(&mut world, &id, Outcome::Done);
    world.cancel(&id).outcome.unwrap();
    for goal in [Goal::FollowChanges, Goal::TakeBackup, Goal::PublishChanges] {
        let (open, direction) = world.op(&id).open_step().unwrap();
        let source = StepAssignee::Agent(name("vn-1"));
        assert_eq!((open.goal, direction, &open.addressee), (goal, Direction::Undo, &source));
        step(&mut world, &id, Outcome::Done);
    }
    // The rollback now waits for the target. Even if the target stays down for days, backups go on at the source.
    world.now += 2 * DAY;
    assert_eq!(due_for_tenant(&world), [(Kind::Backup, "vn-1".to_owned())]);
    assert_eq!(world.finish(&id), Status::Undone);
    assert!(move_back::source(&world.state, &tenant(1)).is_none());
}

#[test]
fn the_step_that_copies_changes_survives_restarts_and_a_target_outage_but_not_a_lasting_error() {
    let (mut world, id) = following(MANUAL);
    for _ in 0..100 {
        world.now += HOUR;
        step(&mut world, &id, Outcome::Retry);
    }
    world.up("vn-2", false);
    for _ in 0..100 {
        step(&mut world, &id, Outcome::Retry);
    }
    let open = world.op(&id).step(Goal::FollowChanges).unwrap();
    assert_eq!((open.state, open.started), (StepState::Open, Some(Stamp(world.now + 8_000))));
    world.up("vn-2", true);
    for _ in 0..20 {
        if world.op(&id).is_running(Goal::FollowChanges) {
            step(&mut world, &id, Outcome::Retry);
        }
    }
    assert_eq!(world.op(&id).status, Status::Undoing);
}

#[test]
fn backups_run_during_an_online_move_and_the_switch_preempts_only_scheduled_backups() {
    let (mut world, id) = following(AUTOMATIC);
    world.now += 60 * DAY;
    let drill = world.start_verify(1, None, true);
    assert_eq!(due_for_tenant(&world), [(Kind::Backup, "vn-1".to_owned())]);
    let manual = world.start_backup(1).unwrap();
    assert!(waits_for(&world, &id).contains(manual.as_str()));
    assert_eq!(world.finish(&manual), Status::Done);

    let scheduled = start_scheduled_backup(&mut world);
    assert!(world.op(&scheduled).is_running(Goal::TakeBackup));
    set_hold(&mut world, &id, true);
    world.run_until(&id, Goal::UnpublishChanges);
    assert_eq!(world.op(&scheduled).reason, "PREEMPTED");
    assert_eq!(world.finish(&scheduled), Status::Undone);
    assert_eq!(world.op(&drill).status, Status::Queued);
}

#[test]
fn a_move_that_is_copying_changes_does_not_count_towards_the_servers_operation_limit() {
    let (mut world, _) = following(MANUAL);
    world.limit(1, 1);
    let deletion = world.start_delete(2, true).unwrap();
    assert_eq!(world.op(&deletion).status, Status::Running);
}

#[test]
fn the_final_backup_on_the_source_allows_a_move_back_but_a_backup_on_the_target_is_still_due() {
    let (mut world, id) = following(AUTOMATIC);
    world.now += HOUR;
    let closed = Stamp(world.now);
    world.run_until(&id, Goal::UnpublishChanges);
    let on_target = [(Kind::Backup, "vn-2".to_owned())];
    assert_eq!(due_for_tenant(&world), on_target);
    world.now += HOUR;
    assert_eq!(world.finish(&id), Status::Done);
    assert_eq!(due_for_tenant(&world), on_target);
    let (_, backup) = move_back::source(&world.state, &tenant(1)).unwrap();
    assert_eq!((&backup.at.id, backup.data_time), (&BackupId::of(&id), closed));
    assert_eq!(world.catalog(1).backups.len(), 2);
    assert_eq!(world.catalog(1).departures[0].at, closed);
}

#[test]
fn if_the_final_backup_fails_the_move_succeeds_but_a_move_back_is_impossible() {
    let (mut world, id) = following(AUTOMATIC);
    world.run_until(&id, Goal::UnpublishChanges);
    world.run_until(&id, Goal::TakeBackup);
    let last = world.op(&id).cursor;
    while world.op(&id).is_running(Goal::TakeBackup) {
        step(&mut world, &id, Outcome::Retry);
    }
    assert_eq!(world.finish(&id), Status::Done);
    let failed = &world.op(&id).steps[last];
    assert!(failed.state == StepState::Failed && failed.proof.last().unwrap().contains("move-back"));
    assert!(move_back::source(&world.state, &tenant(1)).is_none());
    assert_eq!(world.catalog(1).incomplete[0].id, BackupId::of(&id));
}

#[test]
fn during_a_move_a_tenant_can_be_suspended_but_its_password_cannot_be_rotated() {
    let (mut world, id) = following(MANUAL);
    let credential = &world.state.tenants[&tenant(1)].credential;
    let leaked = Rotate {
        tenant: tenant(1),
        operation: world.next_operation(),
        etag: String::new(),
        next: NextCredential {
            version: credential.version + 1,
            slot: credential.active.other(),
            sealed: sealed("next"),
        },
        leaked: true,
        grace_ms: 60_000,
        turn: reeve_domain::machine::operation::SchedulingOptions { queue: true, ..Default::default() },
    };
    let advice = format!("reeve op cancel {id}");
    assert_refused(world.propose(Command::RotateCredential(leaked)).outcome, &advice);
    let suspend = Command::SuspendTenant { tenant: tenant(1), etag: String::new() };
    world.propose(suspend).outcome.unwrap();
    assert_eq!(world.finish(&id), Status::Done);
    let moved = resolution(&world);
    assert_eq!((moved.group, moved.status), (name("vn-2"), tenants::Status::Suspended));
}

#[test]
fn a_registry_restore_unpauses_clients_and_refuses_the_agents_earlier_hold_request() {
    let (mut world, id) = following(AUTOMATIC);
    let hold = hold_order(&world, &id, true);
    set_hold(&mut world, &id, true);
    let order = registry_restore::Restore {
        cluster_id: "c-2".into(),
        api_address: "127.0.0.1:8400".into(),
        peer_address: "127.0.0.1:8401".into(),
        admin: ADMIN.into(),
        salt: [7; 16],
        reason: String::new(),
        agent_records: Vec::new(),
        audit_keys: Default::default(),
        seed: [9; 16],
    };
    registry_restore::restore(&mut world.state, Stamp(world.now), order).unwrap();
    assert!(world.op(&id).has_ended() && !resolution(&world).is_switching());
    assert_refused(switch::followed(&world.state, &hold), "is not open");
}

#[test]
fn a_tenant_can_be_recovered_when_its_source_is_lost_during_the_pause() {
    let (mut world, id) = following(AUTOMATIC);
    set_hold(&mut world, &id, true);
    world.propose(Command::FenceGroup { group: name("vn-1") });
    let recover = |operation| {
        backup::Command::Recover(backup::restore::Recover {
            tenant: tenant(1),
            operation,
            from: name("vn-1"),
            to: name("vn-2"),
            from_backup: true,
            accept_differences: Accept::Nothing,
        })
    };
    let recovery = world.start(recover).unwrap();
    assert!(world.op(&id).has_ended());
    assert_eq!(world.finish(&recovery), Status::Done);
    assert!(resolution(&world).serves());
}

#[test]
fn a_move_is_stalled_only_if_it_cannot_apply_changes_or_catch_up_or_switch() {
    let progress = |phase, remaining_ms, switch_attempts| {
        Some(MoveProgress { phase: Some(phase), remaining_ms, switch_attempts, ..MoveProgress::default() })
    };
    for (options, moving, expected) in [
        (MANUAL, progress(Phase::Ready, None, 0), ""),
        (AUTOMATIC, progress(Phase::CatchingUp, Some(HOUR), 0), ""),
        (AUTOMATIC, progress(Phase::Comparing, None, 0), ""),
        (MANUAL, progress(Phase::CatchingUp, None, 0), "does not catch up"),
        (AUTOMATIC, progress(Phase::Switching, None, 3), "cannot switch"),
        (MANUAL, None, "does not apply changes"),
    ] {
        let (world, id) = following(options);
        let inputs = AlertInputs {
            liveness: &at_work(&world, &id, moving),
            stats: &Default::default(),
            tenant_counts: &TenantCounts::of(&world.state),
        };
        let found = evaluate(&world.state, inputs, AgeLimits { credential_ms: 0 }, Stamp(world.now));
        let stalled = found.wrong.into_values().find(|one| one.kind == alert::Kind::MoveStalled);
        let wanted = (!expected.is_empty()).then(|| format!("{id} of {} {expected}", tenant(1)));
        assert_eq!(stalled.map(|one| one.detail), wanted);
    }
}

#[test]
fn a_drain_passes_its_options_to_the_move_of_each_tenant() {
    let mut world = archiving();
    world.backup(drain(MANUAL)).unwrap();
    assert_refused(world.backup(drain(AUTOMATIC)), "already");
    for _ in 0..2 {
        let advance =
            |operation| Relocation::AdvanceEvacuation(evacuation::Advance { group: name("vn-1"), operation });
        let id = world.start(advance).unwrap();
        let known = online::of(world.op(&id)).unwrap();
        assert_eq!(known.options, MANUAL);
        assert_eq!(known.offline_pause_ms, (world.op(&id).tenant == tenant(1)).then_some(25_000));
        world.run_until(&id, Goal::FollowChanges);
        assert_eq!(world.finish(&id), Status::Done);
    }
    assert_eq!(world.state.databases_in(&name("vn-1")), 0);
}

#[test]
fn an_online_import_activates_the_tenant_after_the_copy_is_finished() {
    let mut world = archiving();
    world.backup(import(&world, SwitchMode::Manual)).unwrap();
    let id = world.operation(9);
    world.run_until(&id, Goal::ReceiveChanges);
    assert_eq!(waits_for(&world, &id), "`reeve tenant switch imported`");
    let request = switch::Request { tenant: tenant(9), force: false, compare_only: false };
    world.backup(Relocation::Switch(request)).unwrap();
    assert_eq!(waits_for(&world, &id), "");
    world.run_until(&id, Goal::FinishCopy);
    assert!(world.op(&id).step(Goal::SwapDatabase).is_none());
    assert_eq!(world.finish(&id), Status::Done);
    let imported = &world.state.tenants[&tenant(9)];
    assert_eq!((imported.status, imported.schema.applied), (tenants::Status::Active, LOADED_VERSION));
}

#[test]
fn an_imports_pause_ends_at_the_activation_after_which_nothing_undoes_it() {
    let mut world = archiving();
    world.backup(import(&world, SwitchMode::Now)).unwrap();
    let id = world.operation(9);
    world.run_until(&id, Goal::ReceiveChanges);
    let mut report = world.step_report(&id, Outcome::Done).unwrap();
    report.result = Some(StepResult::SourceClosed(700));
    assert_eq!(world.propose_report(report).outcome.as_ref().err(), None);

    world.run_until(&id, Goal::DropSideDatabase);
    assert_eq!(world.state.tenants[&tenant(9)].status, tenants::Status::Active);
    assert!(online::of(world.op(&id)).unwrap().paused_ms() >= Some(700));
    let cancel = operation::Cancel { operation: id.clone(), reason: String::new() };
    assert!(world.propose(Command::CancelOperation(cancel)).outcome.is_err());
    step(&mut world, &id, Outcome::Failed);
    assert_eq!(world.op(&id).status, Status::Done);
    assert_eq!(world.state.tenants[&tenant(9)].status, tenants::Status::Active);
}

#[test]
fn a_rehearsal_is_a_copy_that_expires() {
    let mut world = archiving();
    assert!(world.backup(rehearsal(&world, Some(SwitchMode::Now))).is_err());
    world.backup(rehearsal(&world, None)).unwrap();
    let id = world.operation(9);
    assert_eq!(world.finish(&id), Status::Done);
    assert!(world.state.cdc.copies.contains(&tenant(9)));
    assert!(backup::mask::copy::expires(&world.state, &tenant(9)));
}
