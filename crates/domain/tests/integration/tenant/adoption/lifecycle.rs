//! The three operations: what they accept, what they record, and what they leave behind.

use reeve_domain::Event;
use reeve_domain::cluster::version;
use reeve_domain::machine::operation::Retry;
use reeve_domain::schema::migration::versions;
use reeve_domain::tenant::{self, resolve};
use reeve_domain::values::Claim;

use super::*;
use crate::backup::fixture::assert_refused;
use crate::stream::{cdc, webhooks};

fn goals(world: &TestCluster, operation: &OperationId) -> String {
    let steps: Vec<&str> = world.op(operation).steps.iter().map(|step| step.goal.as_str()).collect();
    steps.join(" ")
}

#[test]
fn an_adopted_tenant_keeps_its_databases_name_history_and_settings() {
    let mut world = cluster();
    let operation = adopt(&mut world, 1, DATABASE).unwrap();
    assert_eq!(goals(&world, &operation), "create_roles take_over_database probe audit activate");
    world.run_until(&operation, Goal::TakeOverDatabase);
    assert_refused(world.report(&operation, Outcome::Done).unwrap().outcome, "result");
    let taken = TakenOver {
        schema_version: 3,
        later_versions: vec![5],
        locale: Some("vi-VN".into()),
        database_settings: [("timezone".to_owned(), "UTC".to_owned())].into(),
        ..TakenOver::default()
    };
    take_over(&mut world, &operation, taken);
    assert!(is_admitted(&world.state));
    assert_eq!(world.finish(&operation), Status::Done);

    let (state, shop) = (&world.state, first(&world.state));
    assert_eq!((shop.status, shop.schema.target), (tenant::Status::Active, 0));
    assert_eq!([3, 4, 5].map(|version| versions::has(state, shop, version)), [true, false, true]);
    assert_eq!(state.locales[&shop.id], "vi-VN");
    assert_eq!(state.database_settings[&shop.id]["timezone"], "UTC");
    assert!(state.is_unsealed(shop));
    assert_eq!(resolve::of(state, shop).database(), DATABASE);
    let explained = resolve::explain(state, &Claim::Slug(shop.slug.clone())).join("\n");
    assert!(explained.contains(&format!("5432/{DATABASE} as")), "{explained}");
    let is_watched = |event: &Event| matches!(event, Event::Resolves(found) if found.database() == DATABASE);
    assert!(world.applied.last().unwrap().events.iter().any(is_watched));
}

#[test]
fn reserved_invalid_and_adopted_names_are_refused() {
    let mut world = adopted();
    let long = "x".repeat(64);
    for (database, why) in [
        ("", "1 to 63 bytes"),
        (long.as_str(), "1 to 63 bytes"),
        ("a\nb", "control characters"),
        ("postgres", "PostgreSQL's own"),
        ("template1", "PostgreSQL's own"),
        ("ctl_canary", "reserves"),
        ("t_0123456789ab", "reserves"),
        ("t_0123456789abcd", "reserves"),
        (DATABASE, "belongs to tenant shop-1"),
    ] {
        assert_refused(adopt(&mut world, 2, database), why);
    }
    for (number, database) in (2..).zip(["t_shop", "acme shop", "Chợ Rẫy bệnh viện", &long[1..]]) {
        adopt(&mut world, number, database).unwrap();
    }
}

