//! Installs and starts a cluster's first node and first agent on this machine, for `reeve setup` and `reeve recover`.
//!
//! ```text
//! check ─► account.save_admin ─► install_node ─► share_store ─► start_node ─► start_agent ─► account.save_sql_identity
//! ```
//! Every step can be repeated. With `--dir`, the services are detached processes and not systemd units:
//! ```text
//! DIR/node/  DIR/agent/  DIR/reeve-registry.{log,pid}  DIR/reeve-agent.{log,pid}
//! ```

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::future::LocalBoxFuture;
use reeve_bootstrap::tables::merge;
use reeve_bootstrap::{AdvertisedAddresses, ListenAddresses};
use reeve_cli_core::Caller;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_client::v1;
use reeve_domain::Versions;
use reeve_domain::group::agent_name;
use reeve_domain::values::Cidr;
use rustix::process::geteuid;
use toml::{Table, Value, toml};

use crate::account::Account;
use crate::address::{address, parse_host};
use crate::invite::{self, ExternalServer, NewAgent, TokenOptions};
use crate::layout::{Layout, Service, lock_folder};
use crate::process::{self, Detached};
use crate::takeover::agent::Agent;
use crate::takeover::{self, Takeover, Target, string};
use crate::{checks, folder_store, join};

/// The offset of each port from `--port`.
const PEER: u16 = 1;
pub(crate) const CONSOLE: u16 = 2;
const NODE_HTTP: u16 = 3;
const AGENT_HTTP: u16 = 13;
const TOKEN_TTL: Duration = Duration::from_secs(600);
/// While waiting for a service to start, every error is retried for this long. A new node refuses the admin's requests
/// until the node has created the cluster.
const STARTING: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(250);

/// What the user chooses about this machine.
pub struct Options {
    /// The name or IP address at which others reach this machine; by default its host name.
    pub host: Option<String>,
    pub bind: Option<IpAddr>,
    /// The networks from which clients may connect to PostgreSQL, besides this machine.
    pub allow: Vec<Cidr>,
    /// The node's port for clients and agents. The other ports follow it, up to this port plus 13.
    pub base_port: u16,
    pub postgres_port: u16,
    /// The folder in which everything is kept, and runs as the current user without systemd.
    pub dir: Option<PathBuf>,
}

/// This machine, with the paths and addresses of its node and its agent.
pub struct Machine {
    /// The name or IP address at which others reach this machine.
    pub host: String,
    /// The user account in which the admin's identity is saved.
    pub account: Account,
    /// The folder with the PostgreSQL programs that a new agent runs. `None`: the newest version that is installed.
    pub bin_dir: Option<PathBuf>,
    /// Whether a missing or outdated pgBackRest fails [`Machine::check`].
    pub needs_pgbackrest: bool,
    /// False if this machine gets only a node.
    pub needs_agent: bool,
    bind: Option<IpAddr>,
    allow: Vec<Cidr>,
    base_port: u16,
    postgres_port: u16,
    dir: Option<PathBuf>,
    /// Whether `dir` is deleted when the command ends.
    pub is_rehearsal: bool,
    external: Option<ExternalServer>,
    node: Layout,
    agent: Layout,
}

impl Machine {
    /// Fills in the defaults, and changes nothing. Without `external`, the agent runs its own PostgreSQL.
    pub fn new(options: &Options, external: Option<ExternalServer>) -> Result<Machine, Failure> {
        let service = if external.is_some() { Service::ExternalAgent } else { Service::Agent };
        Machine::with_agent(options, service, external)
    }

    /// Like [`Machine::new`], but expects the agent whose package is installed. A recovery starts no agent for an
    /// external server, but must give the store's files to that agent's user.
    pub fn for_recovery(options: &Options) -> Result<Machine, Failure> {
        let is_installed = |service: Service| process::systemctl(&["cat", service.name()]).is_ok();
        let is_external =
            options.dir.is_none() && !is_installed(Service::Agent) && is_installed(Service::ExternalAgent);
        Machine::with_agent(options, if is_external { Service::ExternalAgent } else { Service::Agent }, None)
    }

