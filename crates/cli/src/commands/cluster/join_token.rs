//! `reeve cluster join-token`: creates a single-use token that is exchanged for a first certificate.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use reeve_client::v1;
use serde::Serialize;

use crate::args::dry_run::{self, DryRunArgs};
use crate::commands::{region, token_file};
use crate::failure::Failure;
use crate::output::{Page, Show, time};
use crate::session::{Session, duration};

/// Create a single-use join token for a node, an agent, a service or a person
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve cluster join-token --role node --out n2.token\n  reeve cluster join-token --role agent --name vn-1 --region vn --out vn-1.token\n  reeve cluster join-token --role agent --name vn-2 --region vn --group vn-1 --out vn-2.token\n  reeve cluster join-token --role service --name kiosk --tenant cho-ray --out kiosk.token\n  reeve cluster join-token --role auditor --name vera --ttl 1h --out vera.token"
)]
pub struct JoinToken {
    /// The role of the new identity
    #[arg(long, value_enum)]
    role: Role,
    /// The name of the new identity; nodes are numbered automatically instead
    #[arg(long, required_if_eq_any([("role", "agent"), ("role", "service"), ("role", "operator"), ("role", "auditor"), ("role", "admin"), ("role", "deployer"), ("role", "provisioner"), ("role", "reader")]))]
    name: Option<String>,
    /// For an agent: the region of its PostgreSQL server. Optional if the cluster has only one region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// For an agent: its group; by default a new group with the agent's name
    ///
    /// If the group already exists, the agent joins it as a standby.
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// For an agent: the group's PostgreSQL server is run by a provider
    ///
    /// If the group already exists, the agent joins it as a spare agent.
    #[arg(long)]
    external: bool,
    /// For an agent: it takes over a running PostgreSQL server
    ///
    /// The group must be new, or be the external group of that server.
    #[arg(long, conflicts_with = "external")]
    take_over: bool,
    /// Except for a node, an agent or an admin: the tenants that it may access; all tenants by default
    #[arg(long, value_delimiter = ',', value_name = "TENANTS")]
    tenant: Vec<String>,
    /// How long the token is valid; at most 24h
    #[arg(long, value_parser = duration, default_value = "10m", value_name = "TIME")]
    ttl: Duration,
    /// File to write, readable only by its owner; standard output by default
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Role {
    Node,
    Agent,
    Service,
    Operator,
    Auditor,
    Admin,
    Deployer,
    Provisioner,
    Reader,
}

impl From<Role> for v1::Role {
    fn from(role: Role) -> v1::Role {
        match role {
            Role::Node => v1::Role::Node,
            Role::Agent => v1::Role::Agent,
            Role::Service => v1::Role::Service,
            Role::Operator => v1::Role::Operator,
            Role::Auditor => v1::Role::Auditor,
            Role::Admin => v1::Role::Admin,
            Role::Deployer => v1::Role::Deployer,
            Role::Provisioner => v1::Role::Provisioner,
            Role::Reader => v1::Role::Reader,
        }
    }
}

#[derive(Serialize)]
struct JoinTokenResult {
    /// Omitted if the token was written to a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<PathBuf>,
    expire_time: String,
}

impl Show for JoinTokenResult {
    fn page(&self) -> Page {
        match (&self.token, &self.file) {
            (Some(token), _) => Page::from(token.as_str()),
            (None, Some(file)) => file.display().to_string().into(),
            (None, None) => Page::default(),
        }
    }
}

pub async fn run(args: JoinToken, session: &Session) -> Result<(), Failure> {
    if let Some(file) = &args.out {
        token_file::check(file)?;
    }
    let region = match args.role {
        Role::Agent => region::given_or_only(args.region.as_deref(), session).await?,
        _ => args.region.unwrap_or_default(),
    };
    let name = args.name.filter(|_| args.role != Role::Node).unwrap_or_default();
    let group = args.group.clone().filter(|_| args.role == Role::Agent);
    let request = v1::CreateJoinTokenRequest {
        request_id: session.request_id(),
        role: v1::Role::from(args.role).into(),
        name,
        region,
        group: args.group.unwrap_or_default(),
        tenants: args.tenant,
        ttl: Some(prost_types::Duration {
            seconds: i64::try_from(args.ttl.as_secs()).unwrap_or(i64::MAX),
            nanos: 0,
        }),
        validate_only: args.trial.dry_run,
        external: args.external,
        take_over: args.take_over,
    };
    let made = session.api()?.access().create_join_token(session.ask(request)).await?.into_inner();
    let expire_time = time(made.expire_time);
    if let Some(group) = group
        && let Ok(Some(existing)) = crate::commands::group::get(&group, session).await
        && !(args.take_over
            && existing.taken_over.as_ref().is_some_and(|server| server.agent == existing.primary))
    {
        let role = match (args.external, args.take_over) {
            (true, _) => "a spare for",
            (_, true) if existing.taken_over.is_none() => "the replacement of",
            _ => "a standby and clones all data of",
        };
        let primary = existing.primary;
        session.print_note(&format!("group {group} exists, so the agent joins it as {role} {primary}"));
    }
    if args.trial.dry_run {
        let would = format!("a token would be created, usable once until {expire_time}");
        let minted = JoinTokenResult { token: None, file: None, expire_time };
        return dry_run::print_result(session, would, minted);
    }
    session.print_note(&format!("usable once, until {expire_time}"));
    let token = match &args.out {
        None => Some(made.token),
        Some(file) => {
            token_file::write(file, &made.token)?;
            None
        }
    };
    session.print(&JoinTokenResult { token, file: args.out, expire_time })
}
