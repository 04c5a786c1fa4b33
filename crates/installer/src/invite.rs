//! `reeve host invite`: writes the invitation for a registry node or an agent.

use std::fs;
use std::io::{self, IsTerminal};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Args, Subcommand, value_parser};
use reeve_client::v1;
use reeve_domain::group::agent_name;
use reeve_domain::values::{Cidr, Name};
use toml::{Table, toml};

use super::external::{ExternalArgs, ExternalServer};
use super::invitation::{Invitation, Role};
use crate::args::dry_run::DryRunArgs;
use crate::commands::cluster::init::listen;
use crate::commands::cluster::node_status::stale;
use crate::commands::group::views::Group;
use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::time;
use crate::session::{Session, duration};

/// How long to wait for a response from a cluster that may not exist yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a new group's primary to report that PostgreSQL has started. A standby cannot be invited
/// before that report.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
pub enum Invite {
    /// Invite a registry node. The invitation contains the cluster's root key
    #[command(
        after_help = "Examples:\n  reeve host invite node n2.example | ssh n2.example sudo reeve host join\n  reeve host invite node 10.0.0.12 --dir hospital --http 10.0.0.12:7403 --out n2.invitation"
    )]
    Node(NodeArgs),
    /// Invite an agent
    ///
    /// The agent becomes a new group's primary, a standby of an existing group, or an agent for an external server.
    #[command(
        after_help = "Examples:\n  reeve host invite agent db1.example --region vn --group vn-1 --allow 10.0.0.0/8 \\\n    | ssh db1.example sudo reeve host join\n  reeve host invite agent 10.0.1.12 --name db2 --region vn --group vn-1 --allow 10.0.0.0/8 --out db2.invitation\n  reeve host invite agent ops1.example --region vn --group rds-1 --external postgres://admin@db.example:5432 \\\n    --server-ca provider.pem --password-file /etc/reeve/db-password | ssh ops1.example sudo reeve host join"
    )]
    Agent(Box<AgentArgs>),
}

#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The folder that `reeve cluster init` wrote, or any folder with the cluster's root.key
    ///
    /// The default is the folder in which `reeve setup` or `reeve cluster init` saved your identity.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The node's port for clients and agents
    ///
    /// The first node keeps the port that was given to `cluster init`.
    #[arg(long, default_value_t = 7400, value_parser = value_parser!(u16).range(1..))]
    port: u16,
    /// The node's port for other nodes
    ///
    /// The first node keeps the port that was given to `cluster init`.
    #[arg(long, default_value_t = 7401, value_parser = value_parser!(u16).range(1..), value_name = "PORT")]
    peer_port: u16,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
pub struct AgentArgs {
    /// The agent's name; by default the first part of the host name, or ip-10-0-0-1 for an IP address
    #[arg(long, value_parser = name)]
    name: Option<String>,
    /// The region that the host is in
    #[arg(long)]
    region: String,
    /// The agent's group; by default a group with the same name as the agent
    ///
    /// A group's first agent is its primary. In an external group, later agents are spares.
    #[arg(long)]
    group: Option<String>,
    /// The networks from which clients may connect
    ///
    /// This applies to tenants without their own allowlist. Use the same value for all members of a group.
    #[arg(long, required_unless_present = "external", value_delimiter = ',', value_parser = cidr, value_name = "CIDRS")]
    allow: Vec<Cidr>,
    /// PostgreSQL's port
    #[arg(long, default_value_t = 5432, value_parser = value_parser!(u16).range(1..))]
    port: u16,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    server: ExternalArgs,
}

