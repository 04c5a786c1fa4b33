//! What the registry knows of a tenant passes to its copies, and survives an undelete, a reclaim and a restore of the
//! registry from agents' records.

use reeve_domain::backup::deleted::{self, Undelete};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::reclaim::Reclaim;
use reeve_domain::backup::restore::{Point, older_schema, placement};
use reeve_domain::backup::{self, policy};
use reeve_domain::cluster::agent_record::{self, Statement};
use reeve_domain::cluster::version::RELEASE_0_4;
use reeve_domain::group::encryption::{self, Subject};
use reeve_domain::group::external::{ExternalGroup, ExternalServer};
use reeve_domain::group::{ReportMember, usage};
use reeve_domain::machine::operation::{Outcome, Report, Status, StepResult};
use reeve_domain::tenant::limits::{Quota, Set, SetQuota, quota_of};
use reeve_domain::tenant::profile::registered::Registered;
use reeve_domain::tenant::{self, database_settings};
use reeve_domain::{Command, OperationId, State, Tenant};

use super::configure::configure;
use crate::backup::fixture::{LOADED_VERSION, announce, cluster, identity, tenant};
use crate::backup::mask::{announce_capability, go_live, make_copy};
use crate::cluster::registry_restore::agent_records::merged;
use crate::fixture::{TestCluster, name};
use crate::group::usage::{set, unchanged};

const QUOTA: Quota = Quota { bytes: 1 << 30, blocks_growth: true };

/// Makes an agent report that it supports limits, settings and locales.
fn upgrade(world: &mut TestCluster, agent: &str) {
    let agent = name(agent);
    let mut facts = world.state.groups[&agent].members[0].facts.clone();
    facts.steps.extend([usage::CAPABILITY, database_settings::CAPABILITY].map(str::to_owned));
    facts.icu_locales = true;
    world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
}

/// Tenant 1 has a backup, a locale, a time zone, limits, a backup policy and a pin.
fn customised() -> TestCluster {
    let mut world = cluster();
    upgrade(&mut world, "vn-1");
    announce_capability(&mut world, "vn-1");
    world.back_up(1);
    world.state.locales.insert(tenant(1), "vi-VN".to_owned());
    let operation = configure(&mut world, "timezone=Asia/Tokyo").unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
    let quota = Some(SetQuota { quota: Some(QUOTA), size_bytes: None });
    set(&mut world, Set { connections: Some(80), quota, ..unchanged(1) }).unwrap();
    world
        .set_policy(policy::Update { tenant: Some(tenant(1)), yearly: Some(7), ..Default::default() })
        .unwrap();
    edit(&mut world, |row| row.schema.target = LOADED_VERSION);
    world
}

fn edit(world: &mut TestCluster, change: impl FnOnce(&mut Tenant)) {
    let mut row = world.state.tenant(&tenant(1)).unwrap().clone();
    change(&mut row);
    world.state.tenants.insert(tenant(1), row.into());
}

fn delete(world: &mut TestCluster) {
    let deletion = world.start_delete(1, false).unwrap();
    assert_eq!(world.finish(&deletion), Status::Done);
}

fn undelete() -> backup::Command {
    let order = Undelete { tenant: tenant(1), identity: identity(7), accept_differences: Accept::Nothing };
    backup::Command::Undelete(Box::new(order))
}

fn run(world: &mut TestCluster, command: backup::Command) {
    world.backup(command).unwrap();
    assert_eq!(world.finish(&world.operation(7)), Status::Done);
}

/// The report of an open step that has found a connection limit of 200.
pub fn with_connections(world: &TestCluster, operation: &OperationId) -> Report {
    let mut report = world.step_report(operation, Outcome::Done).unwrap();
    let Some(StepResult::DatabaseLoaded(loaded)) = &mut report.result else {
        panic!("{report:?}");
    };
    loaded.connections = Some(200);
    report
}

fn record(state: &State, number: u64) -> Statement {
    let body = agent_record::of_tenant(state, &name("vn-1"), &tenant(number)).unwrap();
    agent_record::state_to(state, &name("vn-1"), state.clock, body)
}

#[test]
fn a_copy_gets_the_limits_and_settings_but_not_the_backup_policy_or_the_pin() {
    let mut world = customised();
    run(&mut world, make_copy(1, 7, Point::Latest));
    let copy = Registered::of(&world.state, &tenant(7));
    let expected = Registered {
        backup_policy: None,
        is_copy: true,
        skips_rollouts: true,
        copy_of: copy.copy_of.clone(),
        ..Registered::of(&world.state, &tenant(1))
    };
    assert_eq!(copy, expected);
    assert_eq!(quota_of(&world.state, &tenant(7)), Some(QUOTA));
    let row = &world.state.tenants[&tenant(7)];
    assert_eq!((row.connections_max, row.schema.target), (80, 0));
}

