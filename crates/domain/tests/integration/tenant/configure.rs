//! Changing and removing a tenant's own database settings.

use reeve_domain::backup::restore::Point;
use reeve_domain::group::usage::UsageCommand;
use reeve_domain::machine::operation::{Direction, Goal, Status};
use reeve_domain::tenant::configure::Start;
use reeve_domain::tenant::profile::arrival;
use reeve_domain::{Command, OperationId, Refusal};

use crate::backup::fixture::{assert_refused, cluster, tenant};
use crate::fixture::TestCluster;

fn command(operation: OperationId, changes: &str) -> Command {
    let changes = changes.split(' ').filter_map(|change| change.split_once('='));
    Command::Usage(UsageCommand::Configure(Start {
        tenant: tenant(1),
        operation,
        etag: String::new(),
        changes: changes.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
    }))
}

/// Starts a change of tenant 1's settings, such as `timezone=UTC jit=`.
pub fn configure(world: &mut TestCluster, changes: &str) -> Result<OperationId, Refusal> {
    let operation = world.next_operation();
    world.propose(command(operation.clone(), changes)).outcome.map(|_| operation)
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    vec![("Usage.Configure", command(OperationId::from_random(1), "timezone=UTC"))]
}

fn own(world: &TestCluster) -> String {
    let settings = world.state.database_settings.get(&tenant(1)).into_iter().flatten();
    settings.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_change_is_stored_only_after_the_agent_has_applied_it() {
    let mut world = cluster();
    let operation = configure(&mut world, "timezone=Asia/Tokyo jit=off").unwrap();
    assert_eq!(own(&world), "");
    assert_refused(configure(&mut world, "jit=on"), "wait for it");
    assert_eq!(world.finish(&operation), Status::Done);
    assert_eq!(own(&world), "jit=off timezone=Asia/Tokyo");

    let rejected = configure(&mut world, "timezone=Mars jit=").unwrap();
    world.fail_at(&rejected, Goal::ChangeSettings, "DATABASE_SETTING");
    let cancelled = configure(&mut world, "timezone=UTC").unwrap();
    world.cancel(&cancelled).outcome.unwrap();
    let (step, direction) = world.op(&cancelled).open_step().unwrap();
    assert_eq!((step.goal, direction), (Goal::ChangeSettings, Direction::Undo));
    assert_eq!(world.finish(&cancelled), Status::Undone);
    assert_eq!(own(&world), "jit=off timezone=Asia/Tokyo");

    for (changes, left) in [("timezone= work_mem=", "jit=off"), ("jit=", "")] {
        let operation = configure(&mut world, changes).unwrap();
        assert_eq!(world.finish(&operation), Status::Done);
        assert_eq!(own(&world), left);
    }
    assert!(world.state.database_settings.is_empty());
}

#[test]
fn a_change_is_refused_if_an_agent_cannot_apply_it() {
    assert_refused(configure(&mut TestCluster::hospital(), "jit=off"), "upgrade agent vn-1");
}

#[test]
fn a_load_is_told_which_settings_were_removed() {
    let mut world = cluster();
    world.back_up(1);
    let operation = configure(&mut world, "jit=").unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
    let restoring = world.start_restore(1, Point::Latest).unwrap();
    let changed = arrival::settings_changed(&world.state, world.op(&restoring));
    assert_eq!(Vec::from_iter(changed.keys()), ["jit"]);
}
