//! `reeve group dismiss-wal`: makes Reeve stop reporting a member's diverged WAL. Diverged WAL holds commits that the
//! new primary never received.

use clap::Args;
use reeve_client::v1::manage_replication_request::Action;

use super::manage::Change;
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::Session;

/// Stop reporting a member's commits that a new primary never received
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve group dismiss-wal vn-1 vn-2 --reason 'no client saw these commits'\n\nThe WAL stays on the member's host. Deleting the folder with that WAL also stops the reporting."
)]
pub struct DismissWal {
    /// The group's name
    group: String,
    /// The member's name
    member: String,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub(super) async fn run(args: DismissWal, session: &Session) -> Result<(), Failure> {
    let member = &args.member;
    let change = Change {
        group: &args.group,
        action: Action::DismissWal(member.clone()),
        reason: &args.reason,
        trial: args.trial,
        accept_data_loss: false,
        unchanged: format!("the diverged WAL of {member} was not dismissed"),
    };
    let would = format!("the diverged WAL of {member} would no longer be reported");
    change.print(session, would, &change.send(session).await?).await
}
