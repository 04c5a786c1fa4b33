//! Uses the real commands to bootstrap a simulated cluster, and to add and remove nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::Precondition;
use openraft::{EntryPayload, Membership};
use reeve_domain::access::principal::{JoinKind, MintToken, NodeAddresses, RedeemToken};
use reeve_domain::ids::TokenId;
use reeve_domain::{Answer, Command, NodeId};

use super::super::cluster::{entry, founding, name};
use super::client::say;
use super::cluster::{SimCluster, drawn};
use super::environment::runtime::time::{now, sleep};
use super::history::tell;
use crate::{Committed, Consensus};

/// The limits on the number of nodes. Nodes that are being removed do not count towards the minimum.
const NODES_MAX: usize = 6;
pub const NODES_MIN: usize = 3;
const FOUNDING: Duration = Duration::from_secs(60);
/// The time within which the remaining nodes must take over from a dead leader. It is long enough for any concurrent
/// fault to end first.
const TAKING_OVER: Duration = Duration::from_secs(200);

/// Bootstraps the cluster on the first node, and then adds the other initial nodes. Returns false on failure.
pub async fn found(world: &SimCluster) -> bool {
    world.start(1).await;
    let founded = world
        .at(1, |consensus| async move {
            let initialized = consensus.initialize("simulated:1").await;
            let order = entry(reeve_domain::Actor::FirstNode, Some("found"), founding("simulated:1"));
            initialized.is_ok() && consensus.propose(order, now() + FOUNDING).await.is_ok()
        })
        .await;
    if founded != Some(true) {
        return false;
    }
    for _ in 1..world.size().nodes {
        join(world).await;
    }
    let all = world.size().nodes as usize;
    world.until(FOUNDING, || is_settled(world, all)).await
}

/// Whether every running node sees a membership with exactly `all` voters, no learners and no joint configuration.
pub fn is_settled(world: &SimCluster, all: usize) -> bool {
    world.running().iter().all(|id| {
        world.consensus(*id).is_some_and(|consensus| {
            let group = consensus.group();
            let voters = group.configs.first().map_or(0, |voters| voters.len());
            group.configs.len() == 1 && voters == all && group.learners.is_empty()
        })
    })
}

/// Adds a new node to State, and starts the node.
pub async fn join(world: &SimCluster) {
    if !world.may_join(NODES_MAX) {
        return;
    }
    let serial = world.serial();
    let id = TokenId::parse(&format!("{serial:012x}")).expect("a token's id");
    let mint = Command::MintToken(MintToken {
        id: id.clone(),
        secret_hash: [1; 32],
        role: reeve_domain::access::role::Role::Node,
        name: name("node"),
        region: None,
        group: None,
        tenants: Default::default(),
        ttl_ms: 20 * 3_600_000,
        former: None,
        external: false,
        take_over: false,
    });
    let redeem = Command::RedeemToken(RedeemToken {
        id,
        secret_hash: [1; 32],
        csr_hash: [2; 32],
        node: Some(NodeAddresses {
            api: String::new(),
            peer: format!("simulated:{}", serial + 2),
            known: reeve_domain::Versions::KNOWN,
        }),
        expect: JoinKind::Node,
        external: false,
        take_over: None,
    });
    if surely(world, mint, &format!("mint-{serial}")).await.is_none() {
        return;
    }
    let Some(committed) = surely(world, redeem, &format!("redeem-{serial}")).await else {
        return;
    };
    world.joined();
    match committed.outcome {
        Ok(Answer::Redeemed(redeemed)) => {
            let node = redeemed.node.map_or(0, |node| node.0);
            tell(format!("node {node} was added"));
            world.start(node).await;
        }
        // The join token may have expired because a clock jumped forward.
        other => tell(format!("the join failed: {other:?}")),
    }
}