    /// A machine that listens on free ports of the loopback address, and keeps every file in `dir`.
    pub fn for_rehearsal(dir: &Path) -> Result<Machine, Failure> {
        let (ports, span) = (reeve_local::free_ports(40)?, usize::from(AGENT_HTTP));
        let adjacent = ports.windows(span + 1).find(|some| some[span] == some[0] + AGENT_HTTP);
        let base_port = adjacent.context("no adjacent ports are free")?[0];
        let options = Options {
            host: Some(Ipv4Addr::LOCALHOST.to_string()),
            bind: None,
            allow: Vec::new(),
            base_port,
            postgres_port: base_port + NODE_HTTP + 1,
            dir: Some(dir.to_owned()),
        };
        let mut machine = Machine::new(&options, None)?;
        machine.is_rehearsal = true;
        machine.account.context_file = dir.join("config/config.toml");
        Ok(machine)
    }

    fn with_agent(
        options: &Options,
        service: Service,
        external: Option<ExternalServer>,
    ) -> Result<Machine, Failure> {
        let dir = options.dir.as_deref().map(std::path::absolute).transpose().map_err(anyhow::Error::from)?;
        let (node, agent, account) = match &dir {
            Some(dir) => (
                Layout::in_folder(Service::Registry, dir.join("node")),
                Layout::in_folder(service, dir.join("agent")),
                Account::current()?,
            ),
            None => (Layout::system(Service::Registry)?, Layout::system(service)?, Account::behind_sudo()?),
        };
        let host = options.host.clone().or_else(host_name).ok_or_else(|| {
            Failure::usage("this machine has no usable host name", "").fix("add --host NAME, or --host IP")
        })?;
        let loopback = (host == "localhost").then_some(IpAddr::V4(Ipv4Addr::LOCALHOST));
        Ok(Machine {
            bind: options.bind.or_else(|| host.parse().ok()).or(loopback),
            host,
            account,
            bin_dir: None,
            needs_pgbackrest: true,
            needs_agent: true,
            allow: options.allow.clone(),
            base_port: options.base_port,
            postgres_port: options.postgres_port,
            dir,
            is_rehearsal: false,
            external,
            node,
            agent,
        })
    }

    /// The addresses at which clients and other nodes reach the node.
    pub fn advertised(&self) -> AdvertisedAddresses {
        let at = |offset: u16| address(&self.host, self.base_port + offset);
        AdvertisedAddresses { api: at(0), peer: at(PEER) }
    }

    pub fn listen(&self) -> ListenAddresses {
        ListenAddresses {
            api: self.public(self.base_port).to_string(),
            peer: self.public(self.base_port + PEER).to_string(),
            http: self.loopback(NODE_HTTP).to_string(),
        }
    }

    pub fn console_url(&self) -> String {
        format!("https://{}", address(&self.host, self.base_port + CONSOLE))
    }

    /// Whether this machine's agent runs its own PostgreSQL.
    pub fn runs_postgres(&self) -> bool {
        self.agent.service == Service::Agent
    }

    /// Whether `--allow` was left out, so that only this machine may connect to PostgreSQL.
    pub fn allows_only_itself(&self) -> bool {
        self.allow.is_empty()
    }

    /// The agent's default name. The registry lets an agent share the node's host only if the agent is named after it.
    pub fn agent_name(&self) -> String {
        agent_name::of_host(&self.host).map_or_else(|| "db1".to_owned(), String::from)
    }

    /// The name for the first agent of a new group, in a cluster where a lost agent may have the default name.
    pub fn agent_name_in(&self, group: &str) -> String {
        agent_name::of_group_on_host(group, &self.host).map_or_else(|| group.to_owned(), String::from)
    }

    /// The folder in which a command may keep files of its own: `--dir`, or the configuration's folder.
    pub fn folder(&self) -> &Path {
        self.dir.as_deref().or(self.node.config.parent()).unwrap_or(Path::new("/"))
    }

    /// The node's copy of the root key.
    pub fn root_key(&self) -> &Path {
        &self.node.root_key
    }

    /// Whether a node with data is installed.
    pub fn has_node(&self) -> bool {
        self.node.config.exists() && has_content(&self.node.state_dir.join("data"))
    }

    pub fn node_config(&self) -> &Path {
        &self.node.config
    }

    /// The configuration files, keys and data folders that a node or an agent already has on this machine.
    pub fn existing_files(&self) -> Vec<PathBuf> {
        let files = [&self.node.config, &self.node.root_key, &self.agent.config];
        let files = files.into_iter().filter(|file| file.exists());
        let folders =
            [&self.node.state_dir, &self.agent.state_dir].into_iter().filter(|dir| has_content(dir));
        files.chain(folders).cloned().collect()
    }

