//! `reeve cluster add-node`: prepares the folder of a new node and prints the commands to start it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use reeve_bootstrap::{AdvertisedAddresses, ListenAddresses, NodeConfig};
use reeve_client::v1;
use reeve_installer::address::listen;
use serde::Serialize;

use super::membership;
use super::node_status::{ClusterView, votes};
use crate::args::dry_run::{self, DryRunArgs};
use crate::failure::Failure;
use crate::files;
use crate::output::{Page, Show, shell_word, time};
use crate::session::{Session, duration};

/// Write a new node's folder for manual setup (prefer `reeve host invite node`)
#[derive(Debug, Args)]
#[command(
    override_usage = "reeve cluster add-node [OPTIONS] --dir <DIR>\n       --api <HOST:PORT> --peer <HOST:PORT>",
    after_help = "Examples:\n  reeve cluster add-node --dir n2 --api n2.example:7400 --peer n2.example:7401\n  reeve cluster add-node --dir n2 --api n2.example:7400 --peer n2.example:7401 --wait\n  reeve cluster add-node --dir n2 --api n2.example:7400 --peer n2.example:7401 --dry-run"
)]
pub struct AddNode {
    /// Folder to write; must not exist yet
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Address at which clients reach the node
    #[arg(long, value_name = "HOST:PORT")]
    api: String,
    /// Address at which other nodes reach the node
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// Address for /livez, /readyz and /metrics
    #[arg(long, default_value = "127.0.0.1:7403", value_name = "HOST:PORT")]
    http: String,
    /// Address to listen on for clients and nodes; by default the advertised host
    #[arg(long, value_name = "HOST")]
    bind: Option<String>,
    /// Path of the root key on the node's machine; by default `root.key` next to the folder
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    /// How long the token is valid; at most 24h
    #[arg(long, value_parser = duration, default_value = "10m", value_name = "TIME")]
    ttl: Duration,
    /// Wait until the node is a voter
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Serialize)]
struct AddNodeResult {
    config: PathBuf,
    token_file: PathBuf,
    token_expire_time: String,
    /// The commands to run on the new node's machine, in order.
    commands: [String; 2],
    /// The new node's id. Set only with `--wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    node_id: Option<u64>,
}

impl AddNodeResult {
    fn below(dir: &Path, token_expire_time: String) -> AddNodeResult {
        let (config, token_file) = (dir.join("registry.toml"), dir.join("join.token"));
        let run = format!("reeve-registry --config {}", shell_word(&config));
        AddNodeResult {
            commands: [format!("{run} join --token-file {}", shell_word(&token_file)), run],
            config,
            token_file,
            token_expire_time,
            node_id: None,
        }
    }
}

impl Show for AddNodeResult {
    fn page(&self) -> Page {
        match self.node_id {
            Some(id) => format!("node {id} is a voter").into(),
            None => self.commands.join("\n").into(),
        }
    }
}

pub async fn run(args: AddNode, session: &Session) -> Result<(), Failure> {
    let dir = std::path::absolute(&args.dir).map_err(anyhow::Error::from)?;
    if dir.exists() {
        let failure =
            Failure::usage(format!("{} already exists", dir.display()), "it may hold another node's data");
        return Err(failure.fix("name another folder with --dir"));
    }
    let picture = ClusterView::fetch(session).await?;
    let token = token(session, &args).await?;
    let mut prepared = AddNodeResult::below(&dir, time(token.expire_time));
    if args.trial.dry_run {
        let would = format!("{} would be written for a node at {}", dir.display(), args.api);
        return dry_run::print_result(session, would, prepared);
    }
    config(&args, &dir, &picture).write(&prepared.config)?;
    let token_file = &prepared.token_file;
    files::write_secret(token_file, format!("{}\n", token.token)).map_err(|error| {
        Failure::error(format!("{} was not written", token_file.display()), error.to_string())
    })?;
    session.print_note(&format!(
        "copy {} and root.key to the node's machine; the token can be used once, until {}; then run these commands on that machine:",
        dir.display(),
        prepared.token_expire_time
    ));
    if args.wait {
        session.print_note(&prepared.table());
        let known: Vec<u64> = picture.best.nodes.iter().map(|node| node.id).collect();
        let voting = membership::until(session, "the node to become a voter", |now| {
            let mut new = now.nodes.iter().filter(|node| !known.contains(&node.id));
            new.find(|node| votes(node) && node.api_address == args.api).map(|node| node.id)
        });
        prepared.node_id = Some(voting.await?);
    }
    session.print(&prepared)
}

async fn token(session: &Session, args: &AddNode) -> Result<v1::CreateJoinTokenResponse, Failure> {
    let request = v1::CreateJoinTokenRequest {
        request_id: session.request_id(),
        role: v1::Role::Node.into(),
        ttl: Some(prost_types::Duration {
            seconds: i64::try_from(args.ttl.as_secs()).unwrap_or(i64::MAX),
            nanos: 0,
        }),
        validate_only: args.trial.dry_run,
        ..Default::default()
    };
    let made = session.api()?.access().create_join_token(session.ask(request)).await?;
    Ok(made.into_inner())
}

fn config(args: &AddNode, dir: &Path, picture: &ClusterView) -> NodeConfig {
    let beside = || dir.with_file_name("root.key");
    NodeConfig {
        cluster: picture.best.cluster.clone(),
        node_id: 0,
        data_dir: dir.join("data"),
        dir: dir.to_owned(),
        listen: ListenAddresses {
            api: listen(args.bind.as_deref(), &args.api),
            peer: listen(args.bind.as_deref(), &args.peer),
            http: args.http.clone(),
        },
        advertise: AdvertisedAddresses { api: args.api.clone(), peer: args.peer.clone() },
        provider_key: args.root_key.clone().unwrap_or_else(beside),
        peers: Vec::new(),
        seeds: picture.best.nodes.iter().map(|node| node.api_address.clone()).collect(),
        settings: Default::default(),
    }
}
