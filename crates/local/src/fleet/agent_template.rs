//! The program, settings and environment from which each agent is created.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use reeve_bootstrap::tables::merge;
use toml::Table;

use crate::agent::Agent;
use crate::config::AgentConfig;
use crate::port_plan::{AgentPorts, local};
use crate::provider::ExternalAddress;
use crate::system::os;
use crate::system::pid_file::PidFile;

/// The settings that all agents of a fleet share. The fleet keeps them so that it can add agents later.
pub(super) struct AgentTemplate {
    pub(super) program: PathBuf,
    pub(super) settings: Table,
    /// Environment variables, as `(agent name, key, value)`. A variable without an agent name applies to all agents.
    pub(super) env: Vec<(Option<String>, String, String)>,
}

impl AgentTemplate {
    pub(super) fn make(&self, ports: &AgentPorts, dir: &Path, ledger: &Arc<PidFile>) -> Result<Arc<Agent>> {
        self.create(ports, &self.config(ports, dir), dir, ledger)
    }

    pub(super) fn make_external(
        &self,
        ports: &AgentPorts,
        address: &ExternalAddress,
        settings: &Table,
        dir: &Path,
        ledger: &Arc<PidFile>,
    ) -> Result<Arc<Agent>> {
        let mut config = self.config(ports, dir);
        config.external = Some(address.clone());
        // An external group's agent rejects the settings for a local server, so remove them.
        config.run_as = None;
        if let Some(toml::Value::Table(health)) = config.settings.get_mut("health") {
            health.remove("min_free_disk_mb");
        }
        merge(&mut config.settings, settings);
        self.create(ports, &config, dir, ledger)
    }

    fn config(&self, ports: &AgentPorts, dir: &Path) -> AgentConfig {
        AgentConfig {
            name: ports.name.clone(),
            dir: dir.join(&ports.name),
            nodes: ports.node_hops.values().map(|port| local(*port)).collect(),
            port: ports.postgres,
            advertise_port: ports.client_hop,
            replication_port: ports.replication_hop,
            run_as: os::is_root().then(|| os::POSTGRES_USER.to_owned()),
            http: local(ports.http),
            external: None,
            settings: self.settings.clone(),
        }
    }

    fn create(
        &self,
        ports: &AgentPorts,
        config: &AgentConfig,
        dir: &Path,
        ledger: &Arc<PidFile>,
    ) -> Result<Arc<Agent>> {
        let log = dir.join(format!("agent-{}.log", ports.name));
        let agent = Agent::new(ports, config, &self.program, log, ledger.clone())?;
        for (only, key, value) in &self.env {
            if only.as_ref().is_none_or(|name| *name == ports.name) {
                agent.set_env(key, value);
            }
        }
        Ok(Arc::new(agent))
    }
}
