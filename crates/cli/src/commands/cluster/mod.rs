//! `reeve cluster`: creates the registry cluster, and manages its nodes and join tokens.

mod add_node;
pub(crate) mod check;
pub(crate) mod enroll;
pub(crate) mod init;
mod join_token;
mod membership;
pub(crate) mod node_status;
pub(crate) mod quorum;
mod remove_node;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;
mod transfer_leader;
pub(crate) mod views;

use clap::{Args, Subcommand};

use crate::failure::Failure;
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Cluster {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Init(Box<init::Init>),
    Status(status::Status),
    /// List the registry nodes, as known to the node that answers
    #[command(after_help = "Examples:\n  reeve cluster members\n  reeve cluster members -o name")]
    Members,
    Check(check::Check),
    AddNode(add_node::AddNode),
    RemoveNode(remove_node::RemoveNode),
    TransferLeader(transfer_leader::TransferLeader),
    JoinToken(join_token::JoinToken),
    Enroll(enroll::Enroll),
    /// Save, verify and restore snapshots of the registry
    #[command(subcommand)]
    Snapshot(snapshot::Verb),
    Recover(snapshot::recover::Recover),
}

pub async fn run(cluster: Cluster, session: &Session) -> Result<(), Failure> {
    match cluster.verb {
        Verb::Init(args) => init::run(*args, session).await,
        Verb::Status(args) => status::run(args, session).await,
        Verb::Members => members(session).await,
        Verb::Check(args) => check::run(args, session).await,
        Verb::AddNode(args) => add_node::run(args, session).await,
        Verb::RemoveNode(args) => remove_node::run(args, session).await,
        Verb::TransferLeader(args) => transfer_leader::run(args, session).await,
        Verb::JoinToken(args) => join_token::run(args, session).await,
        Verb::Enroll(args) => enroll::run(args, session).await,
        Verb::Snapshot(verb) => snapshot::run(verb, session).await,
        Verb::Recover(args) => snapshot::recover::run(args, session),
    }
}

async fn members(session: &Session) -> Result<(), Failure> {
    let mut client = session.api()?.cluster();
    let answer = client.get_cluster(session.ask(node_status::stale())).await?;
    session.print(&views::Members::from(answer.into_inner()))
}
