//! What moves, recoveries, erasures, rollouts, backups and reports do with an adopted tenant.

use reeve_domain::Stamp;
use reeve_domain::backup::deleted::give_up::GiveUp;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{Recover, window};
use reeve_domain::backup::{self, schedule};
use reeve_domain::compliance::Outcome::{Failed, NotChecked};
use reeve_domain::machine::operation::Kind;
use reeve_domain::relocation::evacuation::{self, Plan, Progress};
use reeve_domain::relocation::{Command as Relocation, move_tenant};
use reeve_domain::tenant::erasure::receipt::{self, Entry, Fate};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_domain::tenant::resolve;

use super::*;
use crate::backup::fixture::{HOUR, assert_refused};
use crate::compliance::expect;
use crate::group::taken_over;
use crate::schema::migrations::fixture as rollouts;
use crate::tenant::erase;

fn start_move(world: &mut TestCluster) -> Result<OperationId, Refusal> {
    world.start(|operation| {
        Relocation::Move(move_tenant::Start {
            options: None,
            measured_bytes: None,
            tenant: tenant(1),
            operation,
            to: None,
            turn: Default::default(),
            accept_differences: Accept::Nothing,
        })
    })
}

fn fence(world: &mut TestCluster) {
    world.propose(Command::FenceGroup { group: name("rds") }).outcome.unwrap();
}

/// Erases a tenant, and returns the receipt's entry for the adopted database.
fn erased(world: &mut TestCluster, number: u64) -> Entry {
    erase::run(world, number);
    let erasure = &world.state.erasures[&tenant(number)];
    let entries = receipt::of(&world.state, erasure, &Default::default(), None, Stamp(world.now));
    let claims_all =
        |entry: &Entry| entry.subject == "databases on group rds" && matches!(entry.fate, Fate::Gone(_));
    assert!(!entries.iter().any(claims_all), "{entries:#?}");
    entries.into_iter().find(|entry| entry.subject == format!("database {DATABASE} on group rds")).unwrap()
}

#[test]
fn a_move_needs_a_sealed_tenant_and_ends_the_adoption_at_the_switch() {
    let mut world = adopted();
    assert_refused(start_move(&mut world), "reeve tenant seal shop-1");
    seal(&mut world);
    let failed = start_move(&mut world).unwrap();
    world.fail_at(&failed, Goal::LoadDatabase, "BROKEN");
    assert_eq!(world.state.database_of(first(&world.state)), DATABASE);

    let moved = start_move(&mut world).unwrap();
    assert!(world.state.adoption_on(&tenant(1), &name("vn-1")).is_none());
    world.run_until(&moved, Goal::RetireDatabase);
    assert_eq!(resolve::of(&world.state, first(&world.state)).database(), tenant(1).as_str());
    assert_eq!(world.finish(&moved), Status::Done);
    assert!(world.state.adoptions.is_empty() && world.state.left_databases.is_empty());
    assert_refused(start_release(&mut world, 1), "is not adopted");
}

#[test]
fn an_adoption_outlasts_a_takeover_and_the_archive_keeps_the_databases_name_after_a_move() {
    let archived = |world: &TestCluster, group: &str, time: Option<Stamp>| {
        window::adopted_database(&world.state, &tenant(1), &name(group), time).map(str::to_owned)
    };
    let mut world = adopted();
    assert_eq!(archived(&world, "rds", None), None);
    taken_over::take_over(&mut world, "db", "rds", Some(external::PROVIDER_CA)).outcome.unwrap();
    assert_eq!(resolve::of(&world.state, first(&world.state)).database(), DATABASE);
    assert_eq!(archived(&world, "rds", None).as_deref(), Some(DATABASE));
    let invited =
        reeve_domain::group::taken_over::invitation_consequences(&world.state, &name("rds"), &name("db-2"));
    assert!(invited[0].description.contains("the old logins of shop-1;"), "{invited:?}");

    seal(&mut world);
    let before = Some(Stamp(world.now));
    let moved = start_move(&mut world).unwrap();
    assert_eq!(world.finish(&moved), Status::Done);
    for (group, time, expected) in
        [("rds", before, Some(DATABASE)), ("rds", None, Some(DATABASE)), ("vn-1", before, None)]
    {
        assert_eq!(archived(&world, group, time).as_deref(), expected, "{group}");
    }
}

#[test]
fn a_taken_over_group_adopts_only_where_the_tenant_allows_every_members_region() {
    let mut world = TestCluster::default();
    world.found(&["vn", "eu"]);
    taken_over::take_over(&mut world, "vn-1", "vn-1", None).outcome.unwrap();
    world.add_standby("eu-1", "eu");
    for agent in ["vn-1", "eu-1"] {
        world.report_member(agent, capable).outcome.unwrap();
    }
    let mut start = adoption::adopt::Start { group: name("vn-1"), ..request(1, DATABASE) };
    let refused = send(&mut world, AdoptionCommand::Adopt(Box::new(start.clone())));
    assert_refused(refused, "has a member in region eu");
    start.create.regions.push(name("eu"));
    send(&mut world, AdoptionCommand::Adopt(Box::new(start))).unwrap();
}