#[derive(Debug, Args)]
struct CommonArgs {
    /// The name or IP address at which others reach the host
    #[arg(value_parser = host)]
    host: String,
    /// The address to listen on
    ///
    /// The default is HOST if HOST is an IP address, and otherwise all addresses.
    #[arg(long, value_name = "IP")]
    bind: Option<IpAddr>,
    /// The address on which the host serves probes and metrics
    ///
    /// The default is 127.0.0.1:7403 for a node, and 127.0.0.1:7413 for an agent.
    #[arg(long, value_name = "IP:PORT")]
    http: Option<SocketAddr>,
    /// How long the invitation's join token is valid; at most 24h
    #[arg(long, value_parser = duration, default_value = "10m", value_name = "TIME")]
    ttl: Duration,
    /// Write the invitation to this file instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(invite: Invite, session: &Session) -> Result<(), Failure> {
    let common = match &invite {
        Invite::Node(args) => &args.common,
        Invite::Agent(args) => &args.common,
    };
    check_output(common)?;
    let invitation = match &invite {
        Invite::Node(args) => node(args, session).await?,
        Invite::Agent(args) => agent(args, session).await?,
    };
    if common.trial.dry_run {
        session.say(&format!("{} would be invited; nothing was changed", common.host));
        return Ok(());
    }
    let text = invitation.text()?;
    match &common.out {
        Some(file) => files::write_secret(file, text).map_err(|error| not_written(file, &error)),
        None => session.put(&text).map(drop),
    }
}

fn check_output(args: &CommonArgs) -> Result<(), Failure> {
    match &args.out {
        Some(file) => {
            files::ensure_replaceable(file, "an invitation", |bytes| Invitation::parse(bytes).is_ok())
                .map_err(|error| not_written(file, &error))
        }
        None if io::stdout().is_terminal() && !args.trial.dry_run => {
            let failure = Failure::usage("an invitation is not shown on a terminal", "it contains secrets");
            Err(failure.fix(format!("add `| ssh {} sudo reeve host join`, or --out FILE", args.host)))
        }
        None => Ok(()),
    }
}

fn not_written(file: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("{} was not written", file.display()), error.to_string())
}

async fn node(args: &NodeArgs, session: &Session) -> Result<Invitation, Failure> {
    let common = &args.common;
    let dir = match &args.dir {
        Some(dir) => dir.clone(),
        // The certificate is FOLDER/admin/admin.crt.
        None => session.meant()?.cert.ancestors().nth(2).map(Path::to_owned).unwrap_or_default(),
    };
    let root_key = read(&dir.join("root.key")).map_err(|error| {
        Failure::usage("the root key was not found", format!("{error:#}"))
            .fix("name a folder that holds the cluster's root.key with --dir")
    });
    let bootstrap = dir.join("n1/data/bootstrap.json");
    let is_pending = bootstrap.exists();
    if is_pending && !is_running(session).await? {
        return first_node(&args.common, &dir, root_key?, session);
    }
    let root_key = match crate::commands::key::needs_first_file(session).await {
        Ok(true) => root_key?,
        // The new node gets its keys from the cluster's key provider, so the invitation needs no root key.
        Ok(false) => String::new(),
        Err(failure) => return Err(root_key.err().unwrap_or(failure)),
    };
    let cluster = cluster(session).await?;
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
        if !common.trial.dry_run {
            reeve_storage::files::wipe(&bootstrap)
                .with_context(|| format!("removing {}", bootstrap.display()))?;
        }
    }

    let [api, peer] = [args.port, args.peer_port].map(|port| address(&common.host, port));
    let [listen_api, listen_peer] = [(&api, args.port), (&peer, args.peer_port)].map(|(advertised, port)| {
        let bound = common.bind.map(|ip| SocketAddr::new(ip, port).to_string());
        bound.unwrap_or_else(|| listen(None, advertised))
    });
    let order = v1::CreateJoinTokenRequest { role: v1::Role::Node.into(), ..Default::default() };
    let token = token(order, common.ttl, common.trial.dry_run, session).await?;
    for id in cluster.nodes.iter().filter(|node| node.api_address == api).map(|node| node.id) {
        session.say(&format!(
            "node {id} already has this address; if that node's data is lost, run \
             `reeve cluster remove-node {id}` after the host has joined"
        ));
    }
    let (seeds, name) = (api_addresses(&cluster), cluster.cluster);
    let http = common.http.map_or("127.0.0.1:7403".to_owned(), |http| http.to_string());
    let settings = toml! {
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
    Ok(Invitation::new(settings, Role::Node { root_key, token }))
}

