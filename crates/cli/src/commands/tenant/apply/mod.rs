//! `reeve tenant apply`: creates and updates the tenants that a CSV or YAML file lists.
//!
//! ```text
//! file ─► spreadsheet or yaml ─► entries ─► plan (checked against the registry) ─► execute ─► report
//! ```
//! Each run compares the file with the registry, so a second run does only the remaining work.

pub(crate) mod claims;
mod column;
mod entry;
mod execute;
pub(crate) mod file;
pub(super) mod heading;
mod plan;
mod report;
pub(super) mod spreadsheet;
mod yaml;

use std::path::PathBuf;

use clap::Args;

use crate::args::dry_run::DryRunArgs;
use crate::args::scheduling::PriorityArgs;
use crate::failure::Failure;
use crate::output::format::OutputFormat;
use crate::session::Session;
pub(crate) use execute::{AGAIN, ended, finish, with_current};
pub(crate) use plan::{AT_ONCE, is_about_row, shortage};
use report::Report;

type Problems = crate::problems::Problems<column::Position>;

const HELP: &str = "Examples:
  reeve tenant apply tenants.csv --dry-run
  reeve tenant apply tenants.yaml --region vn --channel ehr

A CSV file has a header row; a YAML file is a list with the same names as keys:
  slug,region,name,domains,setting.beds
  cho-ray,vn,Cho Ray,\"cho-ray.example, cr.example\",900

Columns that are kept up to date: name, domains, headers, subjects, label.NAME, setting.NAME.
Columns for new tenants: region, allowed_regions, channel, schema_version, class, allowlist, connections, locale.

Other columns are ignored, unless they look misspelled. An empty cell or a missing column changes nothing; a new tenant gets the default. A cell with domains, headers or \
subjects replaces the tenant's current list of them; dropping one needs --remove-claims. Tenants that are not in the file are left alone.
Nothing starts unless the whole file is valid. Run the command again to finish after a failure or Ctrl-C.";

/// Create or update the tenants in a CSV or YAML file; never deletes a tenant
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Apply {
    /// A CSV or YAML file; - reads standard input
    file: PathBuf,
    /// Home region for a new tenant if its row has no region. Optional if the cluster has only one region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Schema channel for a new tenant if its row has no channel. The default is the only pushed channel
    #[arg(long, value_name = "NAME")]
    channel: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    order: PriorityArgs,
}

pub async fn run(mut args: Apply, session: &Session) -> Result<(), Failure> {
    let name = match args.file.to_str() {
        Some("-") => "standard input".to_owned(),
        _ => args.file.display().to_string(),
    };
    let unreadable = |why| {
        Failure::usage(format!("{name} cannot be read; nothing was changed"), why)
            .fix("`reeve tenant apply --help` shows the format")
    };
    let file = file::read(&args.file).map_err(unreadable)?;
    if args.channel.is_none() {
        // Ignore an error here. A default channel is needed only for a new tenant whose row names no channel, and
        // that row is refused later.
        args.channel = super::default_channel::for_new_tenant(session).await.ok();
    }
    let mut problems = Problems::default();
    let entries = entry::all(&file, &mut problems).map_err(unreadable)?;
    for skipped in problems.skipped() {
        session.print_warning(&format!("warning: {name}: {skipped}"));
    }
    let planned = plan::make(session, &args, entries, &mut problems).await;
    // The file's own mistakes are worth reporting even when the registry cannot be reached.
    problems.refuse(&name)?;
    let steps = planned?;
    let checked = session.check_consequences(plan::consequence(&steps).as_slice(), args.trial.dry_run);
    checked.map_err(|failure| failure.doing(format!("{name} was not applied")))?;
    match args.trial.dry_run {
        true => {
            // JSON Lines has one line for each tenant, so there the review goes to standard error.
            let review = if session.form() == OutputFormat::Jsonl { None } else { session.take_review() };
            session.print(&Report::planned(&steps, review))
        }
        false => execute::all(session, &steps).await,
    }
}
