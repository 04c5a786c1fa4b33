//! `reeve tenant switch`: switches a tenant to the copy made by an online move or by `tenant import --follow`.

use clap::Args;
use reeve_client::v1;

use crate::args::dry_run::{DryRunArgs, finish};
use crate::failure::Failure;
use crate::session::Session;
use crate::wait::WaitArgs;

/// Finish a move or an import by switching the tenant to its new copy
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant switch cho-ray\n  reeve tenant switch cho-ray --force\n\nThis is for a move or an import that waits because of --switch manual or a maintenance window. The switch begins as soon as the copy is current. If an open transaction delays the switch, the attempt is cancelled and repeated."
)]
pub struct Switch {
    /// The tenant's id or slug
    tenant: String,
    /// End the transactions that outlast the move's --transaction-wait; they are rolled back. A change stream that is
    /// behind gets a gap
    #[arg(long)]
    force: bool,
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
        validate_only: args.trial.dry_run,
    };
    let not_done = format!("{} was not switched", args.tenant);
    let response = session.api()?.backups().switch_tenant(session.ask(request)).await;
    let response = response.map_err(|status| match status.code() {
        tonic::Code::Unimplemented => Failure::too_old(not_done, "this command"),
        _ => Failure::from(status).doing(not_done),
    })?;
    let would = format!("{} would switch as soon as its copy is current", args.tenant);
    finish(session, would, response.into_inner().operation, args.trial, &args.wait).await
}
