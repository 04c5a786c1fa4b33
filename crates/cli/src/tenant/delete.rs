//! `reeve tenant delete`: starts the operation that drops a tenant's database and roles.

use clap::Args;
use reeve_client::v1;

use super::get;
use crate::args::confirm::{Confirmation, confirmed};
use crate::args::dry_run::DryRunArgs;
use crate::args::scheduling::SchedulingArgs;
use crate::failure::Failure;
use crate::session::Session;
use crate::wait::{ExpectedOutcome, WaitArgs};

/// Delete a tenant and destroy its data
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant delete cho-ray\n  reeve tenant delete cho-ray --confirm cho-ray --no-wait\n  reeve tenant delete cho-ray --confirm cho-ray --dry-run"
)]
pub struct Delete {
    /// The tenant's id or slug
    tenant: String,
    /// The tenant's slug, to confirm; prompted for on a terminal
    #[arg(long, value_name = "SLUG")]
    confirm: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    turn: SchedulingArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Delete, session: &Session) -> Result<(), Failure> {
    let (tenant, _) = get(session, &args.tenant).await?;
    let stake = Confirmation {
        word: &tenant.slug,
        stays: format!("{} was not deleted", tenant.slug),
        warning: format!("this destroys all data of {} ({})", tenant.slug, tenant.id),
    };
    let confirm = confirmed(args.confirm, &stake, args.trial)?;
    let asked = v1::DeleteTenantRequest {
        request_id: session.request_id(),
        tenant: tenant.id.clone(),
        etag: tenant.etag.clone(),
        confirm,
        validate_only: args.trial.dry_run,
        turn: args.turn.wire(),
    };
    let answer = session.api()?.tenants().delete_tenant(session.ask(asked)).await;
    let answer = answer.map_err(|status| Failure::from(status).doing(stake.stays))?;
    let would = format!("{} would be deleted, with all its data", tenant.slug);
    let operation = answer.into_inner().operation;
    args.trial
        .answer(session, would, operation, &args.wait, ExpectedOutcome::Done)
        .await
}