/// Writes a joint configuration, as a leader of release 0.3 does while it promotes the last voter.
pub async fn enter_joint(world: &SimCluster) {
    let Some(leader) = world.leader() else { return };
    let write = |leader: Consensus| async move {
        let stored = leader.raft().metrics().borrow_watched().membership_config.clone();
        let [voters] = &stored.membership().get_joint_config()[..] else {
            return;
        };
        let mut former = voters.clone();
        former.pop_last();
        let nodes: BTreeMap<_, _> = stored.nodes().map(|(id, node)| (*id, node.clone())).collect();
        let Ok(joint) = Membership::new(vec![former, voters.clone()], nodes) else {
            return;
        };
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *stored.log_id() };
        let written = leader.raft().append_membership(joint, EntryPayload::Blank, [unchanged]).await;
        tell(format!("a joint configuration is written: {}", written.is_ok()));
    };
    world.at(leader, write).await;
}

/// Removes a node from State. Stops the node a while later, once the other nodes no longer need its vote.
pub async fn remove(world: &SimCluster, node: Option<u64>) {
    let Some(node) = node.filter(|_| !world.are_removals_locked()) else {
        return;
    };
    if remove_node(world, node).await {
        sleep(Duration::from_millis(drawn(0..6_000))).await;
        world.until(Duration::from_secs(100), || is_spare(world, node)).await;
        world.bury(node);
    }
}

/// Whether the other nodes form a quorum without `node`.
///
/// A node that was removed from State may still be a Raft voter, so this function checks the Raft membership. It uses
/// the leader's view of the membership. If there is no leader, the check must pass on every running node.
fn is_spare(world: &SimCluster, node: u64) -> bool {
    let others: Vec<u64> = world.nodes().into_iter().filter(|id| *id != node).collect();
    let can_do_without = |consensus: Consensus| {
        consensus.group().configs.iter().all(|voters| {
            let left = voters.iter().filter(|id| others.contains(id)).count();
            !voters.contains(&node) || left > voters.len() / 2
        })
    };
    let mut all = world.running().into_iter().filter_map(|id| world.consensus(id));
    match world.leader().and_then(|id| world.consensus(id)) {
        Some(leader) => can_do_without(leader),
        None => all.all(can_do_without),
    }
}

/// Removes a node from State. Returns false if `may_remove` refuses the removal, or if the outcome is unknown.
pub async fn remove_node(world: &SimCluster, node: u64) -> bool {
    if !world.may_remove(node, NODES_MIN) {
        return false;
    }
    let command = Command::RemoveNode { node: NodeId(node) };
    let serial = world.serial();
    tell(format!("node {node} is being removed"));
    let committed = surely(world, command, &format!("remove-{serial}")).await;
    if committed.is_some() {
        tell(format!("node {node} was removed from State"));
    }
    committed.is_some()
}

/// Requires that the remaining nodes finish removing the node `gone` while the former leader, `dead`, is down.
pub async fn must_let_go(world: &SimCluster, gone: u64, dead: u64) {
    let has_let_go = || {
        let leader = world.leader().filter(|leader| ![gone, dead].contains(leader));
        let leader = leader.and_then(|leader| world.consensus(leader));
        leader.is_some_and(|leader| {
            let group = leader.group();
            group.configs.len() == 1 && !group.configs[0].contains(&gone)
        })
    };
    if !world.until(TAKING_OVER, has_let_go).await && world.oracle().wrong().is_none() {
        world.oracle().fail(format!("the removal of node {gone} does not finish without node {dead}"));
    }
}

/// Retries a command until its outcome is known. Returns `None` on a timeout, or once the run has failed.
async fn surely(world: &SimCluster, command: Command, request: &str) -> Option<Committed> {
    let end = now() + Duration::from_secs(120);
    while now() < end && world.oracle().wrong().is_none() {
        if let Some((_, committed)) = say(world, command.clone(), request).await {
            return Some(committed);
        }
        sleep(Duration::from_millis(drawn(20..300))).await;
    }
    if world.oracle().wrong().is_none() {
        world.oracle().fail(format!("{request} was not answered in two minutes"));
    }
    None
}
