//! Tests cordons, major upgrades, moving a tenant back after an upgrade, and collation versions.

use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::sequences::Sequence;
use reeve_domain::backup::retention::{self, KeptAs};
use reeve_domain::group::updates::software::{self, Software};
use reeve_domain::group::{Facts, ReportMember};
use reeve_domain::machine::operation::{Goal, Kind, Outcome, Status, StepResult, Task};
use reeve_domain::monitoring::alert;
use reeve_domain::relocation::evacuation::{self, Evacuation, Method, Plan, Progress};
use reeve_domain::relocation::upgrade::Upgrade;
use reeve_domain::relocation::{Command as Relocation, move_back, move_tenant};
use reeve_domain::{BackupId, Command, OperationId, Refusal, Stamp};

use super::evacuation::advance;
use crate::backup::fixture::{DAY, assert_refused, tenant};
use crate::backup::wal_archive::archiving;
use crate::fixture::{TestCluster, name};

fn installed() -> Software {
    Software {
        libc_collation: "2.36".into(),
        icu_collation: "153.120".into(),
        extensions: [("citext".into(), "1.6".into()), ("hstore".into(), "1.8".into())].into(),
        pgbackrest_error: String::new(),
    }
}

fn upgrade(to: &str, wave_size: u32, trial_only: bool) -> Relocation {
    Relocation::Evacuate(evacuation::Start {
        options: None,
        measured_bytes: Default::default(),
        group: name("vn-1"),
        plan: Plan::Upgrade(Upgrade { to: name(to), wave_size, trial_only }),
        accept_differences: Accept::Nothing,
        tenants: Vec::new(),
    })
}