#[test]
fn the_group_and_the_channel_must_fit() {
    type Case = (fn(&mut TestCluster, &mut adoption::adopt::Start), &'static str);
    let cases: [Case; 9] = [
        (|_, order| order.group = name("vn-1"), "not an external group"),
        (|world, _| drop(world.report_external("rds-1", |_| {})), "upgrade agent rds-1"),
        (|world, _| world.add_external("rds-2", "rds", "vn"), "upgrade agent rds-2"),
        (
            |world, _| drop(world.propose(Command::CordonGroup { group: name("rds"), cordoned: true })),
            "reeve group uncordon rds",
        ),
        (|world, _| world.state.groups[&name("rds")].capacity = 0, "is full"),
        (|_, order| order.create.regions = vec![name("eu")], "home region"),
        (|_, order| order.create.encrypted = true, "encryption at rest"),
        (|_, order| order.create.channel = name("lab"), "lab"),
        (|_, order| order.schema_version = Some(8), "has no version 8"),
    ];
    for (change, why) in cases {
        let (mut world, mut order) = (cluster(), request(1, DATABASE));
        change(&mut world, &mut order);
        assert_refused(send(&mut world, AdoptionCommand::Adopt(Box::new(order))), why);
        assert!(world.state.tenants.is_empty() && world.state.adoptions.is_empty());
    }
    let mut world = cluster();
    world.state.cluster.version = version::RELEASE_0_3;
    assert_refused(adopt(&mut world, 1, DATABASE), "needs cluster version 12");
}

#[test]
fn two_hundred_adoptions_queue() {
    let mut world = cluster();
    let all: Vec<_> = (1..=200).map(|n| adopt(&mut world, n, &format!("shop_{n}")).unwrap()).collect();
    assert_eq!((world.state.open.len(), world.state.queued.len()), (8, 192));
    world.cancel(&all[199]).outcome.unwrap();
    for operation in &all[..199] {
        assert_eq!(world.finish(operation), Status::Done);
    }
    assert_eq!(world.state.adoptions.values().filter(|one| one.is_in_effect()).count(), 199);
    assert_eq!(world.state.adoptions.len(), 199);
}

#[test]
fn a_failed_adoption_never_closes_the_database_and_can_be_repeated() {
    for goal in [Goal::CreateRoles, Goal::TakeOverDatabase, Goal::Probe, Goal::Audit] {
        let mut world = webhooks::subscribed(cluster());
        let operation = adopt(&mut world, 1, DATABASE).unwrap();
        world.run_until(&operation, goal);
        world.report(&operation, Outcome::Failed).unwrap().outcome.unwrap();
        while let Some(report) = world.step_report(&operation, Outcome::Done) {
            assert!(is_admitted(&world.state), "{goal:?}");
            assert!(!adoption::may_drop(&world.state.adoptions[&tenant(1)], world.op(&operation)));
            world.propose_report(report).outcome.unwrap();
        }
        assert_eq!(world.op(&operation).status, Status::Undone);
        assert!(world.state.claims.is_empty() && world.state.adoptions.is_empty());
        assert_eq!(webhooks::news(&world, &mut 0), Vec::<String>::new());
        adopt(&mut world, 2, DATABASE).unwrap();
    }
}

#[test]
fn sealing_counts_only_once_the_agent_has_sealed_and_survives_a_finding() {
    let mut world = adopted();
    let refused = start_seal(&mut world, 1).unwrap();
    world.fail_at(&refused, Goal::SealDatabase, "OLD_LOGIN_IN_USE");
    assert!(world.state.is_unsealed(first(&world.state)));

    let operation = start_seal(&mut world, 1).unwrap();
    world.run_until(&operation, Goal::Audit);
    assert_refused(world.cancel(&operation).outcome, "is sealed");
    world.report(&operation, Outcome::Failed).unwrap().outcome.unwrap();
    assert_eq!(world.op(&operation).status, Status::Done);
    let sealed = world.state.adoptions[&tenant(1)].sealed;
    assert!(sealed.is_some());

    world.now += 1_000;
    seal(&mut world);
    assert_eq!(world.state.adoptions[&tenant(1)].sealed, sealed);
}

#[test]
fn a_tenant_that_reeve_created_is_neither_sealed_nor_released() {
    let mut world = TestCluster::hospital();
    assert_refused(start_seal(&mut world, 1), "is not adopted");
    assert_refused(start_release(&mut world, 1), "is not adopted");
}

#[test]
fn a_release_goes_only_forward_and_never_closes_or_drops_the_database() {
    let (mut world, seen) = (webhooks::subscribed(adopted()), &mut 0);
    world.back_up(1);
    let operation = start_release(&mut world, 1).unwrap();
    assert_eq!(goals(&world, &operation), "return_database drop_roles prove_absence release");
    assert!(!resolve::of(&world.state, first(&world.state)).serves());
    assert_refused(world.cancel(&operation).outcome, "cannot be cancelled");
    world.report(&operation, Outcome::Failed).unwrap().outcome.unwrap();
    assert_eq!(
        (world.op(&operation).status, first(&world.state).status),
        (Status::Stuck, tenant::Status::Failed)
    );
    assert!(is_admitted(&world.state));
    assert!(!adoption::may_drop(&world.state.adoptions[&tenant(1)], world.op(&operation)));

    let retry = Retry { operation: operation.clone(), reason: String::new() };
    world.propose(Command::RetryOperation(retry)).outcome.unwrap();
    assert!(is_admitted(&world.state));
    assert_eq!(world.finish(&operation), Status::Done);
    assert!(world.state.tenants.is_empty() && world.state.adoptions.is_empty());
    assert_eq!(world.catalog(1).backups.len(), 1);

    let again = adopt(&mut world, 2, DATABASE).unwrap();
    world.finish(&again);
    assert_eq!(
        webhooks::news(&world, seen),
        ["tenant.deleted shop-1 release", "tenant.created shop-2 adopt"]
    );
}

#[test]
fn a_release_is_refused_with_its_remedy() {
    type Case = (fn(&mut TestCluster), &'static str);
    let cases: [Case; 5] = [
        (|world| drop(suspend(world).unwrap()), "reeve tenant resume shop-1"),
        (|world| world.hold(1, true), "legal hold"),
        (|world| drop(world.propose(Command::FenceGroup { group: name("rds") })), "reeve group unfence rds"),
        (
            |world| {
                world.back_up(1);
                let restore = world.start_restore(1, reeve_domain::backup::restore::Point::Latest).unwrap();
                assert_eq!(world.finish(&restore), Status::Done);
                assert_eq!(world.state.database_of(first(&world.state)), DATABASE);
            },
            "reeve restore discard shop-1",
        ),
        (
            |world| {
                world.report_external("rds-1", |facts| {
                    capable(facts);
                    facts.steps.insert(reeve_domain::stream::cdc::CAPABILITY.to_owned());
                    external::server(facts).capabilities.insert("replication".to_owned());
                });
                world.propose(cdc::allow_loopback(true)).outcome.unwrap();
                world.propose(cdc::create(cdc::own(1))).outcome.unwrap();
            },
            "reeve cdc rm",
        ),
    ];
    for (prepare, remedy) in cases {
        let mut world = adopted();
        prepare(&mut world);
        assert_refused(start_release(&mut world, 1), remedy);
    }
}

#[test]
fn a_queued_release_allows_no_suspension_and_yields_to_a_legal_hold() {
    let mut world = adopted();
    world.start_backup(1).unwrap();
    let operation = start_release(&mut world, 1).unwrap();
    assert_eq!(world.op(&operation).status, Status::Queued);
    assert_refused(suspend(&mut world), operation.as_str());
    world.hold(1, true);
    assert_eq!(world.op(&operation).status, Status::Undone);
    assert!(world.state.adoptions[&tenant(1)].is_in_effect());
}

#[test]
fn a_suspension_refuses_the_old_logins() {
    let mut world = adopted();
    suspend(&mut world).unwrap();
    assert!(!is_admitted(&world.state));
    resume(&mut world).unwrap();
    assert!(is_admitted(&world.state));
}

#[test]
fn only_a_deletion_may_drop_the_database_and_needs_a_backup_or_a_waiver() {
    let mut world = cluster();
    let operation = adopt(&mut world, 1, DATABASE).unwrap();
    world.finish(&operation);
    assert_refused(world.start_delete(1, false), "--no-backup");
    for (mut world, skip_backup) in [(world, true), (adopted(), false)] {
        let deletion = world.start_delete(1, skip_backup).unwrap();
        assert!(adoption::may_drop(&world.state.adoptions[&tenant(1)], world.op(&deletion)));
        assert_eq!(world.finish(&deletion), Status::Done);
        assert!(world.state.adoptions.is_empty() && world.state.left_databases.is_empty());
    }
}
