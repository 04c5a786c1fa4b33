//! The cluster version rises once every node supports the new version, and never falls. A command that needs a later
//! cluster version is refused.

use std::collections::BTreeMap;

use reeve_domain::access::principal::{JoinKind, NodeAddresses, RedeemToken};
use reeve_domain::access::role::Role;
use reeve_domain::cluster::version::plan::{Reason, VersionDecision, plan};
use reeve_domain::cluster::version::{self, RaiseVersion};
use reeve_domain::ids::TokenId;
use reeve_domain::tenant::Update;
use reeve_domain::{Actor, Applied, Command, NodeId, Refusal, Versions, apply};

use crate::fixture::config::configure;
use crate::fixture::{ADMIN, TestCluster};

fn known(of: &[(u64, u32, u32)]) -> BTreeMap<NodeId, Versions> {
    of.iter().map(|(id, min, max)| (NodeId(*id), Versions { min: *min, max: *max })).collect()
}

/// A cluster of three nodes at the oldest cluster version.
fn three() -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.state.cluster.version = version::OLDEST;
    for (id, port) in [("00000000000b", 2), ("00000000000c", 3)] {
        let joined = join(&mut world, id, port, Versions::KNOWN);
        assert!(joined.outcome.is_ok(), "{joined:?}");
    }
    world
}

fn join(world: &mut TestCluster, token: &str, port: u8, known: Versions) -> Applied {
    world.mint(token, Role::Node, "node", None);
    let node =
        NodeAddresses { api: format!("127.0.0.1:740{port}"), peer: format!("127.0.0.1:741{port}"), known };
    let command = RedeemToken {
        id: TokenId::parse(token).unwrap(),
        secret_hash: [9; 32],
        csr_hash: [port; 32],
        node: Some(node),
        expect: JoinKind::Node,
        external: false,
        take_over: None,
    };
    world.propose_as(Actor::Joiner, Command::RedeemToken(command))
}

fn raise(world: &mut TestCluster, to: u32, of: &[(u64, u32, u32)]) -> Applied {
    let command = RaiseVersion { to, known: known(of) };
    world.propose_as(Actor::Controller, Command::RaiseVersion(command))
}

/// A running node has the tenants' hashes cached, but a node that has just restarted does not. Both nodes must still
/// write the same audit records.
#[test]
fn a_restart_does_not_change_audit_records_either_before_or_after_a_version_raise() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.state.cluster.version = version::OLDEST;
    world.create(1, "cho-ray", "vn", None);
    let rename = |world: &mut TestCluster, to: &str| {
        let command = Update {
            tenant: world.state.find_tenant("cho-ray").unwrap().id.clone(),
            etag: String::new(),
            display_name: Some(to.to_owned()),
            labels: None,
            settings: None,
            claims: None,
        };
        let entry = world.entry(Actor::Principal(ADMIN.into()), None, Command::UpdateTenant(command));
        let stored = rmp_serde::to_vec_named(&world.state).unwrap();
        let restarted = apply(&mut rmp_serde::from_slice(&stored).unwrap(), &entry);
        assert!(restarted.record.is_some(), "{restarted:?}");
        assert_eq!(world.run(entry), restarted, "{to}");
    };
    rename(&mut world, "before");
    let raised = raise(&mut world, 9, &[(1, 8, 9)]);
    assert!(raised.outcome.is_ok(), "{raised:?}");
    rename(&mut world, "right after");
    rename(&mut world, "later");
}

#[test]
fn the_version_waits_for_every_node_and_rises_to_the_highest_common_version() {
    let state = three().state;
    let wait = |reason| VersionDecision::Wait(reason);
    assert_eq!(plan(&state, &known(&[(1, 8, 8), (2, 8, 8), (3, 8, 8)])), VersionDecision::Current);
    assert_eq!(plan(&state, &known(&[])), VersionDecision::Current, "no node reports a newer version");
    assert_eq!(plan(&state, &known(&[(1, 8, 9), (2, 8, 9)])), wait(Reason::Silent(vec![NodeId(3)])));
    assert_eq!(
        plan(&state, &known(&[(1, 8, 9), (2, 8, 8), (3, 8, 9)])),
        wait(Reason::Behind(vec![NodeId(2)]))
    );
    assert_eq!(
        plan(&state, &known(&[(1, 8, 9), (2, 0, 0), (3, 8, 9)])),
        wait(Reason::Behind(vec![NodeId(2)])),
        "a node that reports no versions counts as behind"
    );
    assert_eq!(
        plan(&state, &known(&[(1, 8, 9), (2, 10, 11), (3, 8, 9)])),
        wait(Reason::NoCommonVersion { needed: 10, known: 9 })
    );
    let versions = known(&[(1, 8, 9), (2, 8, 11), (3, 8, 10)]);
    assert_eq!(
        plan(&state, &versions),
        VersionDecision::Raise(RaiseVersion { to: 9, known: versions.clone() })
    );
    let off_the_roll = known(&[(1, 8, 9), (2, 8, 9), (3, 8, 9), (9, 8, 8)]);
    assert!(
        matches!(plan(&state, &off_the_roll), VersionDecision::Raise(order) if !order.known.contains_key(&NodeId(9)))
    );
}

