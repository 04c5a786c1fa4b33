//! Tests how corruption ("damage") in a member's databases is recorded and cleared, and how the healthy copies of a
//! damaged database are protected.

use reeve_domain::backup;
use reeve_domain::backup::restore::Point;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::retention::{self, KeptAs, expire};
use reeve_domain::cluster::version;
use reeve_domain::group::integrity::{self, CAPABILITY, Check, ReportDamage, Reports, guard};
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{self, Observation, Role};
use reeve_domain::monitoring::alert::{Kind, RaisedAlert, ReportAlerts};
use reeve_domain::monitoring::alert_rules::{self, AlertEvaluation};
use reeve_domain::monitoring::health::{AgeLimits, DatabaseMeasurements, Grade, conditions};
use reeve_domain::relocation::{Command as Relocation, move_tenant};
use reeve_domain::{Actor, Command, Stamp};

use crate::backup::fixture::{announce, assert_refused, cluster, tenant};
use crate::fixture::{TestCluster, name};

const ONE: &str = "t_000000000001";
const DAY_MS: u64 = 86_400_000;

pub fn command(member: &str, found: &[&str], ended: &[&str]) -> Command {
    let found = found.iter().map(|database| (database.to_string(), "index note_pkey".to_owned()));
    Command::ReportDamage(ReportDamage {
        member: name(member),
        found: found.collect(),
        ended: ended.iter().map(ToString::to_string).collect(),
    })
}

/// Adds two entries to the log that `crate::full_log` builds: one records damage, and the next clears part of it.
pub fn add_to_log(world: &mut TestCluster) {
    world.propose(command("eu-1", &["server", ONE], &[]));
    world.propose(command("eu-1", &[], &[ONE]));
}

fn damage(world: &mut TestCluster, member: &str) {
    let applied = world.propose_as(Actor::Controller, command(member, &[ONE], &[]));
    applied.outcome.unwrap();
}

/// Runs one round of the controller after vn-1 has reported `check` for tenant 1.
/// Returns the detail text of each alert of the given `kind`.
fn round(world: &mut TestCluster, check: Option<Check>, kind: Kind) -> Vec<String> {
    let (mut reports, now) = (Reports::default(), Stamp(world.now));
    if let Some(check) = check {
        reports.insert(name("vn-1"), [(ONE.to_owned(), check)].into(), now);
    }
    for change in integrity::plan(&world.state, &reports, now) {
        let applied = world.propose_as(Actor::Controller, Command::ReportDamage(change));
        applied.outcome.unwrap();
    }
    assert_eq!(integrity::plan(&world.state, &reports, now), []);
    let mut evaluation = AlertEvaluation::default();
    alert_rules::integrity::evaluate(&mut evaluation, &world.state, &reports, now);
    let alerts = evaluation.wrong.into_values().filter(|alert| alert.kind == kind);
    alerts.map(|alert| alert.detail).collect()
}

fn checked(at: u64) -> Option<Check> {
    Some(Check { checked: Some(Stamp(at)), ..Check::default() })
}

#[test]
fn damage_is_cleared_only_by_a_later_clean_check_or_by_dropping_the_database() {
    let mut world = cluster();
    let before = world.now;
    let found = Check { damage: Some("table note".to_owned()), ..Check::default() };
    let alert = [format!("{ONE}: table note")];
    assert_eq!(round(&mut world, Some(found.clone()), Kind::DataDamaged), alert);
    // The alert stays open if the member sends no report, has lost its check results, or reports a clean check from
    // before the damage was found.
    for report in [None, Some(Check::default()), checked(before - 1)] {
        assert_eq!(round(&mut world, report, Kind::DataDamaged), alert);
    }
    world.now += 60_000;
    let clean = checked(world.now);
    assert!(round(&mut world, clean, Kind::DataDamaged).is_empty());
    assert!(world.state.damage.is_empty());

    assert_eq!(round(&mut world, Some(found.clone()), Kind::DataDamaged), alert);
    let delete = world.start_delete(1, true).unwrap();
    world.finish(&delete);
    assert!(round(&mut world, Some(found), Kind::DataDamaged).is_empty());
}

#[test]
fn an_overdue_check_raises_an_alert_with_its_reason() {
    let mut world = cluster();
    world.report_member("vn-1", |facts| facts.steps.extend([CAPABILITY.to_owned()]));
    let overdue =
        Check { is_overdue: true, error: Some("amcheck is not installed".to_owned()), ..Check::default() };
    let kind = Kind::IntegrityCheckOverdue;
    assert!(round(&mut world, Some(Check::default()), kind).is_empty());
    assert_eq!(round(&mut world, Some(overdue), kind), [format!("{ONE}: amcheck is not installed")]);
}

#[test]
fn a_tenants_integrity_grade_depends_on_which_member_is_damaged_and_is_unknown_if_unchecked() {
    let mut world = TestCluster::hospital().with_standbys();
    let grade = |world: &TestCluster, is_checked: bool| {
        let now = Stamp(world.now);
        let stats = DatabaseMeasurements {
            at: now,
            integrity_checked: is_checked.then_some(now),
            ..DatabaseMeasurements::default()
        };
        let (liveness, limits) = (world.liveness_of(&["vn-1"]), AgeLimits { credential_ms: 0 });
        let own = &world.state.tenants[&tenant(1)];
        let all = conditions(&world.state, own, &liveness, Some(&stats), limits, now);
        all.iter().find(|one| one.name == "integrity").unwrap().grade
    };
    assert_eq!(grade(&world, true), Grade::Unknown, "the tenant's agent does not support integrity checks");
    world.report_member("vn-1", |facts| facts.steps.extend([CAPABILITY.to_owned()]));
    assert_eq!(grade(&world, false), Grade::Unknown);
    assert_eq!(grade(&world, true), Grade::Good);
    damage(&mut world, "vn-2");
    assert_eq!(grade(&world, true), Grade::Warning);
    damage(&mut world, "vn-1");
    assert_eq!(grade(&world, true), Grade::Bad);
}

