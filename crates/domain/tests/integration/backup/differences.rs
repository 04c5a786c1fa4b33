//! Accepting differences between a loaded database and its source.

use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{Point, Replace, differences};
use reeve_domain::cluster::version;
use reeve_domain::group::ReportMember;
use reeve_domain::machine::operation::{Outcome, Status, StepResult, Task};
use reeve_domain::{Command, OperationId, backup};

use super::fixture::*;
use crate::fixture::{TestCluster, name};

pub fn announce_capability(world: &mut TestCluster, agent: &str) {
    announce(world, agent, differences::CAPABILITY);
}

fn announce(world: &mut TestCluster, agent: &str, capability: &str) {
    let agent = name(agent);
    let members = &world.state.group_of_agent(&agent).unwrap().members;
    let mut facts = members.iter().find(|m| m.name == agent).unwrap().facts.clone();
    facts.steps.insert(capability.to_owned());
    world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
}

pub fn restore_accepting(number: u64, slug: &str, operation: OperationId) -> backup::Command {
    backup::Command::Restore(Replace {
        tenant: tenant(number),
        operation,
        drop_slots: false,
        point: Point::Latest,
        confirm: slug.into(),
        turn: Default::default(),
        accept_differences: Accept::Everything,
        refuses_older_schema: false,
        refuses_reused_ids: false,
    })
}

/// Returns the report of a load step that found and accepted one difference from the source database.
pub fn loaded_with_difference(world: &TestCluster, operation: &OperationId) -> Command {
    let mut report = world.step_report(operation, Outcome::Done).unwrap();
    let Some(StepResult::DatabaseLoaded(loaded)) = &mut report.result else {
        panic!("{report:?}");
    };
    loaded.differences = vec!["index public.by_name is missing".to_owned()];
    Command::ReportStep(report)
}

/// Returns the report of a load step whose database has a gap: one schema version is missing, but the next version is
/// applied.
pub fn loaded_with_gap(world: &TestCluster, operation: &OperationId) -> Command {
    let mut report = world.step_report(operation, Outcome::Done).unwrap();
    let Some(StepResult::DatabaseLoaded(loaded)) = &mut report.result else {
        panic!("{report:?}");
    };
    loaded.later_versions = vec![LOADED_VERSION + 2];
    Command::ReportStep(report)
}

#[test]
fn a_restore_records_the_schema_versions_that_were_applied_after_a_gap() {
    let mut world = cluster();
    world.back_up(1);
    for expected in [vec![LOADED_VERSION + 2], vec![]] {
        let operation = world.start_restore(1, Point::Latest).unwrap();
        if !expected.is_empty() {
            let report = loaded_with_gap(&world, &operation);
            world.propose(report).outcome.unwrap();
        }
        world.finish(&operation);
        assert_eq!(world.state.migrations.later(&tenant(1)), expected);
    }
}

#[test]
fn accepting_differences_needs_an_agent_that_supports_it() {
    let mut world = cluster();
    world.back_up(1);
    let accepting = |operation| restore_accepting(1, "cho-ray", operation);
    assert_refused(world.start(accepting), "upgrade agent vn-1");

    announce_capability(&mut world, "vn-1");
    let operation = world.start(accepting).unwrap();
    let report = loaded_with_difference(&world, &operation);
    world.propose(report).outcome.unwrap();
    let Some(Task::Restore(restore)) = world.op(&operation).task.as_deref() else {
        panic!("not a restore");
    };
    assert_eq!(restore.accept_differences, Accept::Everything);
    assert_eq!(restore.loaded.as_ref().unwrap().differences.len(), 1);
    assert_eq!(world.finish(&operation), Status::Done);
}

#[test]
fn accepting_only_differences_in_definitions_needs_an_agent_that_supports_it() {
    let mut world = cluster();
    world.state.cluster.version = version::RELEASE_0_4;
    world.back_up(1);
    let accepting = |operation: OperationId| {
        backup::Command::Restore(Replace {
            tenant: tenant(1),
            operation,
            drop_slots: false,
            point: Point::Latest,
            confirm: "cho-ray".into(),
            turn: Default::default(),
            accept_differences: Accept::Definitions,
            refuses_older_schema: false,
            refuses_reused_ids: false,
        })
    };
    announce_capability(&mut world, "vn-1");
    assert_refused(world.start(accepting), "upgrade agent vn-1");

    announce(&mut world, "vn-1", differences::DEFINITIONS_CAPABILITY);
    let operation = world.start(accepting).unwrap();
    let Some(Task::Restore(restore)) = world.op(&operation).task.as_deref() else {
        panic!("not a restore");
    };
    assert_eq!(restore.accept_differences, Accept::Definitions);
}
