//! Configures a fleet before it is started.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_bootstrap::{IdentityFiles, renew_admin};
use reeve_client::grpc::Api;
use toml::Table;

use super::agent_template::AgentTemplate;
use super::node_template::NodeTemplate;
use super::{Fleet, supervise};
use crate::port_plan::PortPlan;
use crate::system::os;
use crate::system::pid_file::PidFile;
use crate::{Binaries, schemas};

/// The maximum number of members that the registry allows in a group.
const MEMBERS_MAX: usize = 5;

/// A callback that receives the name of each startup stage and the time that it took to reach that stage.
pub(super) type StageCallback = Box<dyn Fn(&str, Duration) + Send + Sync>;

/// Which processes are restarted when they die.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartPolicy {
    #[default]
    Never,
    Agents,
    Always,
}

/// Settings of a fleet that is to be started.
pub struct Builder {
    pub(super) cluster: String,
    pub(super) nodes: u64,
    spares: u64,
    members: usize,
    pub(super) regions: Vec<String>,
    own_groups: Option<Vec<String>>,
    schemas: BTreeMap<String, PathBuf>,
    builtin_examples: bool,
    node_settings: Table,
    node_env: Vec<(Option<u64>, String, String)>,
    agent_settings: Table,
    agent_env: Vec<(Option<String>, String, String)>,
    pub(super) on_stage: StageCallback,
    dir: Option<PathBuf>,
    binaries: Option<Binaries>,
    restart: RestartPolicy,
    direct: bool,
    pub(super) lacks_root_ca_key: bool,
}

impl Builder {
    pub(super) fn new() -> Builder {
        Builder {
            cluster: "dev".to_owned(),
            nodes: 3,
            spares: 0,
            members: 1,
            regions: vec!["vn".to_owned()],
            own_groups: None,
            schemas: BTreeMap::new(),
            builtin_examples: false,
            node_settings: Table::new(),
            node_env: Vec::new(),
            agent_settings: Table::new(),
            agent_env: Vec::new(),
            on_stage: Box::new(|_, _| {}),
            dir: None,
            binaries: None,
            restart: RestartPolicy::default(),
            direct: false,
            lacks_root_ca_key: false,
        }
    }

    pub fn cluster(mut self, name: &str) -> Builder {
        self.cluster = name.to_owned();
        self
    }

    /// The number of registry nodes.
    pub fn nodes(mut self, nodes: u64) -> Builder {
        self.nodes = nodes;
        self
    }

    /// How many more nodes may be added while the fleet runs.
    pub fn spares(mut self, spares: u64) -> Builder {
        self.spares = spares;
        self
    }

    /// The regions. Each region gets an agent named `<region>-1`, which runs PostgreSQL. Without regions, only the
    /// registry runs.
    pub fn regions<S: Into<String>>(mut self, regions: impl IntoIterator<Item = S>) -> Builder {
        self.regions = regions.into_iter().map(Into::into).collect();
        self
    }

