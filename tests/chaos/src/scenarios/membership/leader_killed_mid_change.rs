//! The leader is killed before it commits a node's promotion, and again before it commits a node's removal.
//!
//! The next leader finishes each change, and responses stay linearizable.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::v1::{GetClusterRequest, node::Role};
use reeve_local::{ProxyMode, until_precisely};

use crate::chaos_fleet::{ChaosFleet, NodeRole, SPARES, registry};
use crate::nemesis::{play_while, registers};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The delay on every link. A commit needs a round trip, so the test has twice this time to notice that a change has
/// begun.
const DELAY: Duration = Duration::from_millis(200);

pub async fn play() -> Result<()> {
    let patient = registry().node_env("REEVE_REGISTRY_RAFT__PROFILE", "wan");
    let mut world = ChaosFleet::start(patient, 19).await?;
    let mut registers = registers(&world).await?;
    let played = play_while(&mut world, &mut registers, 19, async |world, registers| {
        let (mut promotions, mut removals) = (0, 0);
        for _ in 0..SPARES {
            let added = world.fleet.add_node().await?.id();
            let role = kill_leader_during(world, "Promote", added).await?;
            promotions += u32::from(role == Some(Role::Learner));
            world.fleet.wait_all_ready().await?;
            registers.meet(&world.fleet);

            let gone = world.id(NodeRole::Follower).await?;
            world.fleet.ask_to_remove(gone).await?;
            let role = kill_leader_during(world, "RemoveVoter", gone).await?;
            removals += u32::from(role.is_some());
            world.fleet.forget_node(gone).await?;
            world.fleet.wait_all_ready().await?;
            registers.meet(&world.fleet);
            if promotions > 0 && removals > 0 {
                break;
            }
        }
        ensure!(
            promotions > 0 && removals > 0,
            "in {SPARES} rounds, only {promotions} promotions and {removals} removals were interrupted"
        );
        Ok(())
    })
    .await?;
    played.verify()?;
    world.shutdown().await
}

/// Kills the leader once it has begun the membership change `change` for `node`. Then waits for a new leader, and
/// restarts the old leader.
///
/// Returns the role that the old leader last reported for `node`. If the change is a promotion that was not committed
/// yet, the role is still `Learner`.
async fn kill_leader_during(world: &mut ChaosFleet, change: &str, node: u64) -> Result<Option<Role>> {
    let id = world.id(NodeRole::Leader).await?;
    let (leader, hops) = (world.fleet.node(id)?, world.fleet.hops());
    for node in world.fleet.nodes() {
        hops.set_around(&format!("n{}", node.id()), ProxyMode::Delay(DELAY));
    }
    let begun = format!("{change}({node})");
    until_precisely(&begun, TIMEOUT, async || Ok(is_logged(world, &begun)?.then_some(()))).await?;
    // The followers can still receive the change, but the leader cannot commit it without their responses.
    for follower in world.others(id) {
        hops.silence(follower, id);
    }
    tokio::time::sleep(DELAY).await;
    let cluster = leader.api().cluster().get_cluster(GetClusterRequest::default()).await?;
    let role = cluster.get_ref().nodes.iter().find(|one| one.id == node).map(|one| one.role());
    leader.kill9()?;
    hops.heal();
    world.fleet.leader().await?;
    leader.start()?;
    Ok(role)
}

fn is_logged(world: &ChaosFleet, text: &str) -> Result<bool> {
    for node in world.fleet.nodes() {
        if std::fs::read_to_string(node.log())?.contains(text) {
            return Ok(true);
        }
    }
    Ok(false)
}
