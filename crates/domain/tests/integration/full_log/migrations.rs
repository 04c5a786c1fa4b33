//! The part of that log in which a rollout is started and aborted.

use reeve_domain::migration::rollout::Action;

use crate::backups::fixture::announce;
use crate::fixture::TestCluster;
use crate::fixture::schema::push_of;
use crate::migrations::fixture::{VERSIONS, manage, one_wave, start};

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