fn first_node(
    common: &CommonArgs,
    dir: &Path,
    root_key: String,
    session: &Session,
) -> Result<Invitation, Failure> {
    let dir = dir.join("n1");
    let config = dir.join("registry.toml");
    let mut settings: Table =
        toml::from_str(&read(&config)?).with_context(|| config.display().to_string())?;
    settings.retain(|key, _| !matches!(key, "node_id" | "data_dir" | "identity" | "keys"));
    let api = settings.get("advertise").and_then(|table| table.get("api")?.as_str());
    let first = api.and_then(|api| host(api.rsplit_once(':')?.0).ok()).unwrap_or_default();
    if first != common.host {
        let why = format!("the cluster's first node, {first}, does not answer");
        let failure = Failure::new(Exit::Unavailable, format!("{} was not invited", common.host), why);
        return Err(failure.fix(format!("invite {first} first; if it has joined, run `reeve doctor`")));
    }
    if let Some(toml::Value::Table(listen)) = settings.get_mut("listen") {
        for (key, value) in listen {
            let port = value.as_str().and_then(|at| at.parse::<SocketAddr>().ok()).map(|at| at.port());
            let chosen = match key.as_str() {
                "http" => common.http,
                _ => common.bind.zip(port).map(SocketAddr::from),
            };
            if let Some(chosen) = chosen {
                *value = chosen.to_string().into();
            }
        }
    }
    session.say(&format!("{first} is the first node, and will create the cluster"));
    let role = Role::FirstNode {
        root_key,
        cert: read(&dir.join("node.crt"))?,
        key: read(&dir.join("node.key.pem"))?,
        ca: read(&dir.join("root.crt"))?,
        bootstrap: read(&dir.join("data/bootstrap.json"))?,
    };
    Ok(Invitation::new(settings, role))
}

async fn agent(args: &AgentArgs, session: &Session) -> Result<Invitation, Failure> {
    let common = &args.common;
    let name = args.name.clone().or_else(|| agent_name::of_host(&common.host).map(String::from)).ok_or_else(
        || {
            let why = format!("no valid name can be derived from {}", common.host);
            Failure::usage("the agent needs a name", why).fix("add --name NAME")
        },
    )?;
    let agent = NewAgent {
        bin_dir: None,
        group: args.group.clone().unwrap_or_else(|| name.clone()),
        name,
        region: args.region.clone(),
        host: common.host.clone(),
        bind: common.bind,
        port: args.port,
        http: common.http.map_or("127.0.0.1:7413".to_owned(), |http| http.to_string()),
        allow: args.allow.clone(),
        external: args.server.server("--external")?,
    };
    agent.invite(common.ttl, common.trial.dry_run, session).await
}

/// An agent that is to be invited.
pub(super) struct NewAgent {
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
}

impl NewAgent {
    /// Creates the agent's join token, and returns its invitation.
    pub(super) async fn invite(
        &self,
        ttl: Duration,
        is_dry_run: bool,
        session: &Session,
    ) -> Result<Invitation, Failure> {
        let NewAgent { name, group, external, .. } = self;
        let primary = match external {
            Some(_) => existing(group, session).await?.map(|found| found.primary),
            None => primary(group, name, session).await?,
        };
        let cluster = cluster(session).await?;
        let settings = self.settings(api_addresses(&cluster));
        let order = v1::CreateJoinTokenRequest {
            role: v1::Role::Agent.into(),
            name: name.clone(),
            region: self.region.clone(),
            group: group.clone(),
            external: external.is_some(),
            ..Default::default()
        };
        let token = token(order, ttl, is_dry_run, session).await?;
        let other = primary.as_ref().filter(|primary| *primary != name);
        session.say(&match (other, external) {
            (Some(primary), None) => format!("{name} joins group {group} as a standby of {primary}"),
            (None, None) => format!("{name} joins group {group} as its primary"),
            (Some(acting), Some(_)) => {
                format!("{name} joins the external group {group} as a spare for {acting}")
            }
            (None, Some(_)) => format!("{name} joins the external group {group} as its acting agent"),
        });
        let Some(server) = external else {
            let is_primary = primary.as_ref() == Some(name);
            return Ok(Invitation::new(settings, Role::Agent { token, is_primary }));
        };
        if !server.unused.is_empty() {
            session.say(&format!("the agent does not use the URL's {}", server.unused.join(", ")));
        }
        let mut invitation =
            Invitation::new(settings, Role::ExternalAgent { token, server_ca: server.ca_pem.clone() });
        let (cluster_id, group) = (cluster.cluster_id, group.clone());
        invitation.optional_settings = toml! {
            [external]
            cluster_id = cluster_id
            group = group
        };
        Ok(invitation)
    }

