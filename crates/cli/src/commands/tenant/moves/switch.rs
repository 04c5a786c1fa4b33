//! `reeve tenant switch`: switches a tenant to the copy made by an online move or by `tenant import --follow`.

use clap::Args;
use reeve_client::v1;

use crate::args::dry_run::{DryRunArgs, finish};
use crate::failure::Failure;
use crate::output::operation::FinishedOperation;
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome, WaitArgs};

/// Finish a move or an import by switching the tenant to its new copy
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant switch cho-ray\n  reeve tenant switch cho-ray --compare-only\n  reeve tenant switch cho-ray --force\n\nThis is for a move or an import that waits because of --switch manual or a maintenance window. The switch begins as soon as the copy is current. If an open transaction delays the switch, the attempt is cancelled and repeated."
)]
pub struct Switch {
    /// The tenant's id or slug
    tenant: String,
    /// End the transactions that outlast the move's --transaction-wait; they are rolled back. A change stream that is
    /// behind gets a gap, and an import does not wait for the source's other replication slots
    #[arg(long)]
    force: bool,
    /// Compare the copy with its source again, and do not switch; a difference ends the move
    #[arg(long, conflicts_with = "force")]
    compare_only: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Switch, session: &Session) -> Result<(), Failure> {
    let request = v1::SwitchTenantRequest {
        request_id: session.request_id(),
        tenant: args.tenant.clone(),
        force: args.force,
        compare_only: args.compare_only,
        validate_only: args.trial.dry_run,
    };
    if args.compare_only {
        return compare(&args, request, session).await;
    }
    let operation = send(session, request, &format!("{} was not switched", args.tenant)).await?;
    let would = format!("{} would switch as soon as its copy is current", args.tenant);
    finish(session, would, Some(operation), args.trial, &args.wait).await
}

async fn compare(args: &Switch, request: v1::SwitchTenantRequest, session: &Session) -> Result<(), Failure> {
    let not_done = format!("{} was not compared", args.tenant);
    let would = format!("{} would be compared with its copy", args.tenant);
    let operation = send(session, request, &not_done).await?;
    if args.trial.dry_run || args.wait.no_wait {
        return finish(session, would, Some(operation), args.trial, &args.wait).await;
    }
    let number = operation.move_status.as_ref().map_or(0, |status| status.comparisons_requested);
    let operation = wait::until_compared(session, &operation.id, number).await?;
    session.print(&FinishedOperation(operation.clone().into()))?;
    if wait::has_ended(&operation) {
        return wait::verdict(&operation, ExpectedOutcome::Done);
    }
    session.print_note(&format!("To switch, run `reeve tenant switch {}`.", operation.tenant_slug));
    Ok(())
}

async fn send(
    session: &Session,
    request: v1::SwitchTenantRequest,
    not_done: &str,
) -> Result<v1::Operation, Failure> {
    let response = session.api()?.backups().switch_tenant(session.ask(request)).await;
    let response = response.map_err(|status| Failure::from(status).doing(not_done.to_owned()))?;
    wait::started(response.into_inner().operation)
}
