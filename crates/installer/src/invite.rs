//! Creates the invitation for a registry node or an agent.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::future::{LocalBoxFuture, join_all};
use reeve_bootstrap::tables::{merge, table};
use reeve_cli_core::Caller;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_client::grpc::Api;
use reeve_client::{Credentials, v1};
use reeve_domain::values::Cidr;
use toml::{Table, toml};

use crate::address::{address, listen, parse_host};
use crate::invitation::{FolderStore, Invitation, Role};
use crate::machine::CONSOLE;

/// How long to wait for a response from a node that may be down, or a cluster that may not exist yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a new group's primary to report that PostgreSQL has started. A standby cannot be invited
/// before that report.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(250);

/// How to create an invitation's join token.
#[derive(Clone, Copy)]
pub struct TokenOptions<'a> {
    pub ttl: Duration,
    pub is_dry_run: bool,
    /// Gives the id of the request. It is not called if no token is requested.
    pub request_id: &'a dyn Fn() -> String,
}

/// An invitation, and what the user should know about it.
pub struct Invited {
    pub invitation: Invitation,
    /// When the join token expires. A cluster's first node has no token.
    pub expire_time: Option<prost_types::Timestamp>,
    pub notes: Vec<String>,
}

/// A registry node that is to be invited.
pub struct NewNode {
    /// The folder that `cluster_init` wrote, or any folder with the cluster's root.key.
    pub dir: PathBuf,
    pub host: String,
    pub bind: Option<IpAddr>,
    pub port: u16,
    pub peer_port: u16,
    /// The port of the console. If `None`, the node serves the console only if another node does.
    pub console_port: Option<u16>,
    /// The address for probes and metrics.
    pub http: Option<SocketAddr>,
}

impl NewNode {
    /// Creates the node's invitation. If the cluster does not run yet, the node is its first, and creates it.
    pub fn invite<'a>(
        &'a self,
        options: TokenOptions<'a>,
        caller: &'a dyn Caller,
    ) -> LocalBoxFuture<'a, Result<Invited, Failure>> {
        Box::pin(invite_node(self, options, caller))
    }

    fn http(&self) -> SocketAddr {
        self.http.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 7403)))
    }

    fn other_ports(&self) -> [u16; 3] {
        [self.port, self.peer_port, self.http().port()]
    }

    /// The port that `reeve setup` would choose, or else the next one that this node does not use.
    fn default_console_port(&self) -> Option<u16> {
        (self.port.saturating_add(CONSOLE)..=u16::MAX).find(|port| !self.other_ports().contains(port))
    }

    fn listen_at(&self, port: u16) -> String {
        match self.bind {
            Some(ip) => SocketAddr::new(ip, port).to_string(),
            None => listen(None, &address(&self.host, port)),
        }
    }

    /// The node's configuration, without paths.
    fn settings(&self, cluster: &v1::GetClusterResponse, console_port: Option<u16>) -> Table {
        let [api, peer] = [self.port, self.peer_port].map(|port| address(&self.host, port));
        let [listen_api, listen_peer] = [self.port, self.peer_port].map(|port| self.listen_at(port));
        let (seeds, name, http) = (api_addresses(cluster), cluster.cluster.clone(), self.http().to_string());
        let mut settings = toml! {
            cluster = name
            [listen]
            api = listen_api
            peer = listen_peer
            http = http
            [advertise]
            api = api
            peer = peer
            [seeds]
            api = seeds
        };
        self.add_console(&mut settings, console_port);
        settings
    }

    fn add_console(&self, settings: &mut Table, port: Option<u16>) {
        if let Some(console) = port.map(|port| self.listen_at(port)) {
            let web = toml! {
                [web]
                listen = console
            };
            merge(settings, &web);
        }
    }
}

