//! `reeve group upgrade`: moves a group's tenants to a group with a newer PostgreSQL.

use std::collections::BTreeMap;

use clap::Args;
use reeve_client::v1;

use crate::args::differences::DifferencesArgs;
use crate::args::dry_run::DryRunArgs;
use crate::args::moving::MoveArgs;
use crate::commands::cdc::effects::Change;
use crate::commands::group::evacuation;
use crate::commands::tenant::moves::plan::Planner;
use crate::failure::{Failure, refused};
use crate::session::Session;
use crate::wait::WaitArgs;

/// Move a group's tenants to a group with a newer PostgreSQL, after a trial load
#[derive(Debug, Args)]
#[command(
    mut_arg("allow_major_upgrade", |implied| implied.hide(true)),
    after_help = "Examples:\n  reeve group upgrade vn-1 --to vn-2 --dry-run\n  reeve group upgrade vn-1 --to vn-2 --trial-only\n  reeve group upgrade vn-1 --to vn-2 --wave-size 8\n\nThe upgrade first compares the two groups' extensions, collation versions and pgBackRest. It then cordons the old group, and loads a trial copy of each tenant on the target. If every trial passes, one tenant moves first, and the others follow in waves. A failure stops the upgrade. --accept-differences needs exactly one --tenant. Each tenant moves online, unless you pass --offline; see `reeve tenant move`. The registry does the work, and continues if this command exits. `reeve tenant move-back` returns a tenant to the old group."
)]
pub struct Upgrade {
    /// The group's name
    group: String,
    /// The target group, with the same or a newer major version of PostgreSQL
    #[arg(long, value_name = "GROUP")]
    to: String,
    /// Move only this tenant; repeat the option to move several, in the order given
    #[arg(long = "tenant", value_name = "TENANT")]
    tenants: Vec<String>,
    /// How many tenants move at the same time, after the first tenant has moved
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=64), value_name = "N")]
    wave_size: u32,
    /// Stop after the trial loads, which do not pause any tenant
    #[arg(long)]
    trial_only: bool,
    #[command(flatten)]
    options: MoveArgs,
    #[command(flatten)]
    differences: DifferencesArgs,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Upgrade, session: &Session) -> Result<(), Failure> {
    let not_done = format!("{} was not upgraded", args.group);
    let request = v1::UpgradeGroupRequest {
        request_id: session.request_id(),
        group: args.group.clone(),
        to: args.to.clone(),
        tenants: args.tenants,
        wave_size: args.wave_size,
        trial_only: args.trial_only,
        accept_differences: args.differences.accepts_any(),
        accept_row_differences: args.differences.accept_row_differences,
        validate_only: args.trial.dry_run,
        options: args.options.wire(),
    };
    let response = session.api()?.backups().upgrade_group(session.ask(request)).await;
    let response = response.map_err(refused(not_done))?;
    let mut upgrade = response.into_inner().evacuation.unwrap_or_default();
    let planner = Planner::for_evacuation(session, args.options);
    let mut plans = BTreeMap::new();
    if args.trial.dry_run {
        upgrade.create_time = None;
        if !args.trial_only {
            plans = planner.plan_all(&upgrade).await?;
        }
    } else if !args.wait.no_wait {
        for check in upgrade.checks.iter().filter(|check| check.warning) {
            session.print_note(&format!("warning: {}: {}", check.name, check.detail));
        }
        upgrade = evacuation::follow(session, upgrade).await?;
    }
    let mut would = format!("the tenants of {} would be trial-loaded on {}", args.group, args.to);
    if !args.trial_only {
        would += &Change::of_evacuation(&upgrade).clauses(session, args.trial).await;
    }
    let moves = evacuation::moves(session, upgrade.tenants.iter().filter(|_| !args.trial.dry_run)).await;
    let view = evacuation::View::new(upgrade.clone(), &moves, &plans);
    args.trial.print(session, would, view)?;
    let is_trial = |tenant: &v1::EvacuatedTenant| tenant.method() == v1::evacuated_tenant::Method::Trial;
    let what = match upgrade.tenants.iter().any(is_trial) {
        true => format!("did not pass their trial on {}, and no tenant was moved", args.to),
        false => format!("stay on {}", args.group),
    };
    evacuation::verdict(&upgrade, &what)?;
    planner.verdict(&upgrade, &plans)
}
