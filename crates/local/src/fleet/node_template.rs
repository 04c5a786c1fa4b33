//! The program, settings and environment from which each registry node is created.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use reeve_bootstrap::{AdvertisedAddresses, ListenAddresses, NodeConfig};
use reeve_client::Credentials;
use toml::Table;

use crate::node::{Node, NodeSpec};
use crate::port_plan::{NodePorts, PortPlan, local};
use crate::system::pid_file::PidFile;

/// The environment variable for the setting `backup.automatic`.
pub(super) const AUTOMATIC_BACKUPS: &str = "REEVE_REGISTRY_BACKUP__AUTOMATIC";

/// The settings that all nodes of a fleet share. The fleet keeps them so that it can add nodes later.
pub(super) struct NodeTemplate {
    pub(super) program: PathBuf,
    pub(super) settings: Table,
    /// Environment variables, as `(node id, key, value)`. A variable without a node id applies to all nodes.
    pub(super) env: Vec<(Option<u64>, String, String)>,
}

impl NodeTemplate {
    pub(super) fn make_all(
        &self,
        plan: &PortPlan,
        dir: &Path,
        admin: &Credentials,
        ledger: &Arc<PidFile>,
    ) -> Result<Vec<Arc<Node>>> {
        let nodes = plan.nodes.iter();
        nodes.map(|node| self.make(node, dir, admin, ledger)).collect()
    }

    pub(super) fn make(
        &self,
        node: &NodePorts,
        dir: &Path,
        admin: &Credentials,
        ledger: &Arc<PidFile>,
    ) -> Result<Arc<Node>> {
        let parts = NodeSpec {
            id: node.id,
            program: &self.program,
            config: config_path(dir, node),
            dir,
            address: node.address(),
            http: local(node.http),
            web: local(node.web),
            admin,
            ledger: ledger.clone(),
            env: self.env_of(node),
        };
        Ok(Arc::new(Node::new(parts)?))
    }

    /// Writes the configuration file of a node that joins the cluster.
    pub(super) fn write_config(&self, plan: &PortPlan, node: &NodePorts, dir: &Path) -> Result<()> {
        let own = dir.join(format!("n{}", node.id));
        let others = plan.nodes.iter().filter(|other| other.id != node.id);
        let config = NodeConfig {
            cluster: plan.cluster.clone(),
            node_id: node.id,
            data_dir: own.join("data"),
            dir: own,
            listen: listen_addresses(node),
            advertise: dial(node),
            provider_key: dir.join("root.key"),
            peers: peers(node),
            seeds: others.map(NodePorts::address).collect(),
            settings: self.settings.clone(),
        };
        config.write(&config_path(dir, node)).map(drop)
    }

    /// A node's environment variables. Later entries override earlier ones.
    ///
    /// The web listener is configured through variables, because the configuration file has no `[web]` settings if an
    /// earlier release created the fleet.
    ///
    /// Automatic registry backups are off unless the builder turns them on. They would interfere with tests that
    /// inspect or deliberately damage the backup stores.
    fn env_of(&self, node: &NodePorts) -> Vec<(String, String)> {
        let defaults = [
            (AUTOMATIC_BACKUPS.to_owned(), "false".to_owned()),
            ("REEVE_REGISTRY_WEB__LISTEN".to_owned(), local(node.web)),
            ("REEVE_REGISTRY_WEB__PLAIN_HTTP".to_owned(), "true".to_owned()),
        ];
        let meant = self.env.iter().filter(|(who, ..)| who.is_none_or(|who| who == node.id));
        let meant = meant.map(|(_, key, value)| (key.clone(), value.clone()));
        defaults.into_iter().chain(meant).collect()
    }
}

fn config_path(dir: &Path, node: &NodePorts) -> PathBuf {
    dir.join(format!("n{}/registry.toml", node.id))
}

pub(super) fn listen_addresses(node: &NodePorts) -> ListenAddresses {
    ListenAddresses { api: local(node.api), peer: local(node.peer), http: local(node.http) }
}

pub(super) fn dial(node: &NodePorts) -> AdvertisedAddresses {
    AdvertisedAddresses { api: node.address(), peer: local(node.peer) }
}

pub(super) fn peers(node: &NodePorts) -> Vec<(u64, String)> {
    node.peer_hops.iter().map(|(id, port)| (*id, local(*port))).collect()
}
