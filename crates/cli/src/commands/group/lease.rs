//! `reeve group lease`: chooses how soon a lost primary is replaced.

use std::time::Duration;

use clap::Args;
use reeve_client::v1::ReplicationStatus;
use reeve_client::v1::manage_replication_request::Action;

use super::config::Options;
use super::manage::Change;
use super::wait;
use crate::failure::Failure;
use crate::session::{self, Session};

const HELP: &str = "Examples:
  reeve group lease vn-1 15s
  reeve group lease vn-1 3s --dry-run

A lost or stalled primary is replaced when its lease has expired. Choose a longer lease on hosts
that other work can stall. A crash of PostgreSQL, a switchover and a shutdown do not wait for it.

With a lease of 1s, a failover also happens if the primary's host pauses for 0.4 s, or if the
primary's agent restarts.";

/// Choose how soon a lost primary is replaced
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Lease {
    /// The group's name
    group: String,
    /// The length of the primary's lease, from 1s to 60s; a new group has 3s
    #[arg(value_parser = session::duration, value_name = "TIME")]
    length: Duration,
    #[command(flatten)]
    options: Options,
}

pub(super) async fn run(args: Lease, session: &Session) -> Result<(), Failure> {
    let Lease { group, length, options } = &args;
    let change = Change {
        group,
        // The conversion to a protobuf duration cannot overflow, because `session::duration` allows at most a year.
        action: Action::SetLease((*length).try_into().unwrap_or_default()),
        reason: &options.reason,
        trial: options.trial,
        accept_data_loss: false,
        unchanged: format!("the lease of {group} was not changed"),
    };
    let mut status = change.send(session).await?;
    if !(options.no_wait || options.trial.dry_run) {
        status = wait::for_replication(session, group, status, pending).await?;
    }
    let would = format!("the lease of {group} would be set");
    change.print(session, would, &status).await
}

pub(crate) fn pending(status: &ReplicationStatus) -> Option<String> {
    (status.lease_in_force_ms > status.lease_ms).then(|| "the primary to apply the change".to_owned())
}
