//! The part of the full log in which the cluster is bootstrapped and its members join.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::access::principal::{JoinKind, MintToken, NodeAddresses, RedeemToken};
use reeve_domain::access::role::Role;
use reeve_domain::cluster::bootstrap::BootstrapCluster;
use reeve_domain::cluster::version::RaiseVersion;
use reeve_domain::group::{Endpoint, Facts, Region, ReportMember};
use reeve_domain::ids::TokenId;
use reeve_domain::{Actor, Command, NodeId, Versions};

use super::tenant;
use crate::fixture::{ADMIN, TestCluster, name};

/// Bootstraps a cluster one version below the newest, and then raises its version.
pub fn founded() -> TestCluster {
    let mut other = TestCluster::default();
    other.found(&["vn", "eu"]);
    let Command::Bootstrap(found) = other.log.remove(0).command else {
        panic!("the first entry is not the bootstrap")
    };
    let (newest, mut world) = (Versions::KNOWN.max, TestCluster { now: 1_000, ..TestCluster::default() });
    let found = BootstrapCluster { version: newest - 1, ..found };
    world.propose_as(Actor::FirstNode, Command::Bootstrap(found));
    for to in [newest, newest + 1] {
        let known = BTreeMap::from([(NodeId(1), Versions { min: 1, max: newest })]);
        world.propose_as(Actor::Controller, Command::RaiseVersion(RaiseVersion { to, known }));
    }
    world
}

/// Adds join attempts to the log. Some are accepted and some are refused.
pub fn joins(world: &mut TestCluster) {
    for region in ["vn", "eu"] {
        let agent = format!("{region}-1");
        world.enrol(&agent, region);
        world.up(&agent, true);
    }
    for region in ["eu", "us"] {
        world.propose(Command::CreateRegion(Region { name: name(region), display_name: String::new() }));
    }
    // Both removals are refused: node 1 is the only node, and node 9 does not exist.
    for node in [1, 9] {
        world.propose(Command::RemoveNode { node: NodeId(node) });
    }
    let node = |world: &mut TestCluster, token: &str, node: Option<NodeAddresses>| {
        world.mint(token, Role::Node, "node", None);
        let command = RedeemToken {
            id: TokenId::parse(token).unwrap(),
            secret_hash: [9; 32],
            csr_hash: [1; 32],
            node,
            expect: JoinKind::Node,
            external: false,
            take_over: None,
        };
        world.propose_as(Actor::Joiner, Command::RedeemToken(command));
    };
    let at =
        |known| Some(NodeAddresses { api: "127.0.0.1:7410".into(), peer: "127.0.0.1:7411".into(), known });
    node(world, "0000000000b1", None);
    node(world, "0000000000b2", at(Versions { min: 1, max: 1 }));
    node(world, "0000000000b3", at(Versions::KNOWN));
    world.propose(Command::RemoveNode { node: NodeId(2) });

    // A token can be redeemed by only one client, and only before it expires.
    let mint = |change: &dyn Fn(&mut MintToken)| {
        let mut command = MintToken {
            id: TokenId::parse("0000000000c1").unwrap(),
            secret_hash: [9; 32],
            role: Role::Service,
            name: name("lab"),
            region: None,
            group: None,
            tenants: BTreeSet::new(),
            ttl_ms: 600_000,
            former: None,
            external: false,
            take_over: false,
        };
        change(&mut command);
        Command::MintToken(command)
    };
    world.propose(mint(&|command| command.ttl_ms = 0));
    world.propose(mint(&|command| command.role = Role::Agent));
    world.propose(mint(&|command| command.region = Some(name("mars"))));
    world.propose(mint(&|command| command.tenants = BTreeSet::from([tenant(99)])));
    world.propose(mint(&|_| {}));
    world.propose(mint(&|command| command.secret_hash = [8; 32]));
    for (secret, csr) in [(8, 1), (9, 1), (9, 2)] {
        world.redeem("0000000000c1", secret, csr, JoinKind::ServiceOrPerson);
    }
    let odd = [
        ("0000000000c2", Role::Operator, "ann", None, JoinKind::ServiceOrPerson),
        ("0000000000c3", Role::Agent, "vn-1", Some("elsewhere"), JoinKind::Agent),
        ("0000000000c4", Role::Agent, "vn-2", Some("vn-1"), JoinKind::Agent),
    ];
    for (id, role, who, group, expect) in odd {
        world.propose(mint(&|command| {
            (command.id, command.role, command.name) = (TokenId::parse(id).unwrap(), role, name(who));
            command.region = group.map(|_| name("vn"));
            command.group = group.map(name);
        }));
        world.redeem(id, 9, 1, expect);
    }
    world.mint("0000000000c5", Role::Service, "late", None);
    world.now += 600_001;
    world.redeem("0000000000c5", 9, 1, JoinKind::ServiceOrPerson);
    world.mint("0000000000c6", Role::Service, "desk", None);
    world.redeem("0000000000c6", 9, 1, JoinKind::ServiceOrPerson);
    for who in ["spiffe://hospital/svc/desk", "spiffe://hospital/svc/nobody", ADMIN] {
        world.propose(Command::RevokePrincipal { principal: who.into() });
    }
    let endpoint = Endpoint { network: "default".into(), host: "vn-1.db".into(), port: 5432 };
    for (agent, count) in [("vn-1", 17), ("vn-9", 1)] {
        let facts = Facts { endpoints: vec![endpoint.clone(); count].into(), ..Facts::default() };
        let agent = name(agent);
        world.propose(Command::ReportMember(ReportMember { agent, facts }));
    }
}