async fn invite_node(
    new: &NewNode,
    options: TokenOptions<'_>,
    caller: &dyn Caller,
) -> Result<Invited, Failure> {
    if let Some(port) = new.console_port.filter(|port| new.other_ports().contains(port)) {
        let failure = Failure::usage(format!("the node needs port {port} for another listener"), "");
        return Err(failure.fix("choose another --console-port"));
    }
    let dir = &new.dir;
    let root_key = read(&dir.join("root.key")).map_err(|error| {
        Failure::usage("the root key was not found", format!("{error:#}"))
            .fix("name a folder that holds the cluster's root.key with --dir")
    });
    let bootstrap = dir.join("n1/data/bootstrap.json");
    let is_pending = bootstrap.exists();
    if is_pending && !is_running(caller).await? {
        return first_node(new, root_key?);
    }
    let root_key = match needs_first_file(caller).await {
        Ok(true) => root_key?,
        // The new node gets its keys from the cluster's key provider, so the invitation needs no root key.
        Ok(false) => String::new(),
        Err(failure) => return Err(root_key.err().unwrap_or(failure)),
    };
    let cluster = cluster(caller).await?;
    if is_pending {
        let pending: serde_json::Value = serde_json::from_str(&read(&bootstrap)?).unwrap_or_default();
        if pending["cluster_id"] != cluster.cluster_id.as_str() {
            let what = format!("{} is not the folder of cluster {}", dir.display(), cluster.cluster);
            let failure = Failure::usage(what, "the context names another cluster");
            return Err(
                failure.fix("choose the right folder with --dir, or the right cluster with --context")
            );
        }
        // The cluster exists now, so wipe bootstrap.json.
        // Using it again would create a second cluster with the same id.
        if !options.is_dry_run {
            reeve_storage::files::wipe(&bootstrap)
                .with_context(|| format!("removing {}", bootstrap.display()))?;
        }
    }

    let console_port = match new.console_port {
        None if serves_console(&cluster, caller).await => new.default_console_port(),
        chosen => chosen,
    };
    let stores = list_stores(caller).await?;
    let order = v1::CreateJoinTokenRequest { role: v1::Role::Node.into(), ..Default::default() };
    let (token, expire_time) = token(order, options, caller).await?;
    let api = address(&new.host, new.port);
    let mut notes = Vec::new();
    for id in cluster.nodes.iter().filter(|node| node.api_address == api).map(|node| node.id) {
        notes.push(format!(
            "node {id} already has this address; if that node's data is lost, run \
             `reeve cluster remove-node {id}` after the host has joined"
        ));
    }
    if let Some(port) = console_port {
        notes.push(format!("the node will serve the console at https://{}", address(&new.host, port)));
    }
    let settings = new.settings(&cluster, console_port);
    let mut invitation = Invitation::new(settings, Role::Node { root_key, token });
    invitation.folder_stores = stores.iter().filter_map(writable_folder).collect();
    Ok(Invited { invitation, expire_time, notes })
}

/// Whether any node that responds serves the console.
async fn serves_console(cluster: &v1::GetClusterResponse, caller: &dyn Caller) -> bool {
    let serves = |node: &v1::GetClusterResponse| node.vitals.as_ref().is_some_and(|own| own.serves_console);
    if serves(cluster) {
        return true;
    }
    let Ok(context) = caller.selected_context() else {
        return false;
    };
    let Ok(credentials) = Credentials::from_files(&context.cert, &context.key, &context.ca) else {
        return false;
    };
    let addresses = api_addresses(cluster);
    let answers = join_all(addresses.iter().map(|node| probe(node, &credentials, caller))).await;
    answers.iter().flatten().any(serves)
}

/// One node's own status. `None` if the node does not respond.
async fn probe(node: &str, credentials: &Credentials, caller: &dyn Caller) -> Option<v1::GetClusterResponse> {
    let api = Api::connect(&[node.to_owned()], credentials).ok()?;
    let mut client = api.cluster();
    let call = client.get_cluster(caller.ask(v1::GetClusterRequest::default()));
    Some(tokio::time::timeout(PROBE_TIMEOUT, call).await.ok()?.ok()?.into_inner())
}

async fn list_stores(caller: &dyn Caller) -> Result<Vec<v1::Store>, Failure> {
    let request = caller.ask(v1::ListStoresRequest::default());
    Ok(caller.api()?.backups().list_stores(request).await?.into_inner().stores)
}

