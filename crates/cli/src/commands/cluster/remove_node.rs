//! `reeve cluster remove-node`: removes a node permanently, if the remaining nodes keep a quorum.

use clap::Args;
use reeve_client::v1;
use serde::Serialize;

use super::membership;
use super::node_status::{ClusterView, votes};
use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::{self, DryRunArgs};
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show};
use crate::session::Session;

/// Remove a registry node permanently; its id is never reused
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve cluster remove-node 3\n  reeve cluster remove-node 3 --confirm hospital/3"
)]
pub struct RemoveNode {
    /// The node's id, as shown by `reeve cluster members`
    id: u64,
    /// Confirm the removal with CLUSTER/ID; on a terminal, the command prompts for it
    #[arg(long, value_name = "CLUSTER/ID")]
    confirm: Option<String>,
    /// Remove the node even if too few healthy voters remain for a quorum
    ///
    /// The registry may then stop accepting writes permanently.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Serialize)]
struct RemoveNodeResult {
    id: u64,
    voters_before: usize,
    voters: usize,
}

impl Show for RemoveNodeResult {
    fn page(&self) -> Page {
        let RemoveNodeResult { id, voters_before, voters } = self;
        format!("node {id} was removed; {voters_before} → {voters} voters").into()
    }
}

pub async fn run(args: RemoveNode, session: &Session) -> Result<(), Failure> {
    let id = args.id;
    let picture = membership::before(session).await?;
    let voters_before = picture.voters().count();
    session.print_note(&meaning(&picture, id)?);
    let whole = format!("{}/{id}", picture.best.cluster);
    let stake = Confirmation {
        expected: &whole,
        stays: format!("{whole} was not removed"),
        warning: format!("node {id} would be removed permanently"),
    };
    let confirm = confirmed(args.confirm, &stake, args.trial)?;
    let request = v1::RemoveNodeRequest {
        request_id: session.request_id(),
        node_id: id,
        confirm,
        force: args.force,
        validate_only: args.trial.dry_run,
    };
    let answer = session.api()?.cluster().remove_node(session.ask(request)).await;
    answer.map_err(|status| Failure::from(status).doing(format!("node {id} was not removed")))?;
    if args.trial.dry_run {
        let stays = picture.voters().filter(|node| node.id != id).count();
        let would = format!("node {id} would be removed permanently: {voters_before} → {stays} voters");
        let removed = RemoveNodeResult { id, voters_before, voters: stays };
        return dry_run::print_result(session, would, removed);
    }
    let gone = membership::until(session, "the node to be removed", |now| {
        let is_gone = now.leader_id != id && now.nodes.iter().all(|node| node.id != id);
        is_gone.then(|| now.nodes.iter().filter(|node| votes(node)).count())
    });
    let voters = gone.await?;
    session.print_note("stop its process if it is running, and wipe its data folder");
    session.print(&RemoveNodeResult { id, voters_before, voters })
}

/// Describes how the removal changes the number of voters and the number of node failures that the cluster tolerates.
fn meaning(picture: &ClusterView, id: u64) -> Result<String, Failure> {
    let Some(node) = picture.best.nodes.iter().find(|node| node.id == id) else {
        let failure = Failure::new(Exit::NotFound, format!("there is no node {id}"), "");
        return Err(failure.fix("`reeve cluster members` lists the nodes"));
    };
    let now = picture.voters().count();
    let bears = |voters: usize| voters.saturating_sub(1) / 2;
    let address = &node.api_address;
    Ok(match votes(node) {
        false => format!("node {id} at {address} is not a voter: {now} voters remain"),
        true => format!(
            "node {id} at {address}: {now} → {} voters, which tolerate the loss of {} instead of {}",
            now - 1,
            bears(now - 1),
            bears(now)
        ),
    })
}