#[test]
fn a_raise_is_recorded_once_and_never_reverted() {
    let mut world = three();
    let done = raise(&mut world, 9, &[(1, 8, 9), (2, 8, 9), (3, 8, 9)]);
    assert_eq!((done.outcome.is_ok(), world.state.cluster.version), (true, 9));
    let shown = reeve_domain::audit::decode(&done.record.unwrap().canonical).unwrap();
    assert_eq!(
        (shown.actor.as_str(), shown.action.as_str(), shown.reason.as_str()),
        ("pilot", "cluster.raise_version", "to 9")
    );
    for to in [9, 8] {
        let again = raise(&mut world, to, &[(1, 8, 9), (2, 8, 9), (3, 8, 9)]);
        assert!(
            again.outcome.is_ok() && again.record.is_none(),
            "a raise to the same or a lower version must do nothing"
        );
    }
    assert_eq!(world.state.cluster.version, 9);
}

#[test]
fn a_raise_is_refused_if_a_node_joined_after_the_raise_was_planned() {
    let mut world = three();
    join(&mut world, "00000000000d", 4, Versions::KNOWN);
    let refused = raise(&mut world, 9, &[(1, 8, 9), (2, 8, 9), (3, 8, 9)]);
    let why = refused.outcome.unwrap_err().to_string();
    assert!(why.contains("node 4"), "{why}");
    assert_eq!(world.state.cluster.version, 8);
}

#[test]
fn a_node_joins_only_if_its_binary_supports_the_cluster_version() {
    let mut world = three();
    raise(&mut world, 9, &[(1, 8, 9), (2, 8, 9), (3, 8, 9)]);
    let versions = [(0, 0), (1, 8), (10, 11)];
    for (n, (min, max)) in versions.into_iter().enumerate() {
        let refused = join(&mut world, &format!("00000000001{n}"), 5, Versions { min, max });
        let known = Versions { min, max };
        assert_eq!(refused.outcome, Err(Refusal::ProgramVersionUnfit { known, is: 9 }));
    }
    assert_eq!(world.state.nodes.len(), 3);
    assert!(join(&mut world, "00000000001f", 5, Versions { min: 8, max: 9 }).outcome.is_ok());
}

#[test]
fn a_command_of_a_later_version_changes_nothing() {
    let mut world = three();
    let command = configure("vn-1", "work_mem=8MB");
    let before = world.state.clone();
    let refused = world.propose(command.clone());
    let why = refused.outcome.unwrap_err().to_string();
    assert!(
        why.contains("UpdateGroupConfig needs cluster version 9") && why.contains("upgrade all nodes"),
        "{why}"
    );
    assert_eq!(world.state, before);
    raise(&mut world, 9, &[(1, 8, 9), (2, 8, 9), (3, 8, 9)]);
    assert!(world.propose(command).outcome.is_ok());
}

#[test]
fn below_the_supported_version_only_a_raise_or_the_removal_of_a_node_is_proposed() {
    let mut state = three().state;
    let raise = Command::RaiseVersion(RaiseVersion { to: version::SUPPORTED, known: known(&[]) });
    let (remove, other) = (Command::RemoveNode { node: NodeId(3) }, configure("vn-1", "work_mem=8MB"));
    for is in version::OLDEST..=Versions::KNOWN.max {
        state.cluster.version = is;
        let allowed =
            [&raise, &remove, &other].map(|command| version::check_supported(&state, command).is_ok());
        assert_eq!(allowed, [true, true, is >= version::SUPPORTED], "version {is}");
    }
}

#[test]
fn the_supported_versions_match_the_entry_format() {
    let known = Versions::KNOWN;
    assert!(known.holds(8) && !known.holds(7));
    assert!(version::reads_entry(known, version::entry_format(known.max)));
    assert!(!version::reads_entry(known, u16::MAX));
    assert_eq!(version::entry_format(known.max), reeve_domain::machine::entry::FORMAT);
}
