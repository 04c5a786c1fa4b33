//! A channel's rollouts and reports leave copies out.

use reeve_domain::backup::Command as Backup;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, Point};
use reeve_domain::cluster::version::{RELEASE_0_4, RELEASE_0_5};
use reeve_domain::ids::RolloutId;
use reeve_domain::machine::operation::Status;
use reeve_domain::schema::migration::rollout::{Canary, Start};
use reeve_domain::schema::migration::versions::for_new_tenants;
use reeve_domain::values::Slug;

use super::fixture::*;
use crate::backup::fixture::{self as backups, LOADED_VERSION};
use crate::backup::mask::go_live;
use crate::fixture::schema::push_of;
use crate::fixture::{TestCluster, name};

const COPY: u64 = 7;

/// The cluster of six tenants, and a copy of the first that was made at this cluster version.
fn with_copy(version: u32) -> TestCluster {
    let mut world = cluster();
    for agent in AGENTS {
        backups::announce(&mut world, agent);
    }
    world.backup(backups::add_store("vn", "vn")).unwrap();
    world.back_up(1);
    let clone = CloneTenant {
        original: tenant(1),
        point: Point::Latest,
        slug: Slug::parse("copy").unwrap(),
        identity: backups::identity(COPY),
        accept_differences: Accept::Nothing,
    };
    let operation = clone.identity.operation.clone();
    let newest = std::mem::replace(&mut world.state.cluster.version, version);
    world.backup(Backup::Clone(Box::new(clone))).unwrap();
    world.state.cluster.version = newest;
    assert_eq!(world.finish(&operation), Status::Done);
    world
}

/// Runs a rollout, and returns the copy's version afterwards.
fn roll_out(world: &mut TestCluster, command: Start) -> u32 {
    start(world, command).outcome.unwrap();
    run_to_end(world);
    world.state.tenants[&tenant(COPY)].schema.applied
}

#[test]
fn a_rollout_leaves_a_copy_out_until_it_goes_live() {
    let mut world = with_copy(RELEASE_0_5);
    assert_eq!(roll_out(&mut world, one_wave()), LOADED_VERSION);
    assert_eq!(versions(&world)[..6], [7; 6]);
    world.backup(go_live(COPY, "copy")).unwrap();
    assert_eq!(roll_out(&mut world, Start { id: RolloutId::from_random(2), ..one_wave() }), 7);
}

#[test]
fn a_copy_does_not_withhold_a_version_from_new_tenants() {
    let (mut world, eight) = (with_copy(RELEASE_0_5), "a b c d e f g h");
    world.push(eight, push_of(eight)).unwrap();
    for number in 1..=6 {
        assert_eq!(for_new_tenants(&world.state, &name("ehr")), 7);
        migrate_alone(&mut world, number, 8);
    }
    assert_eq!(for_new_tenants(&world.state, &name("ehr")), 8);
}

#[test]
fn a_rollout_migrates_a_copy_that_is_named_as_its_canary() {
    let canary = Canary::Tenants([tenant(COPY)].into());
    assert_eq!(roll_out(&mut with_copy(RELEASE_0_5), Start { canary, ..one_wave() }), 7);
}

#[test]
fn a_copy_from_an_earlier_release_stays_in_rollouts() {
    assert_eq!(roll_out(&mut with_copy(RELEASE_0_4), one_wave()), 7);
}