    /// The agent's configuration, without paths.
    pub(super) fn settings(&self, nodes: Vec<String>) -> Table {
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

async fn existing(group: &str, session: &Session) -> Result<Option<Group>, Failure> {
    match crate::commands::group::get(group, session).await {
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        found => found,
    }
}

/// The name of the group's primary, or `None` if `invited` will be the group's first primary.
///
/// This function waits until the primary has started PostgreSQL at least once, because a standby cannot join earlier.
async fn primary(group: &str, invited: &str, session: &Session) -> Result<Option<String>, Failure> {
    let began = Instant::now();
    loop {
        let Some(found) = existing(group, session).await? else {
            return Ok(None);
        };
        if found.external.is_some() {
            let why = format!("{group} is an external group");
            let failure = Failure::new(Exit::Conflict, format!("{invited} was not invited"), why);
            return Err(failure.fix("invite a spare agent with --external, or choose another --group"));
        }
        let mut members = found.members.iter();
        if members.any(|member| member.name == found.primary && !member.postgres_version.is_empty()) {
            return Ok(Some(found.primary));
        }
        if found.primary == invited {
            return Ok(None);
        }
        if began.elapsed() > session.flags().timeout.unwrap_or(PRIMARY_TIMEOUT) {
            let why = format!("the primary of {group}, {}, has never started", found.primary);
            let failure = Failure::new(Exit::Conflict, format!("{invited} was not invited"), why);
            return Err(failure.fix("start that agent first"));
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn is_running(session: &Session) -> Result<bool, Failure> {
    session.api()?;
    let answer = tokio::time::timeout(PROBE_TIMEOUT, cluster(session)).await;
    Ok(matches!(answer, Ok(Ok(_))))
}

async fn cluster(session: &Session) -> Result<v1::GetClusterResponse, Failure> {
    let mut client = session.api()?.cluster();
    Ok(client.get_cluster(session.ask(stale())).await?.into_inner())
}

fn api_addresses(cluster: &v1::GetClusterResponse) -> Vec<String> {
    let mut addresses: Vec<String> = cluster.nodes.iter().map(|node| node.api_address.clone()).collect();
    addresses.retain(|address| !address.is_empty());
    addresses.sort();
    addresses.dedup();
    addresses
}

async fn token(
    mut order: v1::CreateJoinTokenRequest,
    ttl: Duration,
    is_dry_run: bool,
    session: &Session,
) -> Result<String, Failure> {
    order.request_id = session.request_id();
    order.ttl = ttl.try_into().ok();
    order.validate_only = is_dry_run;
    let mut client = session.api()?.access();
    let made = client.create_join_token(session.ask(order)).await?.into_inner();
    session.say(&format!("usable once, until {}", time(made.expire_time)));
    Ok(made.token)
}

pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

pub(super) fn address(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

pub(super) fn host(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('.').to_ascii_lowercase();
    if let Ok(ip) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Ok(ip.to_string());
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    match text.split('.').all(is_label) {
        true => Ok(text),
        false => {
            Err("expected a host name or an IP address, without a user or a port (use --port)".to_owned())
        }
    }
}

pub(crate) fn name(text: &str) -> Result<String, String> {
    let name = Name::parse(&text.trim().to_ascii_lowercase());
    name.map(|name| name.to_string()).map_err(|error| error.to_string())
}

pub(super) fn cidr(text: &str) -> Result<Cidr, String> {
    Cidr::parse(text.trim()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_normalised_and_combined_with_a_port() {
        for (typed, meant) in [
            (" N1.Example. ", "n1.example:7400"),
            ("10.0.0.1", "10.0.0.1:7400"),
            ("[FD00::1]", "[fd00::1]:7400"),
        ] {
            assert_eq!(address(&host(typed).unwrap(), 7400), meant);
        }
        for bad in ["", "n1:7400", "root@n1", "n1..example", "n 1"] {
            assert!(host(bad).is_err(), "{bad}");
        }
    }
}
