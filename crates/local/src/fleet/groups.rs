//! Adds standbys to a running fleet's groups, and reads their replication state.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{
    Durability, GetReplicationRequest, ListGroupsRequest, MemberRole, ReplicationPhase, ReplicationStatus,
};

use super::Fleet;
use crate::agent::Agent;
use crate::poll::until;

/// Long enough for a standby to clone its primary on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

impl Fleet {
    /// Enrolls and starts one more agent for a group. The agent is named `<region>-<next free number>`. This returns
    /// before the new member has cloned the primary. Use [`Fleet::wait_replicated`] to wait for the clone.
    pub async fn add_member(&mut self, group: &str, region: &str) -> Result<Arc<Agent>> {
        let ports = self.plan.draw_member(group, region)?;
        let agent = self.agent_template.make(&ports, &self.dir, &self.ledger)?;
        // Retry, because the registry issues no token until the primary's agent has reported support for standbys.
        let token = until(&format!("a join token for {}", agent.name()), JOIN_TIMEOUT, async || {
            Ok(Some(self.agent_token(&agent).await?))
        })
        .await?;
        self.plan.add_member(ports, &self.dir, &mut self.hops).await?;
        until(&format!("{} to join {group}", agent.name()), JOIN_TIMEOUT, async || {
            agent.join(&token).await.map(Some)
        })
        .await?;
        self.plan.save(&self.dir)?;
        agent.start()?;
        self.agents.push(agent.clone());
        self.supervise_again();
        Ok(agent)
    }

    /// Enrolls a stopped member again with a new join token, as an operator would after restoring the registry. The
    /// member keeps its data.
    pub async fn join_again(&self, member: &str) -> Result<()> {
        let agent = self.agent(member)?;
        agent.join(&self.agent_token(agent).await?).await
    }

    /// A group's agents, in the order in which they were added.
    pub fn members(&self, group: &str) -> Vec<Arc<Agent>> {
        let members = self.agents.iter().filter(|agent| agent.group() == group);
        members.cloned().collect()
    }

    /// Returns a group's replication status (roles, lag and history) from the registry's leader.
    pub async fn replication(&self, group: &str) -> Result<ReplicationStatus> {
        let request = GetReplicationRequest { group: group.to_owned() };
        let response = self.api.groups().get_replication(request).await?;
        response.into_inner().status.context("a response without a status")
    }

    /// Waits until a group has a running primary that is allowed to accept clients. Returns the primary's agent.
    pub async fn primary(&self, group: &str) -> Result<&Agent> {
        until(&format!("a primary of {group}"), TIMEOUT, async || {
            let status = self.replication(group).await?;
            self.agent(primary_of(&status)?).map(Some)
        })
        .await
    }

    /// Waits until every standby of a group is streaming. Also waits until the primary has confirmed a quorum that
    /// includes all standbys in the primary's region. Returns the primary's agent.
    pub async fn wait_replicated(&self, group: &str) -> Result<&Agent> {
        until(&format!("all standbys of {group} to stream"), TIMEOUT, async || {
            let status = self.replication(group).await?;
            let primary = self.agent(primary_of(&status)?)?;
            for member in status.members.iter().filter(|member| member.name != primary.name()) {
                let is_local = member.region == primary.region();
                let is_ready = member.role() == MemberRole::Standby && member.streaming;
                ensure!(is_ready && member.in_quorum == is_local, "not ready: {member:?}");
                ensure!(
                    !is_local || status.can_fail_over || status.paused_until.is_some(),
                    "the quorum is not confirmed: {status:?}"
                );
            }
            let quorum = status.quorum.clone().unwrap_or_default();
            let is_async = quorum.standbys.is_empty() || status.durability() == Durability::Async;
            Ok((quorum.synchronous != is_async).then_some(primary))
        })
        .await
    }

    /// Grows each group to at least `members` members, and waits until all standbys are streaming.
    pub(super) async fn grow_groups(&mut self, members: usize) -> Result<()> {
        let groups = self.api.groups().list_groups(ListGroupsRequest::default()).await?;
        let mut groups = groups.into_inner().groups;
        groups.retain(|group| !self.members(&group.name).is_empty());
        for group in &groups {
            for _ in group.members.len()..members {
                self.add_member(&group.name, &group.region).await?;
            }
        }
        for group in &groups {
            if self.members(&group.name).len() > 1 {
                self.wait_replicated(&group.name).await?;
            }
        }
        self.wait_all_ready().await
    }

    /// Removes from `self.agents` each agent that the registry no longer lists in its group. The ports and the name of
    /// such an agent stay reserved.
    pub(super) async fn drop_removed_members(&mut self) -> Result<()> {
        let groups = self.api.groups().list_groups(ListGroupsRequest::default()).await?;
        let groups = groups.into_inner().groups;
        self.agents.retain(|agent| {
            let group = groups.iter().find(|group| group.name == agent.group());
            group.is_none_or(|group| group.members.iter().any(|member| member.name == agent.name()))
        });
        Ok(())
    }
}

fn primary_of(status: &ReplicationStatus) -> Result<&str> {
    let mut primaries = status.members.iter().filter(|member| member.role() == MemberRole::Primary);
    let is_steady = status.phase() == ReplicationPhase::Steady && status.blocker.is_empty();
    match (primaries.next(), primaries.next()) {
        (Some(primary), None) if is_steady => Ok(&primary.name),
        _ => anyhow::bail!("{status:?}"),
    }
}
