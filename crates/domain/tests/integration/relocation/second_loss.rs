//! A recovery restores the tenants of a lost group into a target group. These tests also lose the target group, during
//! the recovery or soon after it.

use reeve_domain::backup::restore::Source;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::cluster::version::RELEASE_0_4;
use reeve_domain::machine::operation::{Goal, Status, Task};
use reeve_domain::relocation::Command as Relocation;
use reeve_domain::relocation::evacuation::{Method, NOT_IN_ARCHIVE, Plan, Recovery, Start};
use reeve_domain::{Command, OperationId};

use super::evacuation::{advance, finish, lost, recovery, start};
use crate::backup::fixture::{HOUR, announce, tenant};
use crate::backup::wal_archive::{report, send};
use crate::cluster::registry_restore::agent_records::merged;
use crate::fixture::{TestCluster, name};

/// Starts to recover tenant 2 (bach-mai) from the lost group vn-1 into vn-2. The tenant has no backup.
fn recovering() -> TestCluster {
    let mut world = lost();
    world.state.cluster.version = RELEASE_0_4;
    world.enrol("vn-3", "vn");
    world.up("vn-3", true);
    announce(&mut world, "vn-3");
    world.now += HOUR;
    start(&mut world, recovery(Method::Archive, None), &[2]).unwrap();
    assert_eq!(advance(&mut world).len(), 1);
    world
}

/// Fences vn-2 as if that group were lost, and starts to recover its tenants into vn-3.
fn recover_again(world: &mut TestCluster) -> OperationId {
    world.propose(Command::FenceGroup { group: name("vn-2") }).outcome.unwrap();
    let command = Start {
        options: None,
        measured_bytes: Default::default(),
        accept_differences: Accept::Nothing,
        group: name("vn-2"),
        plan: Plan::Recover(Recovery { to: name("vn-3"), method: Method::Archive, micros: None }),
        tenants: Vec::new(),
    };
    world.backup(Relocation::Evacuate(command)).unwrap();
    advance(world).remove(0)
}

/// The group whose WAL archive the operation reads.
fn archive_of(world: &TestCluster, operation: &OperationId) -> Option<String> {
    let Some(Task::Restore(restore)) = world.op(operation).task.as_deref() else {
        return None;
    };
    match &restore.source {
        Source::Archive { archive, .. } => Some(archive.group.to_string()),
        _ => None,
    }
}

fn assert_recovers(world: &mut TestCluster, operation: &OperationId) {
    assert_eq!(world.finish(operation), Status::Done);
    let recovered = &world.state.tenants[&tenant(2)];
    assert!(recovered.has_database());
    assert_eq!(recovered.placement.group, name("vn-3"));
}

#[test]
fn after_a_registry_restore_an_unfinished_recovery_is_repeated_from_the_original_groups_archive() {
    let mut world = recovering();
    world.state = merged(&world.state, Vec::new()).0;
    let operation = recover_again(&mut world);
    assert_eq!(archive_of(&world, &operation).as_deref(), Some("vn-1"));
    assert_recovers(&mut world, &operation);
}

#[test]
fn the_original_groups_archive_is_read_if_the_targets_archive_lacks_the_tenant() {
    let mut world = recovering();
    world.now += HOUR;
    let archived = report(&world, "vn-2", &[(0, world.now)]);
    send(&mut world, archived);
    world.state = merged(&world.state, Vec::new()).0;
    let first = recover_again(&mut world);
    assert_eq!(archive_of(&world, &first).as_deref(), Some("vn-2"));
    world.fail_at(&first, Goal::TakeBackup, NOT_IN_ARCHIVE);
    let second = advance(&mut world).remove(0);
    assert_eq!(archive_of(&world, &second).as_deref(), Some("vn-1"));
    assert_recovers(&mut world, &second);
}

#[test]
fn a_tenant_survives_the_loss_of_its_new_group_before_the_first_base_backup() {
    let mut world = recovering();
    assert_eq!(finish(&mut world), ["bach-mai Archive Done"]);
    std::sync::Arc::make_mut(world.state.backups.get_mut(&tenant(2)).unwrap()).backups.clear();
    let operation = recover_again(&mut world);
    assert_eq!(archive_of(&world, &operation).as_deref(), Some("vn-1"));
    assert_recovers(&mut world, &operation);
}
