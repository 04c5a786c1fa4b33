//! `reeve backup policy`: shows and changes when backups are taken, and how long they are kept.

use std::time::Duration;

use clap::Args;
use reeve_client::v1;
use reeve_convert::time;

use super::{list, store, views};
use crate::args::dry_run::DryRunArgs;
use crate::failure::{Failure, refused};
use crate::session::{self, Session};

/// Show or change the backup schedule and retention of a tenant or of the fleet
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve backup policy\n  reeve backup policy cho-ray --every 6h --yearly 10\n  reeve backup policy cho-ray --reset\n\nOptions that you omit keep their value. A shorter retention also applies to existing backups. The last verified backup of an existing tenant is always kept, as are all backups of a tenant that is under `reeve tenant hold`."
)]
pub struct Policy {
    /// The tenant's id or slug; omit it for the fleet's default policy.
    ///
    /// The default applies to all tenants that have no policy of their own.
    tenant: Option<String>,
    /// The time between backups, such as 6h, or `off`.
    ///
    /// `off` also turns off a tenant's automatic first backup, and the restore drill of each new schema version.
    #[arg(long, value_parser = interval, value_name = "TIME")]
    every: Option<Duration>,
    /// Keep every backup for this many days
    #[arg(long, value_name = "N")]
    daily: Option<u32>,
    /// Keep the first backup of each week for this many weeks
    #[arg(long, value_name = "N")]
    weekly: Option<u32>,
    /// Keep the first backup of each month for this many months
    #[arg(long, value_name = "N")]
    monthly: Option<u32>,
    /// Keep the first backup of each year for this many years
    #[arg(long, value_name = "N")]
    yearly: Option<u32>,
    /// The time between restore drills, or `off`.
    ///
    /// `off` also turns off the drill of each new schema version.
    #[arg(long, value_parser = interval, value_name = "TIME")]
    drill_every: Option<Duration>,
    /// How long to keep the old database after a restore, for `reeve restore undo`
    #[arg(long, value_parser = interval, value_name = "TIME")]
    keep_replaced: Option<Duration>,
    /// Reset the policy to the default before applying the other options
    #[arg(long)]
    reset: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub(super) async fn run(args: Policy, session: &Session) -> Result<(), Failure> {
    let policy = v1::BackupPolicy {
        every: args.every.map(time::duration),
        daily: args.daily,
        weekly: args.weekly,
        monthly: args.monthly,
        yearly: args.yearly,
        drill_every: args.drill_every.map(time::duration),
        keep_replaced: args.keep_replaced.map(time::duration),
    };
    if !args.reset && policy == v1::BackupPolicy::default() {
        let current = match &args.tenant {
            Some(tenant) => list(session, tenant).await?.summary.and_then(|summary| summary.policy),
            None => store::list(session).await?.default_policy,
        };
        return session.print(&views::Policy::from(current.unwrap_or_default()));
    }
    // An empty name probably comes from an unset shell variable. The registry would take it to mean the whole fleet.
    if args.tenant.as_deref() == Some("") {
        let failure = Failure::usage("the policy was not changed", "the tenant's name is empty");
        return Err(failure.fix("name a tenant, or omit the argument to change the fleet's default"));
    }
    let whose = args.tenant.as_deref().unwrap_or("the fleet");
    let would = format!("{whose} would get this backup policy");
    let request = v1::UpdatePolicyRequest {
        request_id: session.request_id(),
        tenant: args.tenant.unwrap_or_default(),
        policy: Some(policy),
        reset: args.reset,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.backups().update_policy(session.ask(request)).await;
    let policy = response.map_err(refused("the policy was not changed"))?.into_inner().policy;
    args.trial.print(session, would, views::Policy::from(policy.unwrap_or_default()))
}

fn interval(text: &str) -> Result<Duration, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "off" | "never" | "0" => Ok(Duration::ZERO),
        "hourly" => session::duration("1h"),
        "daily" => session::duration("1d"),
        "weekly" => session::duration("7d"),
        _ => session::duration(text),
    }
}
