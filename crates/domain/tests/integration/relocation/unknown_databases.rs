//! Tests a recovery by a registry that is older than the store: unknown databases, reclaims, and deleted tenants.

use reeve_domain::backup::Command as Backup;
use reeve_domain::backup::deleted::marker::{self, DELETED, ERASED};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::reclaim::{self, Reclaim};
use reeve_domain::cluster::registry_restore::RevisionBump;
use reeve_domain::cluster::version::RELEASE_0_4;
use reeve_domain::machine::operation::{Direction, Goal, Outcome, Report, Status, StepResult};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::monitoring::alert_rules::groups_in_use;
use reeve_domain::relocation::evacuation::{Method, NOT_IN_ARCHIVE};
use reeve_domain::relocation::unknown_databases::{self, Listed};
use reeve_domain::{OperationId, Refusal, Revision, Stamp};

use super::evacuation::{advance, current, finish, lost, recovery, start};
use crate::backup::fixture::{LOADED_VERSION, assert_refused, tenant};
use crate::fixture::{TestCluster, name};

/// The tenant that the registry does not know.
const LATE: u64 = 9;

/// Like `lost`, with a registry that was restored. Only cho-ray (1) has a backup.
fn restored() -> TestCluster {
    let mut world = lost();
    world.state.leaps.push(RevisionBump { from: Revision(1), to: Revision(1) });
    world.state.cluster.version = RELEASE_0_4;
    world
}

/// Starts a recovery, and lets the first tenant's operation report these tenants' databases and leftovers.
fn list(world: &mut TestCluster, method: Method, databases: &[u64], leftovers: &[u64]) -> OperationId {
    start(world, recovery(method, None), &[]).unwrap();
    let first = advance(world).remove(0);
    world.run_until(&first, if method == Method::Server { Goal::RestoreServer } else { Goal::ListArchive });
    let listed = Listed {
        data_time: Stamp(world.now),
        databases: databases.iter().copied().map(tenant).collect(),
        leftovers: leftovers.iter().copied().map(tenant).collect(),
    };
    let result = Some(StepResult::ArchiveListed(listed));
    let report = Report { result, ..world.step_report(&first, Outcome::Done).unwrap() };
    world.say_report(report).outcome.unwrap();
    first
}

fn start_reclaim(world: &mut TestCluster, number: u64) -> Result<OperationId, Refusal> {
    let (group, _) = reclaim::locate(&world.state, &tenant(number), None)?;
    let mut create = world.order(number, "late", "vn", None);
    create.operation = world.next_operation();
    // The simulated agents list no folders, so the channel must count as pushed or listed.
    let primary = &mut world.state.groups.get_mut(&name("vn-2")).unwrap().members[0];
    primary.facts.schemas.get_or_insert_default().folders.insert(create.channel.clone(), 6);
    let operation = create.operation.clone();
    world.backup(Backup::Reclaim(Box::new(Reclaim {
        create,
        group,
        accept_differences: Accept::Nothing,
    })))?;
    Ok(operation)
}

#[test]
fn an_unknown_database_is_named_until_it_is_reclaimed() {
    for (method, place, first_step) in
        [(Method::Server, "vn-2", Goal::AdoptDatabase), (Method::Archive, "vn-1", Goal::CreateRoles)]
    {
        let mut world = restored();
        list(&mut world, method, &[1, 2, LATE], &[]);
        let archive = &world.state.wal_archives[&name("vn-1")][0].at;
        assert_eq!(unknown_databases::known(&world.state, archive), [&tenant(1), &tenant(2)]);
        finish(&mut world);
        // A repeated recovery has no tenants, and must not forget the database.
        start(&mut world, recovery(method, None), &[]).unwrap();
        assert!(unknown_databases::is_listed(current(&world)));
        assert_eq!(world.alerting(Kind::UnknownDatabase), [place]);
        assert_refused(start_reclaim(&mut world, 8), "among the unknown databases");
        assert_refused(start_reclaim(&mut world, 1), "only a database that the registry does not know");

        let operation = start_reclaim(&mut world, LATE).unwrap();
        assert!(world.op(&operation).is_running(first_step));
        assert_eq!(marker::stores(&world.state, world.op(&operation)).len(), 1);
        assert_eq!(world.finish(&operation), Status::Done);
        let late = &world.state.tenants[&tenant(LATE)];
        assert!(late.has_database());
        assert_eq!((late.placement.group.as_str(), late.schema.applied), ("vn-2", LOADED_VERSION));
        assert!(world.alerting(Kind::UnknownDatabase).is_empty());
    }
}