    /// Checks the programs, systemd, the ports and the folder store, and returns each problem. Skips the checks for a
    /// node or an agent that an earlier run has installed.
    pub fn check(&self, store: Option<&Path>, is_dry_run: bool) -> Vec<Failure> {
        let mut results =
            vec![self.node.program().map(drop), checks::resolve(&self.host).map(drop), self.account.check()];
        match &self.dir {
            Some(dir) => {
                results.push(checks::writable(dir));
                results.extend(geteuid().is_root().then(|| checks::reachable(&self.agent.state_dir)));
            }
            None => results.extend([checks::systemd(), self.check_password_source()]),
        }
        let mut ports = Vec::new();
        if !self.has_node() {
            ports.extend([0, PEER, CONSOLE].map(|offset| (self.public(self.base_port + offset), "--port")));
            ports.push((self.loopback(NODE_HTTP), "--port"));
        }
        if self.needs_agent
            && !self.agent.config.exists()
            && (self.runs_postgres() || self.external.is_some())
        {
            ports.push((self.loopback(AGENT_HTTP), "--port"));
            if self.external.is_none() && !self.takes_over() {
                if ports.iter().any(|(address, _)| address.port() == self.postgres_port) {
                    let what = format!("Reeve needs port {} for itself", self.postgres_port);
                    results.push(Err(Failure::usage(what, "").fix("choose another --postgres-port")));
                }
                ports.push((self.public(self.postgres_port), "--postgres-port"));
            }
            let agent = self.new_agent(&self.agent_name(), "", "");
            let mut flags = Vec::from_iter(is_dry_run.then_some("--no-trial"));
            flags.extend((!self.needs_pgbackrest).then_some("--no-pitr"));
            // A takeover's plan checks the agent, with the server's own programs.
            if !self.takes_over() {
                results.push(checks::agent(&self.agent, &agent, self.advertised().api, &flags));
            }
        }
        results.extend(ports.into_iter().map(|(address, flag)| checks::port(address, flag)));
        results.extend(store.map(|folder| folder_store::check(folder, &self.node, &self.agent)));
        let mut problems: Vec<Failure> = results.into_iter().filter_map(Result::err).collect();
        problems.dedup();
        problems
    }

    pub fn has_external_server(&self) -> bool {
        self.external.is_some()
    }

    /// Whether a folder is on the same file system as the node's or the agent's data.
    pub fn shares_disk_with(&self, folder: &Path) -> bool {
        let device = |path: &Path| checks::nearest_existing(path).metadata().map(|found| found.dev()).ok();
        let data = [&self.node.state_dir, &self.agent.state_dir].into_iter().chain(&self.agent.postgres_dir);
        data.map(|dir| device(dir)).any(|found| found == device(folder))
    }

    /// Creates and locks [`Machine::folder`]. A second command cannot take the lock until the returned file is dropped.
    pub fn lock(&self) -> Result<File, Failure> {
        lock_folder(self.folder())
    }

    /// Installs the node from the folder `from`, and enables the console. `cluster init` or `cluster snapshot restore`
    /// must have written that folder, using the addresses of [`Machine::advertised`]. The folder's own `registry.toml`
    /// is not read.
    pub fn install_node(&self, cluster: &str, from: &Path, node_id: u64) -> Result<(), Failure> {
        let (cluster, id) = (cluster.to_owned(), i64::try_from(node_id).context("the node's id")?);
        let console = self.public(self.base_port + CONSOLE).to_string();
        let mut settings = toml! {
            cluster = cluster
            node_id = id
            [web]
            listen = console
        };
        let serializing = "serializing the node's addresses";
        settings.insert("listen".to_owned(), Value::try_from(self.listen()).context(serializing)?);
        settings.insert("advertise".to_owned(), Value::try_from(self.advertised()).context(serializing)?);
        let root_key = invite::read(&from.join("root.key"))?;
        join::install_node(&self.node, &settings, &root_key, &from.join(format!("n{node_id}")))
    }

    /// Lets both services write to a folder store. Call it before [`Machine::start_agent`]. It restarts a running
    /// node, so call [`Machine::start_node`] afterwards to wait for the node.
    pub fn share_store(&self, folder: &Path) -> Result<(), Failure> {
        folder_store::share(folder, &self.node, &self.agent)
    }

