//! `reeve backup rm`: deletes one backup before it expires.

use clap::Args;
use reeve_client::v1;

use super::{LATEST, find, list};
use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::{DryRunArgs, finish};
use crate::failure::{Failure, refused};
use crate::output::{time, to_the_second};
use crate::session::Session;
use crate::wait::WaitArgs;

const NOT_REMOVED: &str = "the backup was not removed";

/// Delete one backup from its store
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve backup rm cho-ray b_0123456789abcdef --confirm cho-ray\n\nThe command is refused if the tenant is under a legal hold, or while an operation uses the backup. The same data stays in the group's WAL archive until it is older than the point-in-time recovery window."
)]
pub struct Remove {
    /// The id or slug of a tenant, even a deleted one
    tenant: String,
    /// The backup's id
    #[arg(value_name = "BACKUP")]
    id: String,
    /// The tenant's slug, to confirm; prompted for on a terminal
    #[arg(long, value_name = "SLUG")]
    confirm: Option<String>,
    /// Remove the backup even if the tenant has no other usable backup
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn run(args: Remove, session: &Session) -> Result<(), Failure> {
    let id = args.id.trim().to_ascii_lowercase();
    // Refuse `latest`, because it would name a different backup each time the command is repeated.
    if id == LATEST {
        let fix = format!("give the backup's id, from `reeve backup ls {}`", args.tenant);
        return Err(Failure::usage(NOT_REMOVED, "this command does not accept `latest`").fix(fix));
    }
    let listed = list(session, &args.tenant).await?;
    let summary = listed.summary.clone().unwrap_or_default();
    let data_time = to_the_second(&time(find(listed, &id)?.data_time));
    let backup = format!("backup {id} of {} (data as of {data_time})", summary.slug);
    let confirmation = Confirmation {
        expected: &summary.slug,
        stays: NOT_REMOVED.to_owned(),
        warning: format!("this destroys {backup}"),
    };
    let request = v1::RemoveBackupRequest {
        confirm: confirmed(args.confirm, &confirmation, args.trial)?,
        request_id: session.request_id(),
        tenant: summary.tenant_id,
        backup: id,
        force: args.force,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.backups().remove_backup(session.ask(request)).await;
    let operation = response.map_err(refused(NOT_REMOVED))?.into_inner().operation;
    if !args.trial.dry_run {
        session.print_note(&format!("removing {backup}"));
    }
    let would = format!("{backup} would be removed");
    finish(session, would, operation, args.trial, &args.wait).await
}
