//! Tests how `tenant set` changes a tenant's allowed regions, class, connection limit and quota.

use reeve_domain::backup;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::machine::operation::Status;
use reeve_domain::relocation::online::Options as MoveOptions;
use reeve_domain::relocation::{Command as Relocation, move_tenant};
use reeve_domain::tenant::Class;
use reeve_domain::tenant::limits::{Set, SetQuota, consequence, quota_of};
use reeve_domain::{OperationId, Refusal, group};

use super::{GIB, quota, set, unchanged, upgrade_agents};
use crate::backup::fixture::{add_store, assert_refused, cluster, folder_store, tenant};
use crate::backup::wal_archive::{archiving, report, send};
use crate::fixture::{TestCluster, name};

fn allow(world: &mut TestCluster, regions: &str) -> Result<(), Refusal> {
    let command = Set { regions: Some(regions.split_whitespace().map(name).collect()), ..unchanged(1) };
    set(world, command)
}

fn start_move(world: &mut TestCluster, to: &str) -> Result<OperationId, Refusal> {
    world.start(|operation| {
        Relocation::Move(move_tenant::Start {
            options: Some(MoveOptions { offline: true, allow_no_pitr: true, ..MoveOptions::default() }),
            measured_bytes: None,
            tenant: tenant(1),
            operation,
            to: Some(name(to)),
            turn: Default::default(),
            accept_differences: Accept::Nothing,
        })
    })
}

#[test]
fn allowed_regions_must_include_the_target_of_a_move_and_every_region_with_the_tenants_data() {
    let mut world = archiving();
    let archived = report(&world, "vn-1", &[(1, 2)]);
    send(&mut world, archived);
    assert_refused(start_move(&mut world, "eu"), "does not allow region eu");
    assert_refused(allow(&mut world, "vn mars"), "mars");
    assert_refused(allow(&mut world, ""), "is required");
    assert_refused(allow(&mut world, "eu"), "its database on vn-1 (vn)");

    allow(&mut world, "vn eu").unwrap();
    let moving = start_move(&mut world, "eu").unwrap();
    assert_refused(allow(&mut world, "vn"), "wait for it");
    assert_eq!(world.finish(&moving), Status::Done);
    assert_refused(allow(&mut world, "vn"), "its database on eu-1 (eu)");
    for copy in [
        "the kept database t_",
        "1 backup in store wal (vn)",
        "the WAL archive of group vn-1 in store wal (vn)",
    ] {
        assert_refused(allow(&mut world, "eu"), copy);
    }
    allow(&mut world, "eu vn").unwrap();
    assert_eq!(world.state.tenants[&tenant(1)].regions, [name("eu"), name("vn")]);
}

#[test]
fn a_region_must_stay_allowed_while_it_holds_the_tenants_backups_or_copies_of_them() {
    let mut world = cluster();
    world.backup(add_store("eu", "eu")).unwrap();
    allow(&mut world, "vn eu").unwrap();
    world.back_up(1);
    world.back_up(1);
    allow(&mut world, "vn").unwrap();

    let mut second = folder_store("second", "vn");
    (second.copy_of, second.pitr_days) = (Some(name("vn")), None);
    world.backup(backup::Command::AddStore(second)).unwrap();
    assert_refused(allow(&mut world, "eu"), "2 backups in store second (vn), 2 backups in store vn (vn)");
}

#[test]
fn a_tenant_can_become_dedicated_only_if_it_is_alone_on_its_group() {
    let mut world = cluster();
    let class = |number, class| Set { class: Some(class), ..unchanged(number) };
    assert_refused(set(&mut world, class(1, Class::Dedicated)), "shares group vn-1 with bach-mai");
    allow(&mut world, "vn eu").unwrap();
    let moving = start_move(&mut world, "eu").unwrap();
    assert_refused(set(&mut world, class(1, Class::Dedicated)), "wait for it");
    assert_refused(set(&mut world, class(3, Class::Dedicated)), "with cho-ray");
    world.finish(&moving);

    set(&mut world, class(2, Class::Dedicated)).unwrap();
    assert!(world.state.has_dedicated(&name("vn-1")));
    set(&mut world, class(2, Class::Shared)).unwrap();
    assert!(!world.state.has_dedicated(&name("vn-1")));
}

#[test]
fn nothing_is_updated_if_one_limit_is_refused() {
    let mut world = cluster();
    let connections = |limit| {
        let mut order = unchanged(1);
        (order.connections, order.update.display_name) = (Some(limit), Some("Chợ Rẫy".to_owned()));
        order
    };
    let before = world.state.content_hash();
    assert_refused(set(&mut world, connections(80)), "upgrade agent vn-1");
    assert_refused(set(&mut world, quota(GIB, false, None)), "upgrade agent vn-1");
    assert_eq!(world.state.content_hash(), before);

    upgrade_agents(&mut world);
    assert_refused(set(&mut world, connections(0)), "1 to 1000");
    set(&mut world, connections(80)).unwrap();
    let changed = &world.state.tenants[&tenant(1)];
    assert_eq!((changed.connections_max, changed.display_name.as_str()), (80, "Chợ Rẫy"));
    assert!(world.state.tenant_limits.contains_key(&tenant(1)));
}

#[test]
fn a_quota_below_the_database_size_is_refused_unless_it_loosens_the_current_quota() {
    let mut world = cluster();
    upgrade_agents(&mut world);
    assert_refused(set(&mut world, quota(20, false, None)), "at least 8.0 MiB");
    let size = Some(5 * GIB);
    for (order, is_accepted) in [
        (quota(GIB, false, size), false),
        (quota(GIB, false, None), true),
        (quota(2 * GIB, false, size), true),
        (quota(3 * GIB, true, size), false),
        (quota(6 * GIB, true, size), true),
        (quota(4 * GIB, true, size), false),
    ] {
        assert_eq!(consequence(&world.state, &tenant(1), order.quota.unwrap()).is_none(), is_accepted);
        match is_accepted {
            true => set(&mut world, order).unwrap(),
            false => assert_refused(set(&mut world, order), "on group vn-1 has 5.0 GiB already"),
        }
    }
    assert_eq!(quota_of(&world.state, &tenant(1)).unwrap().to_string(), "6.0 GiB (block)");

    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    let fits = |world: &TestCluster| {
        group::check_fits(&world.state, &world.state.tenants[&tenant(1)], &name("vn-2"))
    };
    assert!(fits(&world).unwrap_err().contains("upgrade agent vn-2"));
    let mut removal = unchanged(1);
    removal.quota = Some(SetQuota { quota: None, size_bytes: size });
    set(&mut world, removal).unwrap();
    assert_eq!(fits(&world), Ok(()));
}