    /// Creates managed groups only in these regions. The other regions are left for external groups.
    pub fn own_groups<'a>(mut self, regions: impl IntoIterator<Item = &'a str>) -> Builder {
        self.own_groups = Some(regions.into_iter().map(str::to_owned).collect());
        self
    }

    /// The number of members in each region's group. The first member and the group are both named `<region>-1`. The
    /// standbys are `<region>-2` and so on. When an existing fleet is restarted, groups with fewer members grow to
    /// this number. Groups with more members do not shrink.
    pub fn members(mut self, members: usize) -> Builder {
        self.members = members;
        self
    }

    /// Pushes this folder as a schema channel, unless the registry has that channel already.
    pub fn schema(mut self, channel: &str, dir: impl Into<PathBuf>) -> Builder {
        self.schemas.insert(channel.to_owned(), dir.into());
        self
    }

    /// Like `schema`, for the built-in examples. They are written into the fleet's folder.
    pub fn builtin_examples(mut self) -> Builder {
        self.builtin_examples = true;
        self
    }

    /// Creates a cluster that does not hold its root CA's key, like one that release 0.1 created.
    pub fn without_root_ca_key(mut self) -> Builder {
        self.lacks_root_ca_key = true;
        self
    }

    /// Keeps the fleet's files in `dir`. The folder is not removed when the fleet stops. If the folder already holds a
    /// fleet, that fleet is restarted.
    pub fn dir(mut self, dir: impl Into<PathBuf>) -> Builder {
        self.dir = Some(dir.into());
        self
    }

    /// Additional settings for every node, in the format of the node's configuration file.
    pub fn node_settings(mut self, settings: Table) -> Builder {
        self.node_settings = settings;
        self
    }

    /// Sets an environment variable for every node.
    pub fn node_env(mut self, key: &str, value: &str) -> Builder {
        self.node_env.push((None, key.to_owned(), value.to_owned()));
        self
    }

    /// Turns on automatic backups of the registry, as in a real cluster. They go to the first backup store.
    pub fn registry_backups(self) -> Builder {
        self.node_env(super::node_template::AUTOMATIC_BACKUPS, "true")
    }

    /// Sets an environment variable for one node.
    pub fn node_env_of(mut self, node: u64, key: &str, value: &str) -> Builder {
        self.node_env.push((Some(node), key.to_owned(), value.to_owned()));
        self
    }

    /// Additional settings for every agent.
    pub fn agent_settings(mut self, settings: Table) -> Builder {
        self.agent_settings = settings;
        self
    }

    /// Sets an environment variable for every agent.
    pub fn agent_env(mut self, key: &str, value: &str) -> Builder {
        self.agent_env.push((None, key.to_owned(), value.to_owned()));
        self
    }

    /// Sets an environment variable for one agent.
    pub fn agent_env_of(mut self, agent: &str, key: &str, value: &str) -> Builder {
        self.agent_env.push((Some(agent.to_owned()), key.to_owned(), value.to_owned()));
        self
    }

    /// The programs to run. By default, the programs are looked up in the current executable's folder.
    pub fn binaries(mut self, binaries: Binaries) -> Builder {
        self.binaries = Some(binaries);
        self
    }

    /// Connects the processes directly, without fault proxies. Use this for measurements. Network faults cannot be
    /// injected in such a fleet.
    pub fn direct(mut self) -> Builder {
        self.direct = true;
        self
    }

    pub fn restart(mut self, restart: RestartPolicy) -> Builder {
        self.restart = restart;
        self
    }

    /// Sets a callback that is called each time the fleet reaches a startup stage.
    pub fn on_stage(mut self, on_stage: impl Fn(&str, Duration) + Send + Sync + 'static) -> Builder {
        self.on_stage = Box::new(on_stage);
        self
    }

    /// Starts or restarts the fleet, and returns when every node is a voter and every agent is ready.
    pub async fn start(mut self) -> Result<Fleet> {
        ensure!(
            (1..=MEMBERS_MAX).contains(&self.members),
            "{} members: a group has between 1 and {MEMBERS_MAX}",
            self.members
        );
        let binaries = self.binaries.take().map_or_else(Binaries::find, Ok)?;
        // Lower `health.min_free_disk_mb` only if the agent program is from this build. An agent from another release
        // may not know that setting.
        if Binaries::find()
            .is_ok_and(|own| own.agent.canonicalize().ok() == binaries.agent.canonicalize().ok())
        {
            self.agent_settings = crate::config::on_a_shared_disk(&self.agent_settings);
        }
        for (channel, dir) in &mut self.schemas {
            *dir = std::path::absolute(&dir)?;
            ensure!(dir.exists(), "schema {channel}: {} does not exist", dir.display());
        }
        let dir = self.make_dir()?;
        if os::is_root() {
            os::ensure_reachable(&dir)?;
        }
        let ledger = std::sync::Arc::new(PidFile::open(&dir, self.dir.is_none())?);
        let kept = PortPlan::load(&dir)?;
        let is_new = kept.is_none();
        let own_groups = self.own_groups.as_ref().unwrap_or(&self.regions);
        let drawn = || PortPlan::draw(&self.cluster, self.nodes, self.spares, own_groups);
        let mut plan = kept.map_or_else(drawn, Ok)?;
        if self.members > 1 && is_new {
            plan = plan.with_replication_hops()?;
        }
        if self.direct {
            plan = plan.direct();
        }
        plan.wait_ports().await?;
        let mut hops = plan.open_hops().await?;
        plan.link_peers(&dir, &mut hops);
        let recipe = NodeTemplate {
            program: binaries.registry.clone(),
            settings: crate::config::for_development(&self.node_settings),
            env: std::mem::take(&mut self.node_env),
        };
        match is_new {
            true => self.found(&recipe, &plan, &dir)?,
            false => renew_admin(&plan.cluster, &dir, super::start::ADMIN)?,
        }
        if self.builtin_examples {
            self.schemas.extend(schemas::write_examples(&dir)?);
        }
        let admin = IdentityFiles::admin(&dir).load()?;
        let addresses: Vec<String> = plan.nodes.iter().map(|node| node.address()).collect();
        let api = Api::connect(&addresses, &admin)?;
        let agent_template = AgentTemplate {
            program: binaries.agent,
            settings: std::mem::take(&mut self.agent_settings),
            env: std::mem::take(&mut self.agent_env),
        };
        let agents = plan.agents.iter().map(|agent| agent_template.make(agent, &dir, &ledger));
        let mut fleet = Fleet {
            nodes: recipe.make_all(&plan, &dir, &admin, &ledger)?,
            agents: agents.collect::<Result<_>>()?,
            hops,
            admin,
            api,
            supervisor: None,
            ledger,
            dir,
            plan,
            recipe,
            agent_template,
            schemas: std::mem::take(&mut self.schemas),
            restart: self.restart,
        };
        // If startup fails, `fleet` is dropped, and its `Drop` stops every process that has started.
        match is_new {
            true => fleet.begin(&self).await?,
            false => fleet.come_back(&self).await?,
        }
        for (channel, dir) in &fleet.schemas {
            let pushed = schemas::push_if_missing(fleet.api(), channel, dir).await;
            pushed.with_context(|| format!("pushing {} as the schema channel {channel}", dir.display()))?;
        }
        if self.members > 1 || fleet.has_standbys() {
            let begun = Instant::now();
            fleet.grow_groups(self.members).await?;
            (self.on_stage)("standbys streaming", begun.elapsed());
        }
        fleet.supervisor = supervise::start(self.restart, &fleet.nodes, &fleet.agents);
        Ok(fleet)
    }

    fn make_dir(&self) -> Result<PathBuf> {
        let Some(dir) = &self.dir else {
            let dir = tempfile::Builder::new().prefix("reeve-").tempdir()?;
            let keep = dir.keep();
            // PostgreSQL's unprivileged user must be able to traverse the folder. Key files have their own modes.
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            std::fs::set_permissions(&keep, mode)?;
            return Ok(keep);
        };
        std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        dir.canonicalize().with_context(|| format!("finding {}", dir.display()))
    }
}