    /// Starts the node unless it is running, and waits until the cluster has a leader.
    pub fn start_node<'a>(
        &'a self,
        admin: &'a dyn Caller,
    ) -> LocalBoxFuture<'a, Result<v1::GetClusterResponse, Failure>> {
        Box::pin(async move {
            self.start(&self.node)?;
            self.wait(&self.node, admin, async || {
                let request = admin.ask(v1::GetClusterRequest::default());
                let cluster = admin.api()?.cluster().get_cluster(request).await?.into_inner();
                Ok((cluster.leader_id != 0).then_some(cluster))
            })
            .await
        })
    }

    /// Waits until the node has raised the cluster version to this release's.
    pub fn wait_for_newest_version<'a>(
        &'a self,
        admin: &'a dyn Caller,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            self.wait(&self.node, admin, async || {
                let request = admin.ask(v1::GetClusterRequest::default());
                let cluster = admin.api()?.cluster().get_cluster(request).await?.into_inner();
                Ok((cluster.cluster_version >= Versions::KNOWN.max).then_some(()))
            })
            .await
        })
    }

    /// Stops the detached agent, its PostgreSQL and the node.
    pub fn stop(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(dir) = self.dir.as_deref() else {
                return;
            };
            for layout in [&self.agent, &self.node] {
                Detached::new(layout, dir).stop().await;
            }
        })
    }

    /// Joins the agent to the cluster, starts it, and waits until it is ready. An agent that has already joined keeps
    /// its name and its group. Returns the agent's group.
    pub fn start_agent<'a>(
        &'a self,
        admin: &'a dyn Caller,
        name: &'a str,
        region: &'a str,
        group: &'a str,
    ) -> LocalBoxFuture<'a, Result<v1::Group, Failure>> {
        Box::pin(async move {
            let name = setting(&self.agent.config, "name")?.unwrap_or_else(|| name.to_owned());
            if !self.agent.state_dir.join("agent/identity/agent.crt").exists() {
                // Each invitation needs a request id of its own.
                let token =
                    TokenOptions { ttl: TOKEN_TTL, is_dry_run: false, request_id: &reeve_client::request_id };
                let mut invited = self.new_agent(&name, region, group).invite(token, admin).await?;
                // `folder_store::share` prepares this machine's store. After a loss, other stores may be gone.
                invited.invitation.folder_stores.clear();
                join::install(&self.agent, &invited.invitation, admin)?;
            }
            self.start(&self.agent)?;
            let is_ready = |member: &v1::Member| {
                member.name == name
                    && member.state() == v1::member::State::Ready
                    && member.last_seen.is_some()
            };
            self.wait(&self.agent, admin, async || {
                let request = admin.ask(v1::ListGroupsRequest::default());
                let groups = admin.api()?.groups().list_groups(request).await?.into_inner().groups;
                Ok(groups.into_iter().find(|group| group.members.iter().any(is_ready)))
            })
            .await
        })
    }

    /// Plans the takeover of this machine's server for `group`, or for the external group of this machine's agent.
    /// Changes nothing. Call it before [`Machine::check`].
    pub fn plan_takeover(&mut self, group: &str, options: &takeover::Options) -> Result<Takeover, Failure> {
        let agent = Agent::new(self.agent.clone(), self.dir.clone());
        let external = agent.external_config()?;
        let of_external = |key: &str| Some(string(external.as_ref()?, key)).filter(|text| !text.is_empty());
        let name = of_external("name").map_or_else(|| self.agent_name(), str::to_owned);
        let mut settings = self.new_agent(&name, "", group).settings(vec![self.advertised().api]);
        if let Some(host) = of_external("postgres.advertise_host").or(of_external("external.host")) {
            // The group keeps its address, so the certificate is checked for that name.
            let host = host.to_owned();
            let address = toml! {
                [postgres]
                advertise_host = host
            };
            merge(&mut settings, &address);
        }
        let ca_file = of_external("external.ca_file").map(Path::new);
        let ca = ca_file.and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        let target = Target {
            group: of_external("external.group").unwrap_or(group),
            settings: &settings,
            converts: external.is_some().then_some(ca.as_str()),
            folder_stores: &[],
        };
        let planned = Takeover::plan(agent, &target, options)?;
        self.agent.postgres_dir = Some(planned.data_dir().to_owned());
        Ok(planned)
    }

    fn takes_over(&self) -> bool {
        self.agent.postgres_dir.is_some()
    }

    /// Like [`Machine::start_agent`], for an agent that takes this machine's server over.
    pub fn take_over<'a>(
        &'a self,
        takeover: &'a mut Takeover,
        admin: &'a dyn Caller,
        region: &'a str,
    ) -> LocalBoxFuture<'a, Result<v1::Group, Failure>> {
        Box::pin(async move {
            let mut invitation = None;
            if !takeover.has_joined()? {
                self.wait_for_newest_version(admin).await?;
                // A group whose server was given back keeps its name, and so does its agent.
                let mut number = 1;
                while takeover.is_unnamed() && invite::existing(takeover.group(), admin).await?.is_some() {
                    number += 1;
                    let group = format!("{region}-{number}");
                    let name = self.agent_name_in(&group);
                    takeover.rename(group, name);
                }
                let new = self.new_agent(takeover.agent_name(), region, takeover.group());
                let token =
                    TokenOptions { ttl: TOKEN_TTL, is_dry_run: false, request_id: &reeve_client::request_id };
                invitation = Some(new.invite(token, admin).await?.invitation);
            }
            takeover.run(invitation, admin)?;
            self.start_agent(admin, takeover.agent_name(), region, takeover.group()).await
        })
    }

    /// How to stop and start the services. `None` if systemd runs them.
    pub fn instructions(&self) -> Option<String> {
        let dir = self.dir.as_deref()?;
        let [node, agent] = [&self.node, &self.agent].map(|layout| Detached::new(layout, dir));
        if !self.agent.config.exists() {
            return Some(format!(
                "The node will not start automatically after a reboot. Stop it with:\n  {}\nStart it with:\n  {}",
                node.stop_command(),
                node.start_command()
            ));
        }
        Some(format!(
            "The node and the agent will not start automatically after a reboot. Stop them with:\n  {}\n  {}\n\
             Start them with:\n  {}\n  {}",
            agent.stop_command(),
            node.stop_command(),
            node.start_command(),
            agent.start_command()
        ))
    }

    fn public(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.bind.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), port)
    }

    fn loopback(&self, offset: u16) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.base_port + offset))
    }

    fn new_agent(&self, name: &str, region: &str, group: &str) -> NewAgent {
        NewAgent {
            name: name.to_owned(),
            region: region.to_owned(),
            group: group.to_owned(),
            host: self.host.clone(),
            bind: self.bind,
            port: self.postgres_port,
            http: self.loopback(AGENT_HTTP).to_string(),
            allow: self.allowlist(),
            bin_dir: self.bin_dir.clone(),
            external: self.external.clone(),
            takes_over: self.takes_over(),
        }
    }

    /// Returns the networks of `--allow` plus this machine's own addresses, so that `reeve psql` can connect from here.
    fn allowlist(&self) -> Vec<Cidr> {
        let targets = checks::resolve(&self.host).unwrap_or_default();
        let sources = targets.iter().filter_map(|target| source_address(*target));
        let own = sources.chain(targets.iter().copied()).chain([IpAddr::V4(Ipv4Addr::LOCALHOST)]);
        let mut allow: Vec<Cidr> = own.filter_map(|ip| Cidr::parse(&ip.to_string()).ok()).collect();
        allow.extend(&self.allow);
        allow.sort();
        allow.dedup();
        allow
    }

    fn check_password_source(&self) -> Result<(), Failure> {
        if !self.external.as_ref().is_some_and(|server| server.settings.contains_key("password_env")) {
            return Ok(());
        }
        let why = "a systemd service does not inherit your environment";
        Err(Failure::usage("--password-env cannot be used", why).fix("use --password-file"))
    }

    fn start(&self, layout: &Layout) -> Result<(), Failure> {
        match &self.dir {
            Some(dir) => Detached::new(layout, dir).start(),
            None => process::enable(layout.service, "start"),
        }
    }

    /// Polls until `poll` returns a value. Gives up at `--timeout`, or when a detached process has exited.
    async fn wait<T>(
        &self,
        layout: &Layout,
        admin: &dyn Caller,
        mut poll: impl AsyncFnMut() -> Result<Option<T>, Failure>,
    ) -> Result<T, Failure> {
        let (unit, began) = (layout.service.name(), Instant::now());
        let detached = self.dir.as_deref().map(|dir| Detached::new(layout, dir));
        let log = detached
            .as_ref()
            .map_or(format!("`journalctl -u {unit}`"), |process| process.log.display().to_string());
        let fix = match self.is_rehearsal {
            true => "fix the cause, then run the command again".to_owned(),
            false => format!("read {log}, then run the command again"),
        };
        loop {
            let why = match poll().await {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => String::new(),
                Err(failure) if failure.exit == Exit::Unavailable || began.elapsed() < STARTING => {
                    failure.what
                }
                Err(failure) => return Err(failure),
            };
            tokio::time::sleep(POLL).await;
            if let Some(process) = detached.as_ref().filter(|process| !process.is_running()) {
                // A rehearsal deletes the log with its folder.
                let log = fs::read_to_string(&process.log).unwrap_or_default();
                let error = log.lines().rev().find_map(|line| line.strip_prefix("Error: "));
                return Err(Failure::error(format!("{unit} has exited"), error.unwrap_or_default()).fix(fix));
            }
            if began.elapsed() > admin.wait_timeout() {
                return Err(Failure::new(Exit::TimedOut, format!("{unit} is not ready"), why).fix(fix));
            }
        }
    }
}

