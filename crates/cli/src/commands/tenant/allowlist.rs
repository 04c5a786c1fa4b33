//! `reeve tenant allowlist`: sets the networks from which a tenant's services may connect.

use clap::Args;
use reeve_client::v1;

use super::get;
use super::views::Tenant as Shown;
use crate::args::dry_run::DryRunArgs;
use crate::args::scheduling::SchedulingArgs;
use crate::failure::Failure;
use crate::session::Session;
use crate::wait::{ExpectedOutcome, WaitArgs};

/// Show or set the IP ranges that may connect to a tenant's database
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant allowlist cho-ray\n  reeve tenant allowlist cho-ray 10.1.0.0/16 2001:db8::/32\n  reeve tenant allowlist cho-ray --default\n\nThe new list replaces the old one, and sessions from other addresses are terminated. A list that would disconnect all of the tenant's sessions is refused unless you pass --ends-all."
)]
pub struct Allowlist {
    /// The tenant's id or slug
    tenant: String,
    /// The complete list of IPv4 and IPv6 ranges; omit it to show the current list
    #[arg(value_delimiter = ',', value_name = "CIDR")]
    cidrs: Vec<String>,
    /// Remove the tenant's own list and use the fleet's default
    #[arg(long, conflicts_with = "cidrs")]
    default: bool,
    /// Apply the list even if it disconnects all of the tenant's sessions
    #[arg(long)]
    ends_all: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    scheduling: SchedulingArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Allowlist, session: &Session) -> Result<(), Failure> {
    let (tenant, _) = get(session, &args.tenant).await?;
    if args.cidrs.is_empty() && !args.default {
        return session.print(&Shown::from(tenant));
    }
    let request = v1::SetAllowlistRequest {
        request_id: session.request_id(),
        tenant: tenant.id.clone(),
        etag: tenant.etag.clone(),
        allowlist_cidrs: args.cidrs,
        ends_all: args.ends_all,
        turn: args.scheduling.wire(),
        validate_only: args.trial.dry_run,
    };
    let answer = session.api()?.tenants().set_allowlist(session.ask(request)).await;
    let answer = answer.map_err(|status| {
        Failure::from(status).doing(format!("the allowlist of {} was not changed", tenant.slug))
    })?;
    let would = format!("the allowlist of {} would be changed", tenant.slug);
    let operation = answer.into_inner().operation;
    args.trial.answer(session, would, operation, &args.wait, ExpectedOutcome::Done).await
}
