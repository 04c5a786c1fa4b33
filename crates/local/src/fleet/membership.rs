//! Adds and removes registry nodes while a fleet is running.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::grpc::Api;
use reeve_client::v1::{GetClusterRequest, RemoveNodeRequest, Role};

use super::Fleet;
use crate::node::Node;
use crate::poll::until;
use crate::port_plan::NodePorts;

const TIMEOUT: Duration = Duration::from_secs(60);

impl Fleet {
    /// Whether the fleet still has a spare node that can be added.
    pub fn can_grow(&self) -> bool {
        !self.plan.spares.is_empty()
    }

    /// The addresses that the spare nodes will have once they are added. Nothing listens there yet.
    pub fn future_addresses(&self) -> Vec<String> {
        self.plan.spares.iter().map(NodePorts::address).collect()
    }

    /// Adds the next spare node with a join token, as an operator would. When this returns, the node might not be a
    /// voter yet. The node is not added to the agents' configuration.
    pub async fn add_node(&mut self) -> Result<Arc<Node>> {
        ensure!(
            self.supervisor.is_none(),
            "nodes cannot be added to a fleet that restarts its nodes automatically"
        );
        let planned = self.plan.take_spare(&mut self.hops).await?;
        self.recipe.write_config(&self.plan, &planned, &self.dir)?;
        let node = self.recipe.make(&planned, &self.dir, &self.admin, &self.ledger)?;
        self.nodes.push(node.clone());
        self.change_api()?;
        self.plan.save(&self.dir)?;
        let token = self.token(Role::Node, "", "", &[]).await?;
        node.join(&token).await.with_context(|| format!("node {} could not join", planned.id))?;
        node.start()?;
        Ok(node)
    }

    /// Permanently removes a node, which may be the leader. Returns once the node has left the cluster and stopped.
    pub async fn remove_node(&mut self, id: u64) -> Result<()> {
        self.ask_to_remove(id).await?;
        self.forget_node(id).await
    }

    /// Requests a node's removal, without waiting for the membership change.
    pub async fn ask_to_remove(&self, id: u64) -> Result<()> {
        let order = RemoveNodeRequest {
            request_id: reeve_client::request_id(),
            node_id: id,
            confirm: format!("{}/{id}", self.cluster()),
            force: false,
            ..Default::default()
        };
        // Only the leader can decide whether the removal is safe. Retry, because the leader may change.
        until(&format!("node {id} to be removed"), TIMEOUT, async || {
            let leader = self.leader().await?;
            leader.api().cluster().remove_node(order.clone()).await?;
            Ok(Some(()))
        })
        .await
    }

    /// Waits until a node has left the cluster. Then stops the node's process and removes its proxies.
    pub async fn forget_node(&mut self, id: u64) -> Result<()> {
        let node = self.nodes.iter().find(|node| node.id() == id);
        let node = node.cloned().with_context(|| format!("there is no node {id}"))?;
        self.wait_gone(id).await?;
        node.stop().await?;
        self.nodes.retain(|node| node.id() != id);
        self.plan.forget(id);
        self.hops.drop_around(&format!("n{id}"));
        self.change_api()?;
        self.plan.save(&self.dir)
    }

    /// Waits until another node is the leader, and that leader no longer lists node `id` as a member.
    async fn wait_gone(&self, id: u64) -> Result<()> {
        until(&format!("the end of node {id}'s membership"), TIMEOUT, async || {
            let leader = self.leader_now().await?.filter(|leader| *leader != id);
            let leader = self.node(leader.context("none of the other nodes is the leader")?)?;
            let mut cluster_api = leader.api().cluster();
            let answer = cluster_api.get_cluster(GetClusterRequest::default()).await?;
            let cluster = answer.into_inner();
            let is_gone = cluster.nodes.iter().all(|node| node.id != id);
            Ok(is_gone.then_some(()))
        })
        .await
    }

    /// Points the admin client at the current set of nodes.
    fn change_api(&mut self) -> Result<()> {
        self.api = Api::connect(&self.addresses(), &self.admin)?;
        Ok(())
    }
}