/// The text of a setting such as `advertise.api`. `None` if the file or the setting is missing.
pub(crate) fn setting(config: &Path, key: &str) -> Result<Option<String>, Failure> {
    let text = join::read_if_exists(config)?.unwrap_or_default();
    let settings: Table =
        toml::from_str(&text).with_context(|| format!("cannot read {}", config.display()))?;
    Ok(join::get(&settings, key).and_then(Value::as_str).map(str::to_owned))
}

/// Whether the folder holds anything. A newly mounted disk counts as empty.
fn has_content(folder: &Path) -> bool {
    fs::read_dir(folder).into_iter().flatten().flatten().any(|entry| entry.file_name() != "lost+found")
}

/// The machine's full host name, or else its short one.
fn host_name() -> Option<String> {
    let full = Command::new("hostname").arg("--fqdn").output().ok().filter(|output| output.status.success());
    let name = full.map(|output| output.stdout).or_else(|| fs::read("/proc/sys/kernel/hostname").ok())?;
    parse_host(&String::from_utf8_lossy(&name)).ok()
}

/// The address from which this machine would connect to `target`. Connecting a UDP socket sends nothing.
fn source_address(target: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect((target, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(dir: &Path, host: &str) -> Machine {
        let options = Options {
            host: Some(host.to_owned()),
            bind: None,
            allow: vec![Cidr::parse("10.0.0.0/8").unwrap()],
            base_port: 8400,
            postgres_port: 5432,
            dir: Some(dir.to_owned()),
        };
        Machine::new(&options, None).unwrap()
    }

    #[test]
    fn the_addresses_are_derived_from_the_host_and_the_base_port() {
        for (host, listen, peer, agent) in [
            ("db7.example", "0.0.0.0:8400", "db7.example:8401", "db7"),
            ("localhost", "127.0.0.1:8400", "localhost:8401", "localhost"),
            ("::1", "[::1]:8400", "[::1]:8401", "db1"),
        ] {
            let machine = machine(Path::new("/srv/reeve"), host);
            assert_eq!(
                [machine.listen().api, machine.advertised().peer, machine.agent_name()],
                [listen, peer, agent]
            );
        }
    }

    #[test]
    fn this_machine_is_always_on_the_allowlist() {
        let allow = machine(Path::new("/srv/reeve"), "127.0.1.1").allowlist();
        assert_eq!(allow, ["10.0.0.0/8", "127.0.0.1", "127.0.1.1"].map(|text| Cidr::parse(text).unwrap()));
    }

    #[test]
    fn leftover_data_is_detected_and_the_lock_blocks_a_second_command() {
        let dir = tempfile::tempdir().unwrap();
        let machine = machine(dir.path(), "127.0.0.1");
        fs::create_dir_all(dir.path().join("node/lost+found")).unwrap();
        assert!(machine.existing_files().is_empty());
        fs::create_dir_all(dir.path().join("agent/postgres")).unwrap();
        assert_eq!(machine.existing_files(), [dir.path().join("agent")]);
        assert!(!machine.has_node());
        let _held = machine.lock().unwrap();
        assert_eq!(machine.lock().unwrap_err().exit, Exit::Conflict);
    }
}
