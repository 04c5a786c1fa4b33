//! The part of the full log in which a rollout is started and aborted.

use reeve_domain::Command;
use reeve_domain::machine::operation::Outcome;
use reeve_domain::schema::migration::MigrationCommand;
use reeve_domain::schema::migration::rollout::Action;

use crate::backup::fixture::announce;
use crate::fixture::schema::{push_of, upload};
use crate::fixture::{TestCluster, name};
use crate::schema::migrations::exec;
use crate::schema::migrations::fixture::{VERSIONS, manage, one_wave, start};

pub fn rollout(world: &mut TestCluster) {
    manage(world, Action::Pause);
    world.push(VERSIONS, push_of(VERSIONS)).unwrap();
    for agent in ["vn-2", "eu-1"] {
        announce(world, agent);
    }
    start(world, one_wave()).outcome.unwrap();
    for action in [Action::Abort, Action::Pause] {
        manage(world, action);
    }
}

/// Adds a channel that is migrated by `rollout exec`. Rolls out the channel's first version, and then builds the
/// template database for its second version.
pub fn code(world: &mut TestCluster) {
    world.propose(upload("r1"));
    let mut first = exec::order(2, "r1");
    first.start.channel = name("code");
    let first = MigrationCommand::ExecRollout(Box::new(first));
    world.propose(Command::Migration(first)).outcome.unwrap();
    if let MigrationCommand::BuildTemplate(mut next) = exec::build(world, 850, "r2") {
        next.create.channel = name("code");
        world.propose(Command::Migration(MigrationCommand::BuildTemplate(next)));
    }
    while world.report(&world.operation(850), Outcome::Done).is_some_and(|applied| applied.outcome.is_ok()) {}
}
