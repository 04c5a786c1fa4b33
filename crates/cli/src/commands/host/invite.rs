//! `reeve host invite`: writes the invitation for a registry node or an agent.

use std::io::{self, IsTerminal};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use reeve_domain::group::agent_name;
use reeve_domain::values::{Cidr, Name};
use reeve_installer::address::parse_host;
use reeve_installer::invitation::{Invitation, Role};
use reeve_installer::invite::{Invited, NewAgent, NewNode, TokenOptions};

use super::external::ExternalArgs;
use crate::args::dry_run::DryRunArgs;
use crate::commands::region;
use crate::failure::Failure;
use crate::files;
use crate::output::time;
use crate::session::{Session, duration};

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
    /// With --take-over, the primary is the PostgreSQL server that already runs on the host.
    #[command(
        after_help = "Examples:\n  reeve host invite agent db1.example --region vn --group vn-1 --allow 10.0.0.0/8 \\\n    | ssh db1.example sudo reeve host join\n  reeve host invite agent 10.0.1.12 --name db2 --region vn --group vn-1 --allow 10.0.0.0/8 --out db2.invitation\n  reeve host invite agent db3.example --take-over | ssh db3.example sudo reeve host join --take-over\n  reeve host invite agent ops1.example --region vn --group rds-1 --external postgres://admin@db.example:5432 \\\n    --server-ca provider.pem --password-file /etc/reeve/db-password | ssh ops1.example sudo reeve host join"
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
    /// The node's port for the console and the REST API
    ///
    /// By default, the node serves them on --port plus 2 if another node serves them.
    #[arg(long, value_parser = value_parser!(u16).range(1..), value_name = "PORT")]
    console_port: Option<u16>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
pub struct AgentArgs {
    /// The agent's name; by default the first part of the host name, or ip-10-0-0-1 for an IP address
    #[arg(long, value_parser = name)]
    name: Option<String>,
    /// The region that the host is in. Optional if the cluster has only one region
    #[arg(long)]
    region: Option<String>,
    /// The agent's group; by default a group with the same name as the agent
    ///
    /// A group's first agent is its primary. In an external group, later agents are spares.
    #[arg(long)]
    group: Option<String>,
    /// The networks from which clients may connect
    ///
    /// This applies to tenants without their own allowlist. Use the same value for all members of a group.
    #[arg(long, required_unless_present_any = ["external", "take_over"], value_delimiter = ',', value_parser = cidr, value_name = "CIDRS")]
    allow: Vec<Cidr>,
    /// PostgreSQL's port
    #[arg(long, default_value_t = 5432, value_parser = value_parser!(u16).range(1..))]
    port: u16,
    /// Take over the PostgreSQL server that runs on the host, with its port and its rules
    ///
    /// If --group names the server's external group, that group keeps its tenants and stops being external.
    #[arg(long, conflicts_with_all = ["external", "port"])]
    take_over: bool,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    server: ExternalArgs,
}

#[derive(Debug, Args)]
struct CommonArgs {
    /// The name or IP address at which others reach the host
    #[arg(value_parser = parse_host)]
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
    let request_id = || session.request_id();
    let options = TokenOptions { ttl: common.ttl, is_dry_run: common.trial.dry_run, request_id: &request_id };
    let Invited { invitation, expire_time, notes } = match &invite {
        Invite::Node(args) => node(args, session)?.invite(options, session).await?,
        Invite::Agent(args) => agent(args, session).await?.invite(options, session).await?,
    };
    if !matches!(invitation.role, Role::FirstNode { .. }) {
        session.print_note(&format!("usable once, until {}", time(expire_time)));
    }
    for note in &notes {
        session.print_note(note);
    }
    if common.trial.dry_run {
        session.print_note(&format!("{} would be invited; nothing was changed", common.host));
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

fn node(args: &NodeArgs, session: &Session) -> Result<NewNode, Failure> {
    let dir = match &args.dir {
        Some(dir) => dir.clone(),
        // The certificate is FOLDER/admin/admin.crt.
        None => session.meant()?.cert.ancestors().nth(2).map(Path::to_owned).unwrap_or_default(),
    };
    let CommonArgs { host, bind, http, .. } = &args.common;
    Ok(NewNode {
        dir,
        host: host.clone(),
        bind: *bind,
        port: args.port,
        peer_port: args.peer_port,
        console_port: args.console_port,
        http: *http,
    })
}

async fn agent(args: &AgentArgs, session: &Session) -> Result<NewAgent, Failure> {
    let common = &args.common;
    let name = args.name.clone().or_else(|| agent_name::of_host(&common.host).map(String::from)).ok_or_else(
        || {
            let why = format!("no valid name can be derived from {}", common.host);
            Failure::usage("the agent needs a name", why).fix("add --name NAME")
        },
    )?;
    Ok(NewAgent {
        bin_dir: None,
        group: args.group.clone().unwrap_or_else(|| name.clone()),
        name,
        region: region::given_or_only(args.region.as_deref(), session).await?,
        host: common.host.clone(),
        bind: common.bind,
        port: args.port,
        http: common.http.map_or("127.0.0.1:7413".to_owned(), |http| http.to_string()),
        allow: args.allow.clone(),
        external: args.server.server("--external")?,
        takes_over: args.take_over,
    })
}

pub(crate) fn name(text: &str) -> Result<String, String> {
    let name = Name::parse(&text.trim().to_ascii_lowercase());
    name.map(|name| name.to_string()).map_err(|error| error.to_string())
}

pub(super) fn cidr(text: &str) -> Result<Cidr, String> {
    Cidr::parse(text.trim()).map_err(|error| error.to_string())
}