/// The store, if it is a folder that the cluster writes to.
fn writable_folder(store: &v1::Store) -> Option<FolderStore> {
    let path = store.url.strip_prefix("file://").filter(|_| !store.read_only)?;
    let has_registry_backup = store.registry_backups.as_ref().is_some_and(|own| own.newest_time.is_some());
    Some(FolderStore { path: path.into(), has_backups: store.backups > 0 || has_registry_backup })
}

fn first_node(new: &NewNode, root_key: String) -> Result<Invited, Failure> {
    let dir = new.dir.join("n1");
    let config = dir.join("registry.toml");
    let mut settings: Table =
        toml::from_str(&read(&config)?).with_context(|| config.display().to_string())?;
    settings.retain(|key, _| !matches!(key, "node_id" | "data_dir" | "identity" | "keys"));
    let api = settings.get("advertise").and_then(|table| table.get("api")?.as_str());
    let first = api.and_then(|api| parse_host(api.rsplit_once(':')?.0).ok()).unwrap_or_default();
    if first != new.host {
        let why = format!("the cluster's first node, {first}, does not answer");
        let failure = Failure::new(Exit::Unavailable, format!("{} was not invited", new.host), why);
        return Err(failure.fix(format!("invite {first} first; if it has joined, run `reeve doctor`")));
    }
    if let Some(toml::Value::Table(listen)) = settings.get_mut("listen") {
        for (key, value) in listen {
            let port = value.as_str().and_then(|at| at.parse::<SocketAddr>().ok()).map(|at| at.port());
            let chosen = match key.as_str() {
                "http" => new.http,
                _ => new.bind.zip(port).map(SocketAddr::from),
            };
            if let Some(chosen) = chosen {
                *value = chosen.to_string().into();
            }
        }
    }
    new.add_console(&mut settings, new.console_port);
    let notes = vec![format!("{first} is the first node, and will create the cluster")];
    let role = Role::FirstNode {
        root_key,
        cert: read(&dir.join("node.crt"))?,
        key: read(&dir.join("node.key.pem"))?,
        ca: read(&dir.join("root.crt"))?,
        bootstrap: read(&dir.join("data/bootstrap.json"))?,
    };
    Ok(Invited { invitation: Invitation::new(settings, role), expire_time: None, notes })
}

/// The details of an external server that go into an invitation. They do not include the password.
#[derive(Clone)]
pub struct ExternalServer {
    /// The table `[external]`, without `ca_file`.
    pub settings: Table,
    pub ca_pem: String,
    /// The parts of the URL that the agent ignores.
    pub unused: Vec<&'static str>,
}

/// An agent that is to be invited.
pub struct NewAgent {
    pub name: String,
    pub region: String,
    pub group: String,
    pub host: String,
    pub bind: Option<IpAddr>,
    /// PostgreSQL's port.
    pub port: u16,
    /// The address for probes and metrics.
    pub http: String,
    pub allow: Vec<Cidr>,
    /// The folder with PostgreSQL's programs. If `None`, the agent uses the newest installed version.
    pub bin_dir: Option<PathBuf>,
    pub external: Option<ExternalServer>,
    /// Whether the agent takes over the server that runs on its host.
    pub takes_over: bool,
}

