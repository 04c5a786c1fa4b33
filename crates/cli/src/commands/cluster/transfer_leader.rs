//! `reeve cluster transfer-leader`: transfers Raft leadership to another node.

use std::time::Instant;

use clap::Args;
use reeve_client::v1;
use serde::Serialize;

use super::membership;
use crate::args::dry_run::{self, DryRunArgs};
use crate::failure::Failure;
use crate::output::{Page, Show};
use crate::session::Session;

/// Transfer leadership to another node, and wait until it has taken over
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve cluster transfer-leader\n  reeve cluster transfer-leader --to 3")]
pub struct TransferLeader {
    /// The new leader; by default the node with the most complete log
    #[arg(long, value_name = "ID", default_value_t = 0, hide_default_value = true)]
    to: u64,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// The result of a dry run: the node that would become the leader.
#[derive(Serialize)]
struct TransferPlan {
    from: u64,
    to: u64,
}

#[derive(Serialize)]
struct TransferResult {
    from: u64,
    to: u64,
    term: u64,
    took_ms: u64,
}

impl Show for TransferResult {
    fn page(&self) -> Page {
        let TransferResult { from, to, term, took_ms } = self;
        format!("node {to} is the leader in term {term}, replacing node {from}; confirmed after {took_ms} ms")
            .into()
    }
}

pub async fn run(args: TransferLeader, session: &Session) -> Result<(), Failure> {
    let picture = membership::before(session).await?;
    let (from, term) = (picture.best.leader_id, picture.best.term);
    if args.to == from {
        session.print_note(&format!("node {from} is already the leader"));
        return session.print(&TransferResult { from, to: from, term, took_ms: 0 });
    }
    let began = Instant::now();
    let request = v1::TransferLeaderRequest { to_node_id: args.to, validate_only: args.trial.dry_run };
    let answer = session.api()?.cluster().transfer_leader(session.ask(request)).await;
    let answer =
        answer.map_err(|status| Failure::from(status).doing(format!("node {from} is still the leader")))?;
    if args.trial.dry_run {
        let to = answer.into_inner().to_node_id;
        let would = format!("node {to} would replace node {from} as the leader");
        return dry_run::print_result(session, would, TransferPlan { from, to });
    }
    let next = membership::until(session, "the next leader", |now| {
        (now.term > term && now.leader_id != from).then_some((now.leader_id, now.term))
    });
    let (to, term) = next.await?;
    let took_ms = began.elapsed().as_millis() as u64;
    session.print(&TransferResult { from, to, term, took_ms })
}
