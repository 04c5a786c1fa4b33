//! `reeve tenant hold` and `unhold`: place and lift a legal hold.

use clap::Args;
use reeve_client::v1;

use crate::args::dry_run::DryRunArgs;
use crate::commands::backup::views;
use crate::failure::{Failure, refused};
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Hold {
    /// The id or slug of an existing or deleted tenant
    tenant: String,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Hold, hold: bool, session: &Session) -> Result<(), Failure> {
    let change = if hold { "placed" } else { "lifted" };
    let subject = format!("the legal hold on {}", args.tenant);
    let request = v1::SetLegalHoldRequest {
        request_id: session.request_id(),
        tenant: args.tenant,
        hold,
        reason: args.reason,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.backups().set_legal_hold(session.ask(request)).await;
    let response = response.map_err(refused(format!("{subject} was not {change}")))?;
    let summary = views::Summary::from(response.into_inner().summary.unwrap_or_default());
    args.trial.print(session, format!("{subject} would be {change}"), summary)
}