pub fn golden_commands() -> [(&'static str, Command); 2] {
    let report = ReportMember {
        agent: name("vn-1"),
        facts: Facts { software: Some(installed()), ..Facts::default() },
    };
    [
        ("Backup.Evacuate.Upgrade", Command::Relocation(upgrade("vn-2", 4, false))),
        ("ReportMember.software", Command::ReportMember(report)),
    ]
}

fn report(world: &mut TestCluster, agent: &str, version: &str, software: Option<Software>) {
    let agent = name(agent);
    let mut facts = world.state.groups[&agent].members[0].facts.clone();
    (facts.postgres_version, facts.software) = (version.to_owned(), software);
    world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
}

/// A region that archives WAL. vn-1 runs PostgreSQL 15 and has the tenants cho-ray (1) and bach-mai (2). vn-2 runs 18.
fn two_versions() -> TestCluster {
    let mut world = archiving();
    report(&mut world, "vn-1", "15.18", Some(installed()));
    report(&mut world, "vn-2", "18.1", Some(installed()));
    world
}

fn cordon(world: &mut TestCluster, group: &str, cordoned: bool) {
    let group = name(group);
    world.propose(Command::CordonGroup { group, cordoned }).outcome.unwrap();
}

fn current(world: &TestCluster) -> &Evacuation {
    evacuation::get(&world.state, &name("vn-1")).unwrap()
}

/// Runs the controller, finishes the operations that are then running, and returns their ids.
fn finish_wave(world: &mut TestCluster) -> Vec<OperationId> {
    let running = advance(world);
    for operation in &running {
        assert_eq!(world.finish(operation), Status::Done);
    }
    running
}

fn group_of(world: &TestCluster, number: u64) -> &str {
    world.state.tenants[&tenant(number)].placement.group.as_str()
}

fn start_move_back(
    world: &mut TestCluster,
    confirm: &str,
    compare_only: bool,
) -> Result<OperationId, Refusal> {
    world.start(|operation| {
        Relocation::MoveBack(move_back::Start {
            tenant: tenant(1),
            operation,
            drop_slots: false,
            confirm: confirm.to_owned(),
            compare_only,
            accept_differences: Accept::Nothing,
            refuses_reused_ids: false,
        })
    })
}

#[test]
fn a_cordoned_group_gets_no_new_or_moved_tenant() {
    let mut world = two_versions();
    cordon(&mut world, "vn-2", true);
    cordon(&mut world, "vn-2", true);
    world.create(40, "hue", "vn", None).outcome.unwrap();
    assert_eq!(group_of(&world, 40), "vn-1");
    let moved = world.start(|operation| {
        Relocation::Move(move_tenant::Start {
            options: None,
            measured_bytes: None,
            tenant: tenant(1),
            operation,
            to: Some(name("vn-2")),
            turn: Default::default(),
            accept_differences: Accept::Nothing,
        })
    });
    assert_refused(moved, "is cordoned");
    cordon(&mut world, "vn-2", false);
    world.create(41, "vinh", "vn", None).outcome.unwrap();
    assert_eq!(group_of(&world, 41), "vn-2");
}

#[test]
fn an_upgrade_refuses_a_target_that_no_tenant_could_use_and_warns_of_other_problems() {
    let mut world = two_versions();
    assert_refused(world.backup(upgrade("vn-1", 4, false)), "the group itself");
    assert_refused(world.backup(upgrade("vn-2", 65, false)), "1 to 64");
    let old_pgbackrest = Software { pgbackrest_error: "pgBackRest 2.45 is too old".into(), ..installed() };
    for (version, software, expected) in [
        ("14.9", Some(installed()), "cannot load a dump of version 15"),
        ("18.1", None, "upgrade the agent"),
        ("18.1", Some(old_pgbackrest), "vn-2: pgBackRest 2.45 is too old"),
    ] {
        report(&mut world, "vn-2", version, software);
        assert_refused(world.backup(upgrade("vn-2", 4, false)), expected);
    }
    assert!(world.state.cordoned.is_empty());

    let other = Software {
        icu_collation: String::new(),
        extensions: [("citext".into(), "1.8".into())].into(),
        ..installed()
    };
    report(&mut world, "vn-2", "18.1", Some(other));
    world.backup(upgrade("vn-2", 4, true)).unwrap();
    let checks = current(&world).checks.iter();
    let checks: Vec<_> = checks.map(|check| (check.is_warning, check.detail.as_str())).collect();
    let expected = [
        (false, "PostgreSQL 15 to 18"),
        (true, "not installed or not allowed: hstore on vn-2; other versions: citext 1.6 to 1.8"),
        (
            true,
            "ICU 153.120 to none, libc 2.36 on both; indexes are built anew, and text may sort differently",
        ),
        (false, "can archive every member of the target"),
    ];
    assert_eq!(checks, expected);
    assert_eq!(finish_wave(&mut world).len(), 2);
    assert!(advance(&mut world).is_empty() && current(&world).ended.is_some());
    assert!(world.state.cordoned.is_empty());
    assert_eq!(world.state.databases_in(&name("vn-2")), 0);
}

#[test]
fn an_upgrade_runs_every_trial_load_then_moves_tenants_in_waves_until_a_move_fails() {
    let mut world = two_versions();
    cordon(&mut world, "vn-2", true);
    for (number, slug) in [(40, "hue"), (41, "vinh"), (42, "yen-bai")] {
        world.create(number, slug, "vn", None).outcome.unwrap();
        world.finish(&OperationId::from_random(number));
    }
    cordon(&mut world, "vn-2", false);

    world.backup(upgrade("vn-2", 2, false)).unwrap();
    assert!(world.state.cordoned.contains(&name("vn-1")));
    let first = advance(&mut world).remove(0);
    assert_eq!(world.op(&first).kind, Kind::TrialLoad);
    world.fail_at(&first, Goal::LoadDatabase, "EXTENSION");
    while !finish_wave(&mut world).is_empty() {}
    let tenants = &current(&world).tenants;
    assert!(current(&world).ended.is_some() && tenants.iter().all(|entry| entry.method == Method::Trial));
    assert_eq!(tenants.iter().filter(|entry| entry.progress == Progress::Done).count(), 4);

    world.backup(upgrade("vn-2", 2, false)).unwrap();
    let sizes = [(); 4].map(|()| finish_wave(&mut world).len());
    assert_eq!(sizes, [2, 2, 1, 1], "three rounds of trials, and the first move");
    let [second, third] = advance(&mut world).try_into().unwrap();
    world.finish(&second);
    assert_eq!(
        advance(&mut world),
        std::slice::from_ref(&third),
        "the next wave waits until the current wave has ended"
    );
    world.fail_at(&third, Goal::LoadDatabase, "NO_SPACE");
    assert!(advance(&mut world).is_empty());
    assert_eq!(current(&world).stopped.as_deref(), Some("the move of hue failed"));
    assert_eq!(world.state.databases_in(&name("vn-2")), 2);
}

#[test]
fn a_tenant_can_move_back_to_the_older_version_while_its_source_database_is_kept() {
    let mut world = two_versions();
    assert_refused(start_move_back(&mut world, "", true), "no kept source");
    world.backup(upgrade("vn-2", 4, false)).unwrap();
    while !finish_wave(&mut world).is_empty() {}
    assert_eq!(group_of(&world, 1), "vn-2");
    let moved = BackupId::of(current(&world).tenants[1].operation.as_ref().unwrap());
    world.back_up(1);
    let reviewed = retention::review(&world.state, &tenant(1), Stamp(world.now + 100 * DAY));
    let of_move = reviewed.iter().find(|(backup, _)| backup.at.id == moved);
    assert_eq!(of_move.unwrap().1, Some(KeptAs::Move));

    let comparison = start_move_back(&mut world, "", true).unwrap();
    assert_eq!(world.finish(&comparison), Status::Done);
    assert!(start_move_back(&mut world, "wrong", false).is_err());
    let failing = start_move_back(&mut world, "cho-ray", false).unwrap();
    world.fail_at(&failing, Goal::LoadDatabase, "BACKUP_DAMAGED");
    assert_eq!(world.op(&failing).step(Goal::CreateDatabase).unwrap().attempt, 0);
    assert_eq!(group_of(&world, 1), "vn-2");

    let back = start_move_back(&mut world, "cho-ray", false).unwrap();
    assert_eq!(world.op(&back).backups()[0].id, moved);
    // The sequences that the freeze reports are kept for the swap, and no longer.
    let sequences = |world: &TestCluster| match world.op(&back).task.as_deref() {
        Some(Task::MoveBack(task)) => task.sequences.len(),
        other => panic!("{other:?}"),
    };
    world.run_until(&back, Goal::FreezeWrites);
    let mut frozen = world.step_report(&back, Outcome::Done).unwrap();
    frozen.result = Some(StepResult::SequencesRead(vec![Sequence::default()]));
    world.propose_report(frozen).outcome.unwrap();
    world.run_until(&back, Goal::SwapDatabase);
    assert_eq!(sequences(&world), 1);
    assert_eq!(world.finish(&back), Status::Done);
    assert_eq!(sequences(&world), 0);
    assert_eq!(group_of(&world, 1), "vn-1");
    let kept: Vec<_> = world.catalog(1).kept.iter().map(|kept| kept.group.as_str()).collect();
    assert_eq!(kept, ["vn-1", "vn-2"]);
    assert_refused(start_move_back(&mut world, "cho-ray", false), "no kept source");
}

#[test]
fn a_group_with_mixed_collation_versions_raises_an_alert_and_is_refused_as_an_upgrade_target() {
    let mut world = two_versions();
    let cases = [
        (Some(("153.120", "2.36")), None),
        (None, None),
        (Some(("", "")), None),
        (Some(("153.120", "2.41")), Some("libc 2.36 on vn-2, 2.41 on vn-3")),
        (Some(("153.128", "2.36")), Some("ICU 153.120 on vn-2, 153.128 on vn-3")),
    ];
    for (versions, expected) in cases {
        let group = world.state.groups.get_mut(&name("vn-2")).unwrap();
        let mut standby = group.members[0].clone();
        standby.name = name("vn-3");
        standby.facts.software = versions.map(|(icu, libc)| Software {
            icu_collation: icu.into(),
            libc_collation: libc.into(),
            ..installed()
        });
        group.members.truncate(1);
        group.members.push(standby);
        assert_eq!(software::collation_mismatch(group).as_deref(), expected);
        let alerting = world.alerting(alert::Kind::CollationVersionsDiffer);
        assert_eq!(alerting, Vec::from_iter(expected.map(|_| "vn-2")));
    }
    assert_refused(world.backup(upgrade("vn-2", 4, false)), "different collation versions");
}