#[test]
fn a_drain_skips_an_unsealed_tenant_with_the_reason() {
    let mut world = adopted();
    let drain = evacuation::Start {
        options: None,
        measured_bytes: Default::default(),
        accept_differences: Accept::Nothing,
        group: name("rds"),
        plan: Plan::Drain { to: Some(name("vn-1")) },
        tenants: Vec::new(),
    };
    world.backup(Relocation::Evacuate(drain)).unwrap();
    assert!(crate::relocation::evacuation::advance(&mut world).is_empty());
    let progress = &evacuation::get(&world.state, &name("rds")).unwrap().tenants[0].progress;
    assert!(
        matches!(progress, Progress::Refused(why) if why.to_string().contains("not sealed")),
        "{progress:?}"
    );
}

#[test]
fn a_recovered_tenant_gets_an_ordinary_database_unless_the_recovery_fails() {
    let mut world = adopted();
    world.back_up(1);
    fence(&mut world);
    let recover = |world: &mut TestCluster| {
        let started = world.start(|operation| {
            backup::Command::Recover(Recover {
                tenant: tenant(1),
                operation,
                from: name("rds"),
                to: name("vn-1"),
                from_backup: true,
                accept_differences: Accept::Nothing,
            })
        });
        assert_eq!(world.state.database_of(first(&world.state)), tenant(1).as_str());
        started.unwrap()
    };
    let failed = recover(&mut world);
    world.fail_at(&failed, Goal::CreateDatabase, "BROKEN");
    assert_eq!(world.state.database_of(first(&world.state)), DATABASE);
    let recovery = recover(&mut world);
    assert_eq!(world.finish(&recovery), Status::Done);
    assert!(world.state.adoptions.is_empty());
    assert!(!world.state.left_databases[&tenant(1)].is_released);
}

#[test]
fn a_receipt_says_that_a_released_database_was_not_erased_even_after_an_undelete() {
    let mut world = adopted();
    world.back_up(1);
    release(&mut world);
    let mut undeleted = world.clone();
    let entry = erased(&mut world, 1);
    assert!(entry.fate == Fate::Remains(None) && entry.detail.contains("released"), "{entry:?}");

    let undelete = undeleted.start_undelete(1, 2).unwrap();
    assert_eq!(undeleted.finish(&undelete), Status::Done);
    assert!(undeleted.state.adoptions.is_empty());
    erase::delete(&mut undeleted, 2, true);
    assert_eq!(erased(&mut undeleted, 2), entry);
}

#[test]
fn a_receipt_lists_the_database_of_a_tenant_that_was_given_up() {
    let mut world = adopted();
    fence(&mut world);
    let given_up = world.start(|operation| {
        let (etag, confirm) = (String::new(), "shop-1".to_owned());
        backup::Command::GiveUp(GiveUp { tenant: tenant(1), operation, etag, confirm })
    });
    given_up.unwrap();
    assert!(erased(&mut world, 1).detail.contains("lost group"));
}

#[test]
fn isolation_never_passes_until_the_tenant_is_sealed() {
    let mut world = adopted();
    expect(&world, "isolation", Failed, "reeve tenant seal shop-1");
    expect(&world, "access", NotChecked, "old logins");
    let subject = format!("database {DATABASE}: the old login app can connect");
    let found =
        ObservedFinding { rule: Rule::OldLogin, tenant: Some(tenant(1)), subject, detail: String::new() };
    world.find("rds-1", vec![found]).unwrap().outcome.unwrap();
    expect(&world, "isolation", Failed, "the old login app");
    // Sealing closes the finding, without another report from the agent.
    seal(&mut world);
    expect(&world, "isolation", NotChecked, "");
}

#[test]
fn a_rollout_migrates_a_newly_adopted_tenant_but_a_rollback_leaves_it_alone() {
    let mut world = rollouts::cluster();
    add_group(&mut world);
    rollouts::start(&mut world, rollouts::one_wave()).outcome.unwrap();
    world.now += 1_000;
    let operation = adopt(&mut world, 9, DATABASE).unwrap();
    world.finish(&operation);
    let (mut rollout, shop) = (rollouts::latest(&world).clone(), world.state.tenant(&tenant(9)).unwrap());
    assert!(rollout.stage(&world.state, shop).is_some());

    let mut ahead = shop.clone();
    ahead.schema.applied = 7;
    rollout.is_rolling_back = true;
    assert!(rollout.stage(&world.state, &ahead).is_none());
}

#[test]
fn first_backups_of_adopted_databases_run_one_at_a_time() {
    let mut world = adopted();
    for number in 2..=4 {
        let operation = adopt(&mut world, number, &format!("shop_{number}")).unwrap();
        world.finish(&operation);
    }
    world.now += HOUR / 20;
    let due = schedule::plan(&world.state, &world.liveness_of(&["rds-1"]), Stamp(world.now));
    assert_eq!(due.iter().filter(|due| due.kind == Kind::Backup).count(), 1);
}

#[test]
fn a_readopted_database_is_linked_to_its_released_tenant_but_not_as_a_copy() {
    let mut world = adopted();
    release(&mut world);
    for (number, database) in [(2, DATABASE), (3, "other")] {
        let adoption = adopt(&mut world, number, database).unwrap();
        world.finish(&adoption);
    }
    let relatives = crate::tenant::lineage::family(&world, 2).relatives;
    let found: Vec<_> = relatives.iter().map(|one| (one.name.as_str(), one.gone_live)).collect();
    assert_eq!(found, [("shop-1", true)]);
}
