//! Injects faults into a group member's host and its network links.
//!
//! In this module, cutting a link means setting it to `ProxyMode::Freeze`, so connections hang instead of being
//! refused. A fleet that was built with [`Builder::direct`](super::Builder::direct) has no links to cut.

use anyhow::{Result, ensure};

use super::Fleet;
use crate::fault_proxy::ProxyMode;
use crate::system::host;

impl Fleet {
    /// Cuts all of a member's links, and kills its agent, guard and PostgreSQL. These processes are not restarted
    /// automatically.
    pub fn lose_host(&self, member: &str) -> Result<()> {
        let agent = self.agent(member)?;
        agent.process().retire();
        self.set_host_links(member, ProxyMode::Freeze);
        ensure!(host::kill(agent.dir()), "a process of {member} survived SIGKILL");
        agent.kill9()
    }

    /// Cuts all of a member's links, and stops all of its processes with SIGSTOP.
    pub fn freeze_host(&self, member: &str) -> Result<()> {
        self.set_host_links(member, ProxyMode::Freeze);
        host::freeze(self.agent(member)?.dir());
        Ok(())
    }

    /// Undoes all faults of a member. Restores its links, resumes its processes, and starts its agent if necessary.
    pub fn restore_host(&self, member: &str) -> Result<()> {
        let agent = self.agent(member)?;
        self.set_host_links(member, ProxyMode::Pass);
        host::thaw(agent.dir());
        agent.process().ensure_started()
    }

    /// Cuts the links from a member's agent to all registry nodes.
    pub fn cut_from_registry(&self, member: &str) {
        self.hops.set_around(&format!("agent {member}"), ProxyMode::Freeze);
    }

    /// Cuts replication between two members, in both directions.
    pub fn cut_between(&self, one: &str, other: &str) -> Result<()> {
        for (from, to) in [(one, other), (other, one)] {
            self.hops.get(&format!("pg {from}->pg {to}"))?.set(ProxyMode::Freeze);
        }
        Ok(())
    }

    /// Cuts replication between a member and the rest of its group. Clients can still reach the member.
    pub fn cut_from_peers(&self, member: &str) -> Result<()> {
        let peers = self.members(self.agent(member)?.group());
        let mut peers = peers.iter().filter(|peer| peer.name() != member);
        peers.try_for_each(|peer| self.cut_between(member, peer.name()))
    }

    /// Sets the mode of every replication link between members.
    pub fn set_replication_links(&self, mode: ProxyMode) {
        let names = self.hops.names().filter(|name| name.starts_with("pg "));
        names.filter_map(|name| self.hops.get(name).ok()).for_each(|link| link.set(mode));
    }

    fn set_host_links(&self, member: &str, mode: ProxyMode) {
        self.hops.set_around(&format!("pg {member}"), mode);
        self.hops.set_around(&format!("agent {member}"), mode);
    }
}
