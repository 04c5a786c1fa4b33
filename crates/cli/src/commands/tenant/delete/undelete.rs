//! `reeve tenant undelete`: brings a deleted tenant back from its final backup.

use clap::Args;
use reeve_client::v1;

use crate::args::differences::DifferencesArgs;
use crate::args::dry_run::{DryRunArgs, finish};
use crate::failure::{Failure, refused};
use crate::session::Session;
use crate::wait::WaitArgs;

/// Bring a deleted tenant back from its final backup
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant undelete cho-ray\n\nThe tenant gets its slug, domains and settings back, but has a new id and new passwords. `reeve backup ls` lists the deleted tenants that still have backups."
)]
pub struct Undelete {
    /// The deleted tenant's slug or id
    tenant: String,
    #[command(flatten)]
    differences: DifferencesArgs,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Undelete, session: &Session) -> Result<(), Failure> {
    let tenant = args.tenant;
    let request = v1::UndeleteTenantRequest {
        request_id: session.request_id(),
        tenant: tenant.clone(),
        validate_only: args.trial.dry_run,
        accept_differences: args.differences.accepts_any(),
        accept_row_differences: args.differences.accept_row_differences,
    };
    let response = session.api()?.backups().undelete_tenant(session.ask(request)).await;
    let response = response.map_err(refused(format!("{tenant} was not undeleted")));
    let response = response.map_err(|failure| match failure.reason {
        Some(v1::ErrorReason::TenantNotFound) => failure.fix("`reeve backup ls` lists the deleted tenants that have backups"),
        Some(v1::ErrorReason::BackupNotFound) => failure.fix(format!(
            "if `reeve backup ls {tenant}` shows times that can be restored, run `reeve restore {tenant} --time latest --as NEW_TENANT`"
        )),
        Some(v1::ErrorReason::ClaimTaken) => failure.fix(
            "remove that claim from the tenant that holds it, or run \
             `reeve restore ID --backup latest --as NEW_TENANT` with the tenant's former id from `reeve backup ls`",
        ),
        _ => failure,
    })?;
    let response = response.into_inner();
    for warning in &response.warnings {
        session.print_warning(&format!("warning: {warning}"));
    }
    let would = format!("{tenant} would be undeleted");
    finish(session, would, response.operation, args.trial, &args.wait).await
}