impl NewAgent {
    /// Creates the agent's join token, and returns its invitation.
    pub fn invite<'a>(
        &'a self,
        options: TokenOptions<'a>,
        caller: &'a dyn Caller,
    ) -> LocalBoxFuture<'a, Result<Invited, Failure>> {
        Box::pin(self.invited(options, caller))
    }

    async fn invited(&self, options: TokenOptions<'_>, caller: &dyn Caller) -> Result<Invited, Failure> {
        if self.takes_over {
            return self.invited_to_take_over(options, caller).await;
        }
        let NewAgent { name, group, external, .. } = self;
        let primary = match external {
            Some(_) => existing(group, caller).await?.map(|found| found.primary),
            None => primary(group, name, caller).await?,
        };
        let cluster = cluster(caller).await?;
        let settings = self.settings(api_addresses(&cluster));
        let stores = if external.is_some() { list_stores(caller).await? } else { Vec::new() };
        let order = v1::CreateJoinTokenRequest {
            role: v1::Role::Agent.into(),
            name: name.clone(),
            region: self.region.clone(),
            group: group.clone(),
            external: external.is_some(),
            ..Default::default()
        };
        let (token, expire_time) = token(order, options, caller).await?;
        let other = primary.as_ref().filter(|primary| *primary != name);
        let mut notes = vec![match (other, external) {
            (Some(primary), None) => format!("{name} joins group {group} as a standby of {primary}"),
            (None, None) => format!("{name} joins group {group} as its primary"),
            (Some(acting), Some(_)) => {
                format!("{name} joins the external group {group} as a spare for {acting}")
            }
            (None, Some(_)) => format!("{name} joins the external group {group} as its acting agent"),
        }];
        let Some(server) = external else {
            let is_primary = primary.as_ref() == Some(name);
            let invitation = Invitation::new(settings, Role::Agent { token, is_primary });
            return Ok(Invited { invitation, expire_time, notes });
        };
        if !server.unused.is_empty() {
            notes.push(format!("the agent does not use the URL's {}", server.unused.join(", ")));
        }
        let mut invitation =
            Invitation::new(settings, Role::ExternalAgent { token, server_ca: server.ca_pem.clone() });
        let in_region = stores.iter().filter(|store| store.region == self.region);
        invitation.folder_stores = in_region.filter_map(writable_folder).collect();
        let (cluster_id, group) = (cluster.cluster_id, group.clone());
        invitation.optional_settings = toml! {
            [external]
            cluster_id = cluster_id
            group = group
        };
        Ok(Invited { invitation, expire_time, notes })
    }

    async fn invited_to_take_over(
        &self,
        options: TokenOptions<'_>,
        caller: &dyn Caller,
    ) -> Result<Invited, Failure> {
        let NewAgent { name, group, .. } = self;
        let found = existing(group, caller).await?;
        if found.as_ref().is_some_and(|found| found.fenced) {
            let why = format!("group {group} is fenced, as it is after its server was given back");
            let failure = Failure::new(Exit::Conflict, format!("{name} was not invited"), why);
            return Err(failure.fix("choose a new --group and a new --name"));
        }
        let mut settings = self.settings(api_addresses(&cluster(caller).await?));
        let converts = found.as_ref().and_then(|found| Some(found.external.as_ref()?.server_ca_pem.clone()));
        let (mut stores, mut notes) =
            (Vec::new(), vec![format!("{name} takes over its server for group {group}")]);
        if let Some(found) = found.as_ref().filter(|_| converts.is_some()) {
            let acting = found.members.iter().find(|member| member.name == found.primary);
            merge(
                &mut settings,
                &advertising(acting.map(|member| member.endpoints.as_slice()).unwrap_or_default()),
            );
            stores = list_stores(caller).await?;
            notes.push(format!("{group} then stops being external, and its present agents are removed"));
        }
        let order = v1::CreateJoinTokenRequest {
            role: v1::Role::Agent.into(),
            name: name.clone(),
            region: self.region.clone(),
            group: group.clone(),
            take_over: true,
            ..Default::default()
        };
        let (token, expire_time) = token(order, options, caller).await?;
        let mut invitation =
            Invitation::new(settings, Role::TakeOver { token, group: group.clone(), converts });
        let in_region = stores.iter().filter(|store| store.region == self.region);
        invitation.folder_stores = in_region.filter_map(writable_folder).collect();
        Ok(Invited { invitation, expire_time, notes })
    }

    /// The agent's configuration, without paths.
    pub(crate) fn settings(&self, nodes: Vec<String>) -> Table {
        let (name, host, http) = (self.name.clone(), self.host.clone(), self.http.clone());
        let ip = self.bind.or_else(|| self.host.parse().ok());
        let listen = ip.map_or("*".to_owned(), |ip| ip.to_string());
        let mut settings = toml! {
            name = name
            [registry]
            nodes = nodes
            [http]
            listen = http
        };
        let Some(server) = &self.external else {
            let port = i64::from(self.port);
            let allowed: Vec<String> = self.allow.iter().map(Cidr::to_string).collect();
            settings.extend(toml! {
                [postgres]
                listen = listen
                port = port
                advertise_host = host
                default_cidrs = allowed
            });
            if let Some((bin_dir, Some(postgres))) =
                self.bin_dir.as_ref().zip(settings.get_mut("postgres").map(toml::Value::as_table_mut))
            {
                postgres.insert("bin_dir".to_owned(), bin_dir.display().to_string().into());
            }
            return settings;
        };
        settings.insert("external".to_owned(), server.settings.clone().into());
        settings.extend(toml! {
            [postgres]
            mode = "external"
            [transfer]
            host = host
            listen = listen
        });
        settings
    }
}