#[test]
fn an_undeleted_tenant_gets_everything_back() {
    let mut world = customised();
    let before = Registered::of(&world.state, &tenant(1));
    delete(&mut world);
    world.report_folders("vn-1", &[("ehr", 7)]);
    assert!(older_schema::consequences(&world.state, &undelete()).is_empty(), "it was pinned at its version");
    run(&mut world, undelete());
    assert_eq!(Registered::of(&world.state, &tenant(7)), before);
    let row = &world.state.tenants[&tenant(7)];
    assert_eq!((row.connections_max, row.schema.target), (80, LOADED_VERSION));
}

#[test]
fn nothing_new_is_stored_while_a_node_may_run_release_0_4() {
    let mut world = customised();
    world.state.cluster.version = RELEASE_0_4;
    let body = record(&world.state, 1).body;
    assert_eq!(body.clone().without_registered(), body);
    run(&mut world, make_copy(1, 7, Point::Latest));
    assert_eq!(quota_of(&world.state, &tenant(7)), None);
    delete(&mut world);
    let profile = &deleted::get(&world.state, &tenant(1)).unwrap().profile;
    assert_eq!((profile.limits, profile.pinned), (None, None));
}

#[test]
fn a_quota_only_warns_on_a_group_that_cannot_block_and_that_is_a_consequence() {
    let mut world = customised();
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    announce(&mut world, "vn-2");
    upgrade(&mut world, "vn-2");
    world.state.external_groups.insert(name("vn-2"), ExternalGroup::default());
    let facts = &mut world.state.groups.get_mut(&name("vn-2")).unwrap().members[0].facts;
    facts.external = Some(ExternalServer { account: "reeve".to_owned(), ..ExternalServer::default() });
    delete(&mut world);
    assert!(placement::consequences(&world.state, &undelete()).is_empty());

    world.propose(Command::CordonGroup { group: name("vn-1"), cordoned: true }).outcome.unwrap();
    let found = placement::consequences(&world.state, &undelete());
    assert!(found[0].description.contains("its quota would only warn"), "{found:?}");
    world.backup(undelete()).unwrap();
    assert_eq!(quota_of(&world.state, &tenant(7)), Some(Quota { blocks_growth: false, ..QUOTA }));
}

#[test]
fn a_known_tenant_that_is_reclaimed_keeps_what_the_registry_knew() {
    let mut world = customised();
    let before = Registered::of(&world.state, &tenant(1));
    // A restore of the registry has abandoned the tenant's operation.
    edit(&mut world, |row| row.status = tenant::Status::Provisioning);
    world.report_folders("vn-1", &[("ehr", 6)]);
    let mut create = world.order(1, "cho-ray", "vn", None);
    create.operation = world.next_operation();
    let operation = create.operation.clone();
    let order = Reclaim { create, group: name("vn-1"), accept_differences: Accept::Nothing };
    world.backup(backup::Command::Reclaim(Box::new(order))).unwrap();
    assert_eq!(Registered::of(&world.state, &tenant(1)), before);
    assert_eq!(world.state.tenants[&tenant(1)].connections_max, 80);

    let report = with_connections(&world, &operation);
    world.propose_report(report).outcome.unwrap();
    assert_eq!(world.state.tenants[&tenant(1)].connections_max, 200, "the database is the truth");
}

#[test]
fn agents_records_restore_what_changed_after_the_snapshot() {
    let early = cluster().state;
    let mut world = customised();
    run(&mut world, make_copy(1, 7, Point::Latest));
    let records = |state: &State| [1, 2, 7].map(|number| record(state, number)).to_vec();
    let assert_restored = |snapshot: &State, state: &State| {
        let (restored, _) = merged(snapshot, records(state));
        for id in [1, 7].map(tenant) {
            assert_eq!(Registered::of(&restored, &id), Registered::of(state, &id));
        }
        assert!(restored.masks.copies[&tenant(7)].expires.is_none());
    };
    assert_restored(&early, &world.state);

    let reset = policy::Update { tenant: Some(tenant(1)), reset: true, ..Default::default() };
    let require = encryption::EncryptionCommand::Require {
        subject: Subject::Tenant(tenant(1)),
        required: true,
        force: true,
    };
    for command in [
        Command::Backup(backup::Command::UpdatePolicy(reset)),
        Command::Backup(go_live(7, "copy")),
        Command::Encryption(require),
    ] {
        let snapshot = world.state.clone();
        world.propose(command).outcome.unwrap();
        assert_restored(&snapshot, &world.state);
    }
}

#[test]
fn records_of_one_revision_from_agents_of_two_releases_do_not_conflict() {
    let (snapshot, world) = (cluster().state, customised());
    let full = record(&world.state, 1);
    let older =
        Statement { agent: name("a-standby"), body: full.body.clone().without_registered(), ..full.clone() };
    let (restored, _) = merged(&snapshot, vec![older, full]);
    assert!(restored.tenants[&tenant(1)].dispute.is_none());
    assert_eq!(quota_of(&restored, &tenant(1)), Some(QUOTA));
}
