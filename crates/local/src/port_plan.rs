//! Assigns a fleet's ports once, and stores them so that a persistent fleet keeps its addresses.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};

use crate::fault_proxy::{FaultProxies, FaultProxy};
use crate::poll::until;
use crate::system::{os, ports};

pub(crate) const FILE: &str = "fleet.json";
/// The maximum number of nodes, so that a mistyped count is rejected before any process starts.
const NODES_MAX: u64 = 7;
const PORTS_TIMEOUT: Duration = Duration::from_secs(30);

/// All ports of a fleet, by node and agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PortPlan {
    pub(crate) cluster: String,
    pub(crate) nodes: Vec<NodePorts>,
    /// Nodes that may be added later. The addresses of these spares are already in the other nodes' configuration
    /// files.
    #[serde(default)]
    pub(crate) spares: VecDeque<NodePorts>,
    pub(crate) agents: Vec<AgentPorts>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodePorts {
    pub(crate) id: u64,
    pub(crate) api: u16,
    pub(crate) peer: u16,
    pub(crate) http: u16,
    /// The port of the REST API and the console. It is 0 if the plan was saved by an older release that had neither.
    #[serde(default)]
    pub(crate) web: u16,
    /// The port of the proxy through which clients reach this node's API.
    pub(crate) client_hop: u16,
    /// The ports of the proxies through which this node reaches the other nodes, keyed by the other node's id.
    pub(crate) peer_hops: BTreeMap<u64, u16>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AgentPorts {
    pub(crate) name: String,
    pub(crate) region: String,
    /// The agent's group; `None` if the group is named after the agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    pub(crate) http: u16,
    pub(crate) postgres: u16,
    /// The port of the proxy through which clients reach this agent's PostgreSQL.
    pub(crate) client_hop: u16,
    /// The port of the proxy through which the other members reach this agent's PostgreSQL. If `None`, the other
    /// members use the same proxy as the clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replication_hop: Option<u16>,
    /// The ports of the proxies from this agent to the nodes.
    pub(crate) node_hops: BTreeMap<u64, u16>,
}

impl PortPlan {
    /// Allocates free ports for a new fleet, with one agent and its PostgreSQL in each region.
    pub(crate) fn draw(cluster: &str, nodes: u64, spares: u64, regions: &[String]) -> Result<PortPlan> {
        let all = nodes + spares;
        ensure!(
            nodes > 0 && all <= NODES_MAX,
            "a fleet needs 1 to {NODES_MAX} nodes, including spares; got {nodes} nodes and {spares} spares"
        );
        let per_node = usize::try_from(5 + all - 1)?;
        let per_agent = usize::try_from(3 + nodes)?;
        let count = usize::try_from(all)? * per_node + regions.len() * per_agent;
        let mut free = ports::free(count)?.into_iter();
        let mut next = || free.next().context("ports ran out");
        let mut plan = PortPlan {
            cluster: cluster.to_owned(),
            nodes: Vec::new(),
            spares: VecDeque::new(),
            agents: Vec::new(),
        };
        for id in 1..=all {
            let others = (1..=all).filter(|other| *other != id);
            let node = NodePorts {
                id,
                api: next()?,
                peer: next()?,
                http: next()?,
                web: next()?,
                client_hop: next()?,
                peer_hops: others.map(|other| Ok((other, next()?))).collect::<Result<_>>()?,
            };
            match id <= nodes {
                true => plan.nodes.push(node),
                false => plan.spares.push_back(node),
            }
        }
        for region in regions {
            plan.agents.push(AgentPorts {
                name: format!("{region}-1"),
                region: region.clone(),
                group: None,
                replication_hop: None,
                http: next()?,
                postgres: next()?,
                client_hop: next()?,
                node_hops: (1..=nodes).map(|id| Ok((id, next()?))).collect::<Result<_>>()?,
            });
        }
        Ok(plan)
    }

    /// Gives each agent a proxy for replication.
    pub(crate) fn with_replication_hops(mut self) -> Result<PortPlan> {
        for agent in &mut self.agents {
            agent.replication_hop = ports::free(1)?.pop();
        }
        Ok(self)
    }

    /// Chooses a name and free ports for one more member of a group.
    pub(crate) fn draw_member(&self, group: &str, region: &str) -> Result<AgentPorts> {
        let peer = self.agents.iter().find(|agent| agent.group() == group);
        let peer = peer.with_context(|| format!("there is no group {group}"))?;
        let in_region = self.agents.iter().filter(|agent| agent.region == region);
        let mut free = ports::free(4 + self.nodes.len())?.into_iter();
        let mut next = || free.next().context("ports ran out");
        let mut member = AgentPorts {
            name: format!("{region}-{}", in_region.count() + 1),
            region: region.to_owned(),
            group: Some(group.to_owned()),
            http: next()?,
            postgres: next()?,
            client_hop: next()?,
            replication_hop: Some(next()?),
            node_hops: self.nodes.iter().map(|node| Ok((node.id, next()?))).collect::<Result<_>>()?,
        };
        if peer.client_hop == peer.postgres {
            member.make_direct(self.api_ports());
        }
        Ok(member)
    }

    /// Allocates free ports for an agent of an external group. The ports are not saved. No client uses them, so it
    /// does no harm if they change on a restart.
    pub(crate) fn draw_external(&self, name: &str, region: &str, group: &str) -> Result<AgentPorts> {
        let mut free = ports::free(1 + self.nodes.len())?.into_iter();
        let mut next = || free.next().context("ports ran out");
        let mut agent = AgentPorts {
            name: name.to_owned(),
            region: region.to_owned(),
            group: Some(group.to_owned()),
            http: next()?,
            postgres: 0,
            client_hop: 0,
            replication_hop: None,
            node_hops: self.nodes.iter().map(|node| Ok((node.id, next()?))).collect::<Result<_>>()?,
        };
        if self.nodes.iter().all(|node| node.client_hop == node.api) {
            agent.make_direct(self.api_ports());
        }
        Ok(agent)
    }

    pub(crate) async fn open_hops_of(&self, agent: &AgentPorts, hops: &mut FaultProxies) -> Result<()> {
        open(hops, self.links_of_agent(agent)).await
    }

    /// Adds a member that `draw_member` returned, and opens its proxies.
    pub(crate) async fn add_member(
        &mut self,
        member: AgentPorts,
        dir: &Path,
        hops: &mut FaultProxies,
    ) -> Result<()> {
        self.open_hops_of(&member, hops).await?;
        self.agents.push(member);
        self.link_peers(dir, hops);
        Ok(())
    }

    /// Adds the missing links between the members of each group.
    pub(crate) fn link_peers(&self, dir: &Path, hops: &mut FaultProxies) {
        for to in &self.agents {
            let peers = self.agents.iter().filter(|from| from.group() == to.group() && from.name != to.name);
            for from in peers {
                let name = format!("pg {}->pg {}", from.name, to.name);
                if let (Err(_), Ok(shared)) = (hops.get(&name), hops.get(&to.replication_link())) {
                    hops.add(shared.branch(&name, dir.join(&from.name)));
                }
            }
        }
    }

    /// Removes the proxies, so that every process is reached at its own port.
    pub(crate) fn direct(mut self) -> PortPlan {
        let api_of = self.api_ports();
        for node in self.nodes.iter_mut().chain(&mut self.spares) {
            node.client_hop = node.api;
            node.peer_hops.clear();
        }
        for agent in &mut self.agents {
            agent.make_direct(api_of.clone());
        }
        self
    }

    fn api_ports(&self) -> BTreeMap<u64, u16> {
        self.nodes.iter().map(|node| (node.id, node.api)).collect()
    }

    /// Loads the plan from a folder; `None` if the folder has no fleet yet.
    pub(crate) fn load(dir: &Path) -> Result<Option<PortPlan>> {
        let path = dir.join(FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        let mut plan: PortPlan =
            serde_json::from_str(&text).with_context(|| format!("reading {}", path.display()))?;
        if plan.nodes.iter().any(|node| node.web == 0) {
            plan.draw_web_ports()?;
            plan.save(dir)?;
        }
        Ok(Some(plan))
    }

    /// Allocates the missing web ports. The fleet has not started yet, so the plan's other ports appear to be free and
    /// must be excluded explicitly.
    fn draw_web_ports(&mut self) -> Result<()> {
        let planned = self.ports();
        let free = ports::free(planned.len() + self.nodes.len() + self.spares.len())?;
        let mut free = free.into_iter().filter(|port| !planned.contains(port));
        for node in self.nodes.iter_mut().chain(&mut self.spares) {
            node.web = free.next().context("ports ran out")?;
        }
        Ok(())
    }

    /// Waits until all ports are free. A fleet that has just stopped may hold them for a moment.
    pub(crate) async fn wait_ports(&self) -> Result<()> {
        until("this fleet's ports to be free", PORTS_TIMEOUT, async || {
            let taken = self.ports().into_iter().find(|port| !ports::is_free(*port));
            taken.map_or(Ok(Some(())), |port| Err(anyhow!("port {port} is in use")))
        })
        .await
    }

    /// Saves the plan, which marks the folder as containing a fleet.
    pub(crate) fn save(&self, dir: &Path) -> Result<()> {
        os::write(&dir.join(FILE), &serde_json::to_string_pretty(self)?)
    }

    /// Opens the proxies of all links.
    pub(crate) async fn open_hops(&self) -> Result<FaultProxies> {
        let mut hops = FaultProxies::default();
        let mut links: Vec<ProxyRoute> = self.nodes.iter().flat_map(|node| self.links_from(node)).collect();
        links.extend(self.agents.iter().flat_map(|agent| self.links_of_agent(agent)));
        open(&mut hops, links).await?;
        Ok(hops)
    }

    /// The proxy routes to an agent's PostgreSQL, and from the agent to the nodes.
    fn links_of_agent(&self, agent: &AgentPorts) -> Vec<ProxyRoute> {
        let (name, api_of) = (&agent.name, self.api_ports());
        let mut links = vec![(format!("client->pg {name}"), agent.client_hop, agent.postgres)];
        links.extend(agent.replication_hop.map(|port| (agent.replication_link(), port, agent.postgres)));
        for (id, port) in &agent.node_hops {
            let Some(api) = api_of.get(id) else { continue };
            links.push((format!("agent {name}->n{id}"), *port, *api));
        }
        links
    }

    /// Turns the next spare into a node, and opens its proxies to and from the other nodes.
    pub(crate) async fn take_spare(&mut self, hops: &mut FaultProxies) -> Result<NodePorts> {
        let node = self
            .spares
            .pop_front()
            .context("no spare node is left; reserve more with Builder::spares when you create the fleet")?;
        self.nodes.push(node.clone());
        let towards = self.nodes.iter().filter(|other| other.id != node.id);
        let links = towards.filter_map(|other| link(other, &node));
        let links = links.chain(self.links_from(&node)).collect();
        open(hops, links).await?;
        Ok(node)
    }

    /// Removes a node that has left the cluster.
    pub(crate) fn forget(&mut self, id: u64) {
        self.nodes.retain(|node| node.id != id);
    }

    /// The proxy routes to a node's API, and from the node to the other current nodes.
    fn links_from(&self, node: &NodePorts) -> Vec<ProxyRoute> {
        let client = (format!("client->n{}", node.id), node.client_hop, node.api);
        let others = self.nodes.iter().filter(|other| other.id != node.id);
        let peers = others.filter_map(|other| link(node, other));
        [client].into_iter().chain(peers).collect()
    }

    fn ports(&self) -> Vec<u16> {
        let mut ports = Vec::new();
        for node in self.nodes.iter().chain(&self.spares) {
            ports.extend([node.api, node.peer, node.http, node.web, node.client_hop]);
            ports.extend(node.peer_hops.values());
        }
        for agent in &self.agents {
            ports.extend([agent.http, agent.postgres, agent.client_hop]);
            ports.extend(agent.replication_hop);
            ports.extend(agent.node_hops.values());
        }
        ports
    }
}

/// A proxy's name, listening port and target port.
type ProxyRoute = (String, u16, u16);

fn link(from: &NodePorts, to: &NodePorts) -> Option<ProxyRoute> {
    let port = from.peer_hops.get(&to.id)?;
    Some((format!("n{}->n{}", from.id, to.id), *port, to.peer))
}

async fn open(hops: &mut FaultProxies, links: Vec<ProxyRoute>) -> Result<()> {
    for (name, port, target) in links.into_iter().filter(|(_, port, target)| port != target) {
        hops.add(match name.starts_with("client->pg ") {
            true => FaultProxy::open_while_target_listens(&name, port, target)?,
            false => FaultProxy::open(&name, port, target).await?,
        });
    }
    Ok(())
}

impl AgentPorts {
    pub(crate) fn group(&self) -> &str {
        self.group.as_deref().unwrap_or(&self.name)
    }

    fn replication_link(&self) -> String {
        format!("peers->pg {}", self.name)
    }

    fn make_direct(&mut self, node_ports: BTreeMap<u64, u16>) {
        self.client_hop = self.postgres;
        self.replication_hop = None;
        self.node_hops = node_ports;
    }
}

impl NodePorts {
    /// The API address that other processes use.
    pub(crate) fn address(&self) -> String {
        local(self.client_hop)
    }
}

/// The loopback address with this port.
pub(crate) fn local(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_link_has_a_proxy_and_all_ports_differ() {
        let plan = PortPlan::draw("dev", 3, 0, &["vn".to_owned(), "eu".to_owned()]).unwrap();
        let mut ports = plan.ports();
        let count = ports.len();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), count);
        let hops = plan.open_hops().await.unwrap();
        for name in ["n1->n2", "n3->n1", "client->n2", "agent vn-1->n3", "client->pg eu-1"] {
            assert!(hops.get(name).is_ok(), "{name}");
        }
        assert_eq!(hops.names().count(), 6 + 3 + 6 + 2);
    }

    #[tokio::test]
    async fn direct_plan_has_no_proxies() {
        let plan = PortPlan::draw("dev", 3, 0, &["vn".to_owned()]).unwrap().direct();
        assert_eq!(plan.nodes[1].address(), local(plan.nodes[1].api));
        assert_eq!(plan.agents[0].node_hops[&3], plan.nodes[2].api);
        assert_eq!(plan.open_hops().await.unwrap().names().count(), 0);
    }

    #[tokio::test]
    async fn added_node_gets_proxies_and_a_removed_node_loses_them() {
        let mut plan = PortPlan::draw("dev", 2, 1, &[]).unwrap();
        let mut hops = plan.open_hops().await.unwrap();
        assert_eq!(hops.names().count(), 4);
        let node = plan.take_spare(&mut hops).await.unwrap();
        assert_eq!(node.id, 3);
        for name in ["n1->n3", "n3->n1", "n2->n3", "n3->n2", "client->n3"] {
            assert!(hops.get(name).is_ok(), "{name}");
        }
        assert!(plan.take_spare(&mut hops).await.is_err(), "no spare is left");
        plan.forget(1);
        hops.drop_around("n1");
        assert_eq!(hops.names().count(), 4);
    }

    #[test]
    fn plan_round_trips_through_its_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(PortPlan::load(dir.path()).unwrap().is_none());
        let plan = PortPlan::draw("dev", 1, 0, &["vn".to_owned()]).unwrap();
        plan.save(dir.path()).unwrap();
        assert_eq!(PortPlan::load(dir.path()).unwrap().unwrap().ports(), plan.ports());
    }

    #[test]
    fn loading_a_plan_without_web_ports_allocates_and_saves_them() {
        let dir = tempfile::tempdir().unwrap();
        let mut plan = PortPlan::draw("dev", 1, 0, &[]).unwrap();
        plan.nodes[0].web = 0;
        plan.save(dir.path()).unwrap();
        let web = || PortPlan::load(dir.path()).unwrap().unwrap().nodes[0].web;
        let drawn = web();
        assert!(!plan.ports().contains(&drawn));
        assert_eq!(web(), drawn);
    }

    #[test]
    fn invalid_plan_is_rejected() {
        assert!(PortPlan::draw("dev", 0, 2, &["vn".to_owned()]).is_err());
        assert!(PortPlan::draw("dev", 99, 0, &["vn".to_owned()]).is_err());
    }
}