/// The settings with which an agent advertises these endpoints, so that the tenants' URLs stay the same. The first
/// endpoint is that of the default network.
fn advertising(endpoints: &[v1::Endpoint]) -> Table {
    let Some((first, others)) = endpoints.split_first() else {
        return Table::new();
    };
    let (network, host, port) = (first.network.clone(), first.host.clone(), i64::from(first.port));
    let mut postgres = toml! {
        network = network
        advertise_host = host
        advertise_port = port
    };
    let address = |endpoint: &v1::Endpoint| {
        let (host, port) = (endpoint.host.clone(), i64::from(endpoint.port));
        let address = toml! {
            host = host
            port = port
        };
        (endpoint.network.clone(), toml::Value::Table(address))
    };
    if !others.is_empty() {
        postgres.insert("networks".to_owned(), table(others.iter().map(address)));
    }
    Table::from_iter([("postgres".to_owned(), toml::Value::Table(postgres))])
}

/// Whether a new node needs the root.key that the cluster was created with.
async fn needs_first_file(caller: &dyn Caller) -> Result<bool, Failure> {
    Ok(caller.api()?.keys().list_keys(caller.ask(v1::ListKeysRequest {})).await?.into_inner().first_file)
}

pub(crate) async fn existing(group: &str, caller: &dyn Caller) -> Result<Option<v1::Group>, Failure> {
    let request = v1::GetGroupRequest { group: group.to_owned(), ..Default::default() };
    match caller.api()?.groups().get_group(caller.ask(request)).await.map_err(Failure::from) {
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        found => Ok(found?.into_inner().group),
    }
}

