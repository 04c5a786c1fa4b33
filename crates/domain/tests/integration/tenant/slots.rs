//! A replication slot of another program is dropped only if the caller accepts that.

use reeve_domain::backup::Command as Backup;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{Point, Replace, Undo};
use reeve_domain::machine::operation::Goal;
use reeve_domain::relocation::online::Options;
use reeve_domain::relocation::{Command as Relocation, move_back};
use reeve_domain::tenant::Delete;
use reeve_domain::tenant::slots::{self, Slots};
use reeve_domain::{Command, OperationId};

use crate::backup::fixture::{cluster, tenant};
use crate::backup::wal_archive::archiving;
use crate::fixture::{TestCluster, name};
use crate::relocation::online::order;
use crate::stream::cdc::announce_steps;

fn restore(operation: OperationId, drop_slots: bool) -> Command {
    Command::Backup(Backup::Restore(Replace {
        tenant: tenant(1),
        operation,
        drop_slots,
        refuses_reused_ids: false,
        point: Point::Latest,
        confirm: "cho-ray".into(),
        turn: Default::default(),
        accept_differences: Accept::Nothing,
        refuses_older_schema: false,
    }))
}

fn undo(operation: OperationId, drop_slots: bool) -> Command {
    let (confirm, turn) = ("cho-ray".into(), Default::default());
    Command::Backup(Backup::UndoRestore(Undo {
        tenant: tenant(1),
        operation,
        drop_slots,
        refuses_reused_ids: false,
        confirm,
        turn,
    }))
}

fn move_offline(operation: OperationId, drop_slots: bool) -> Command {
    let options = Options { offline: true, allow_no_pitr: true, drop_slots, ..Options::default() };
    Command::Relocation(Relocation::Move(order(operation, options)))
}

fn go_back(operation: OperationId, drop_slots: bool) -> Command {
    Command::Relocation(Relocation::MoveBack(move_back::Start {
        tenant: tenant(1),
        operation,
        drop_slots,
        refuses_reused_ids: false,
        confirm: "cho-ray".into(),
        compare_only: false,
        accept_differences: Accept::Nothing,
    }))
}

fn delete(operation: OperationId, drop_slots: bool) -> Command {
    Command::DeleteTenant(Delete {
        tenant: tenant(1),
        operation,
        drop_slots,
        etag: String::new(),
        confirm: "cho-ray".into(),
        turn: Default::default(),
        skip_backup: true,
        skip_drill: false,
    })
}

pub fn golden_commands() -> [(&'static str, Command); 5] {
    let id = || OperationId::from_random(2);
    [
        ("Backup.Restore.drop_slots", restore(id(), true)),
        ("Backup.UndoRestore.drop_slots", undo(id(), true)),
        ("Backup.Move.drop_slots", move_offline(id(), true)),
        ("Backup.MoveBack.drop_slots", go_back(id(), true)),
        ("DeleteTenant.drop_slots", delete(id(), true)),
    ]
}

/// Runs an operation of tenant 1, and returns the steps that look for slots.
fn looking_steps(
    world: &mut TestCluster,
    build: fn(OperationId, bool) -> Command,
    accepts: bool,
) -> Vec<Goal> {
    let id = world.next_operation();
    let command = build(id.clone(), accepts);
    assert_eq!(slots::tenants_of(&world.state, &command), [tenant(1)]);
    world.propose(command).outcome.unwrap();
    let (operation, mut goals) = (world.op(&id), Vec::new());
    for step in &operation.steps {
        if let Some(may_drop) = slots::may_drop(&world.state, operation, step.goal) {
            assert_eq!(may_drop, accepts, "{:?}", step.goal);
            goals.push(step.goal);
        }
    }
    world.finish(&id);
    goals
}

#[test]
fn each_operation_that_ends_a_database_tells_its_steps_whether_they_may_drop_slots() {
    for accepts in [false, true] {
        let mut world = archiving();
        world.back_up(1);
        assert_eq!(looking_steps(&mut world, restore, accepts), [Goal::LoadDatabase, Goal::SwapDatabase]);
        assert_eq!(looking_steps(&mut world, undo, accepts), [Goal::SwapDatabase]);
        let of_move = [Goal::FreezeWrites, Goal::ConfirmFreeze, Goal::RetireDatabase];
        assert_eq!(looking_steps(&mut world, move_offline, accepts), of_move);
        assert_eq!(looking_steps(&mut world, go_back, accepts), [Goal::FreezeWrites, Goal::RetireDatabase]);
        assert_eq!(looking_steps(&mut world, delete, accepts), [Goal::RemoveHbaRules, Goal::DropDatabase]);
    }
}

#[test]
fn the_consequence_names_only_the_slots_of_the_affected_tenants() {
    let mut world = cluster();
    assert_eq!(slots::agent_of(&world.state, &tenant(1)), None);
    announce_steps(&mut world, &[slots::CAPABILITY]);
    assert_eq!(slots::agent_of(&world.state, &tenant(1)), Some(&name("vn-1")));

    let mut found =
        Slots { names: [(tenant(2), vec!["debezium".to_owned()])].into(), lacks_privilege: false };
    assert_eq!(slots::consequence(&world.state, &[tenant(1)], &found), None);
    let described =
        |found: &Slots| slots::consequence(&world.state, &[tenant(1), tenant(2)], found).unwrap().description;
    assert_eq!(
        described(&found),
        "the replication slot debezium of bach-mai would be dropped, and its consumer must start again"
    );
    found.lacks_privilege = true;
    assert!(described(&found).ends_with("run pg_drop_replication_slot yourself first"));
}