#[test]
fn a_lost_group_is_retired_once_its_recovery_has_ended_and_until_it_is_unfenced() {
    let mut world = restored();
    let is_in_use = |world: &TestCluster| groups_in_use(&world.state).any(|group| group.name == name("vn-1"));
    list(&mut world, Method::Server, &[1, 2], &[]);
    assert!(is_in_use(&world));
    finish(&mut world);
    assert!(!is_in_use(&world));
    assert!(!world.alerting(Kind::IsolationAuditStale).contains(&"vn-1".to_owned()));
    world.state.groups.get_mut(&name("vn-1")).unwrap().fenced = false;
    assert!(is_in_use(&world));
}

#[test]
fn an_undone_reclaim_neither_drops_the_database_nor_records_a_deletion() {
    let mut world = restored();
    list(&mut world, Method::Server, &[1, 2, LATE], &[]);
    finish(&mut world);
    for goal in [Goal::AdoptDatabase, Goal::OpenDoors, Goal::Audit] {
        let operation = start_reclaim(&mut world, LATE).unwrap();
        world.run_until(&operation, goal);
        world.cancel(&operation).outcome.unwrap();
        while let Some(report) = world.step_report(&operation, Outcome::Done) {
            let (step, direction) = world.op(&operation).open_step().unwrap();
            assert_eq!((step.goal, direction), (Goal::OpenDoors, Direction::Undo));
            world.say_report(report).outcome.unwrap();
        }
        assert_eq!(world.op(&operation).status, Status::Undone);
        assert!(!world.state.tenants.contains_key(&tenant(LATE)));
        assert!(!world.state.tombstones.contains_key(&tenant(LATE)));
        assert!(unknown_databases::is_unknown_on(&world.state, &name("vn-2"), &tenant(LATE)));
    }
}

#[test]
fn an_undone_reclaim_keeps_a_tenant_that_the_registry_knew() {
    let mut world = restored();
    // Edit a clone, because a clone does not keep the row's cached hash.
    let mut unfinished = world.state.tenant(&tenant(2)).unwrap().clone();
    unfinished.status = reeve_domain::tenant::Status::Provisioning;
    world.state.tenants.insert(tenant(2), unfinished.into());
    start(&mut world, recovery(Method::Archive, None), &[1]).unwrap();
    finish(&mut world);
    let first = start_reclaim(&mut world, 2).unwrap();
    world.fail_at(&first, Goal::LoadDatabase, "NO_SPACE");
    assert_eq!(world.op(&first).status, Status::Undone);
    assert_eq!(world.state.tenants[&tenant(2)].placement.group, name("vn-1"));
    let second = start_reclaim(&mut world, 2).unwrap();
    assert_eq!(world.finish(&second), Status::Done);
    assert!(world.state.tenants[&tenant(2)].has_database());
}

#[test]
fn a_tenant_stays_deleted_only_if_a_marker_or_the_archive_shows_its_deletion() {
    let cases: [(&str, &[u64], &str); 4] = [
        (DELETED, &[1], "cho-ray Server Deleted { is_erased: false }"),
        (ERASED, &[1], "cho-ray Server Deleted { is_erased: true }"),
        (NOT_IN_ARCHIVE, &[], "cho-ray Server Deleted { is_erased: false }"),
        // A move leaves a replaced database behind.
        (NOT_IN_ARCHIVE, &[1], "cho-ray Backup Done"),
    ];
    for (code, leftovers, expected) in cases {
        let mut world = restored();
        let first = list(&mut world, Method::Server, &[2], leftovers);
        world.finish(&first);
        let [second] = advance(&mut world).try_into().unwrap();
        world.fail_at(&second, Goal::AdoptDatabase, code);
        assert_eq!(finish(&mut world)[1], expected);
        if expected.contains("Deleted") {
            assert_refused(start_reclaim(&mut world, 1), "reeve tenant undelete");
            assert!(world.alerting(Kind::RestoreFailed).is_empty());
        }
    }
}

#[test]
fn an_archive_that_may_end_before_a_tenants_creation_does_not_show_a_deletion() {
    let mut world = restored();
    let first = list(&mut world, Method::Server, &[1], &[]);
    world.fail_at(&first, Goal::AdoptDatabase, NOT_IN_ARCHIVE);
    assert_eq!(finish(&mut world), ["bach-mai Server Failed NOT_IN_ARCHIVE", "cho-ray Server Done"]);
}

#[test]
fn a_recovery_continues_if_the_archive_cannot_be_listed() {
    let mut world = restored();
    start(&mut world, recovery(Method::Archive, None), &[1]).unwrap();
    let [operation] = advance(&mut world).try_into().unwrap();
    world.run_until(&operation, Goal::ListArchive);
    let report = world.step_report(&operation, Outcome::Failed).unwrap();
    world.say_report(report).outcome.unwrap();
    assert_eq!(finish(&mut world), ["cho-ray Archive Done"]);
    assert!(!unknown_databases::is_listed(current(&world)));
}