/// The name of the group's primary, or `None` if `invited` will be the group's first primary.
///
/// This function waits until the primary has started PostgreSQL at least once, because a standby cannot join earlier.
async fn primary(group: &str, invited: &str, caller: &dyn Caller) -> Result<Option<String>, Failure> {
    let began = Instant::now();
    loop {
        let Some(found) = existing(group, caller).await? else {
            return Ok(None);
        };
        if found.external.is_some() {
            let why = format!("{group} is an external group");
            let failure = Failure::new(Exit::Conflict, format!("{invited} was not invited"), why);
            return Err(failure.fix("invite a spare agent with --external, take its server over with --take-over, or choose another --group"));
        }
        let mut members = found.members.iter();
        if members.any(|member| member.name == found.primary && !member.postgres_version.is_empty()) {
            return Ok(Some(found.primary));
        }
        if found.primary == invited {
            return Ok(None);
        }
        if began.elapsed() > caller.timeout().unwrap_or(PRIMARY_TIMEOUT) {
            let why = format!("the primary of {group}, {}, has never started", found.primary);
            let failure = Failure::new(Exit::Conflict, format!("{invited} was not invited"), why);
            return Err(failure.fix("start that agent first"));
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn is_running(caller: &dyn Caller) -> Result<bool, Failure> {
    caller.api()?;
    let answer = tokio::time::timeout(PROBE_TIMEOUT, cluster(caller)).await;
    Ok(matches!(answer, Ok(Ok(_))))
}

async fn cluster(caller: &dyn Caller) -> Result<v1::GetClusterResponse, Failure> {
    let stale = v1::ReadLevel { level: Some(v1::read_level::Level::Stale(v1::read_level::Stale {})) };
    let request = v1::GetClusterRequest { read: Some(stale), ..Default::default() };
    Ok(caller.api()?.cluster().get_cluster(caller.ask(request)).await?.into_inner())
}

fn api_addresses(cluster: &v1::GetClusterResponse) -> Vec<String> {
    let mut addresses: Vec<String> = cluster.nodes.iter().map(|node| node.api_address.clone()).collect();
    addresses.retain(|address| !address.is_empty());
    addresses.sort();
    addresses.dedup();
    addresses
}

/// Creates a join token. Also returns when it expires.
async fn token(
    mut order: v1::CreateJoinTokenRequest,
    options: TokenOptions<'_>,
    caller: &dyn Caller,
) -> Result<(String, Option<prost_types::Timestamp>), Failure> {
    order.request_id = (options.request_id)();
    order.ttl = options.ttl.try_into().ok();
    order.validate_only = options.is_dry_run;
    let mut client = caller.api()?.access();
    let made = client.create_join_token(caller.ask(order)).await?.into_inner();
    Ok((made.token, made.expire_time))
}

pub(crate) fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::get;

    fn node(host: &str, port: u16, peer_port: u16, http: Option<&str>) -> NewNode {
        NewNode {
            dir: PathBuf::new(),
            host: host.to_owned(),
            bind: None,
            port,
            peer_port,
            console_port: None,
            http: http.map(|http| http.parse().unwrap()),
        }
    }

    #[test]
    fn the_console_listens_beside_the_api_on_a_port_of_its_own() {
        let cluster = v1::GetClusterResponse::default();
        for (new, expected) in [
            (node("n2.example", 7400, 7401, None), "0.0.0.0:7402"),
            (node("10.0.0.2", 8400, 8401, None), "10.0.0.2:8402"),
            (node("localhost", 8400, 8402, Some("127.0.0.1:8403")), "127.0.0.1:8404"),
        ] {
            let settings = new.settings(&cluster, new.default_console_port());
            assert_eq!(get(&settings, "web.listen").and_then(toml::Value::as_str), Some(expected));
            assert!(!new.settings(&cluster, None).contains_key("web"));
        }
    }

    #[test]
    fn a_converted_group_keeps_its_address_in_each_network() {
        let endpoints = [("default", "db.example", 6432), ("vpn", "10.8.0.1", 5432)]
            .map(|(network, host, port)| v1::Endpoint { network: network.into(), host: host.into(), port });
        let own = "[postgres]\nnetwork = 'default'\nadvertise_host = 'db.example'\nadvertise_port = 6432\n";
        let both = format!("{own}networks.vpn = {{ host = '10.8.0.1', port = 5432 }}");
        for (count, expected) in [(0, ""), (1, own), (2, both.as_str())] {
            assert_eq!(advertising(&endpoints[..count]), expected.parse::<Table>().unwrap());
        }
    }

    #[test]
    fn a_node_is_told_of_each_folder_that_the_cluster_writes_to() {
        let store = |url: &str| v1::Store { url: url.to_owned(), ..Default::default() };
        let folder = || store("file:///mnt/backups");
        let status = v1::RegistryBackupStatus {
            newest_time: Some(prost_types::Timestamp::default()),
            ..Default::default()
        };
        for (store, has_backups) in [
            (folder(), Some(false)),
            (v1::Store { backups: 1, ..folder() }, Some(true)),
            (v1::Store { registry_backups: Some(status), ..folder() }, Some(true)),
            (v1::Store { read_only: true, ..folder() }, None),
            (store("s3://backups/reeve"), None),
        ] {
            let expected =
                has_backups.map(|has_backups| FolderStore { path: "/mnt/backups".into(), has_backups });
            assert_eq!(writable_folder(&store), expected);
        }
    }
}