#[test]
fn a_command_that_would_discard_a_healthy_copy_in_favour_of_a_damaged_copy_is_refused() {
    let remove = || Action::RemoveMember(name("vn-2"));
    let reinit = || Action::Reinit(name("vn-2"));
    let failover =
        |target: Option<&str>| Action::Failover { target: target.map(name), accept_data_loss: false };
    // Columns: the damaged members, the member that is down, the command, and whether it is refused.
    let cases: [(&[&str], &str, Action, bool); 11] = [
        (&["vn-1"], "", reinit(), true),
        (&["vn-2"], "", reinit(), false),
        (&["vn-1", "vn-2"], "", reinit(), false),
        (&["vn-1"], "", remove(), false),
        (&["vn-1"], "vn-3", remove(), true),
        (&["vn-1", "vn-3"], "", remove(), true),
        (&["vn-2"], "vn-3", remove(), false),
        (&["vn-2"], "", failover(Some("vn-2")), true),
        (&["vn-2"], "vn-1", failover(Some("vn-2")), false),
        (&["vn-2"], "", failover(None), false),
        (&["vn-2", "vn-3"], "", failover(None), true),
    ];
    for (damaged, down, action, is_refused) in cases {
        let mut world = TestCluster::hospital().with_standbys();
        damaged.iter().for_each(|member| damage(&mut world, member));
        let mut seen = Observation::default();
        for member in ["vn-1", "vn-2", "vn-3"].into_iter().filter(|member| *member != down) {
            let role = if member == "vn-1" { Role::Primary } else { Role::Standby };
            let report = replication::Report { role, ..Default::default() };
            seen.reports.insert(name(member), report);
        }
        let (state, case) = (&world.state, format!("{damaged:?} {down} {action:?}"));
        let (group, standby) = (&state.groups[&name("vn-1")], name("vn-2"));
        assert_eq!(guard::consequence(state, group, &seen, &action).is_some(), is_refused, "{case}");

        let [on_primary, on_standby] = ["vn-1", "vn-2"].map(|member| damaged.contains(&member));
        let is_no_target = guard::check_target(state, group, &standby).is_err();
        assert_eq!(is_no_target, on_standby && !on_primary, "{case}");
        let keeps_data = guard::must_keep_data(state, group, &standby);
        assert_eq!(keeps_data, on_primary && !on_standby, "{case}");
    }
}

#[test]
fn a_damaged_tenant_is_neither_moved_nor_deleted_while_a_standby_has_a_healthy_copy() {
    let mut world = cluster();
    world.add_standby("vn-2", "vn");
    announce(&mut world, "vn-1");
    damage(&mut world, "vn-1");
    let moved = world.start(|operation| {
        Relocation::Move(move_tenant::Start {
            options: None,
            measured_bytes: None,
            tenant: tenant(1),
            operation,
            to: None,
            turn: Default::default(),
            accept_differences: Accept::Nothing,
        })
    });
    assert_refused(moved, "vn-2 may have the only healthy copy");
    assert_refused(world.start_delete(1, false), "vn-2 may have the only healthy copy");
    world.start_delete(2, false).unwrap();
    world.start_delete(1, true).unwrap();
}

#[test]
fn a_damaged_tenants_backups_and_replaced_databases_are_kept() {
    let mut world = cluster();
    let [old, new] = [(); 2].map(|()| world.back_up(1));
    let restore = world.start_restore(1, Point::Backup(new.clone())).unwrap();
    world.finish(&restore);
    world.now += 4_000 * DAY_MS;
    let oldest = |world: &TestCluster| retention::review(&world.state, &tenant(1), Stamp(world.now))[0].1;
    assert_eq!(oldest(&world), None);

    damage(&mut world, "vn-1");
    assert_eq!(oldest(&world), Some(KeptAs::Damage));
    world.run_schedule();
    world.run_schedule();
    assert!(world.catalog(1).backups.iter().any(|backup| backup.at.id == old));
    assert_eq!(world.catalog(1).kept.len(), 1);
    assert_refused(world.start_remove(1, &old, false), "last healthy copy");

    for backup in world.catalog(1).backups.clone() {
        let removal = world.start_remove(1, &backup.at.id, true).unwrap();
        world.finish(&removal);
    }
    let discard = |operation| {
        backup::Command::Discard(expire::Discard {
            tenant: tenant(1),
            operation,
            confirm: "cho-ray".to_owned(),
        })
    };
    assert_refused(world.start(discard), "only healthy copy");
    world.propose(command("vn-1", &[], &[ONE]));
    world.start(discard).unwrap();
}

#[test]
fn damage_reports_and_alerts_need_the_cluster_version_of_release_0_3() {
    let alert = |kind| {
        let raised = RaisedAlert {
            tenant: None,
            tenants: Vec::new(),
            details: Vec::new(),
            kind,
            subject: "vn-1".to_owned(),
            count: 1,
            detail: String::new(),
        };
        Command::ReportAlerts(ReportAlerts { raised: vec![raised], resolved: Vec::new() })
    };
    let alerts = [Kind::DataDamaged, Kind::IntegrityCheckOverdue].map(alert);
    for command in alerts.into_iter().chain([command("vn-1", &[ONE], &[])]) {
        assert_eq!(version::since(&command), version::RELEASE_0_3);
    }
}
