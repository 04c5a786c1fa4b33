//! `reeve apply` and `reeve export`: make the fleet match files, and print the fleet as such a file.
//!
//! ```text
//! files ─► read ───┐
//!                  ├─► plan (no I/O) ─► check (the registry's dry runs) ─► execute ─► report
//! registry ─► observe ─► export
//! ```
//! Each module in `kinds` has one type for both the listed and the observed objects, so an export always matches.

mod diff;
pub(crate) mod export;
mod files;
mod hints;
mod kind;
mod kinds;
mod plan;
mod report;
mod risks;
mod run;
mod schema;
mod section;
#[cfg(test)]
mod tests;
mod values;

use std::path::PathBuf;

use clap::Args;
use futures::future::try_join_all;

use self::plan::Plan;
use self::report::Report;
use self::section::Section;
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::Session;

type Problems = crate::problems::Problems<files::Position>;

const HELP: &str = "Examples:
  reeve apply fleet.yaml --dry-run
  reeve apply fleet/ --prune
  reeve apply --schema > fleet.schema.json

`reeve export` prints a file to start from. A field that a listed object omits returns to its default. Tenants, stores and backups are never deleted.
Nothing changes unless all files pass the checks. Run the command again to finish after a failure. A dry run exits with 10 if the fleet differs from the files, and otherwise with 9 if you may not compare a part of them.";

/// Make the fleet match YAML files; never deletes a tenant, a store or a backup
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Apply {
    /// Files, or folders with .yaml, .yml and .json files; - reads standard input
    #[arg(value_name = "PATH", required_unless_present = "print_schema", value_hint = clap::ValueHint::AnyPath)]
    paths: Vec<PathBuf>,
    /// Print the files' JSON Schema, for an editor
    #[arg(long = "schema", conflicts_with = "paths")]
    print_schema: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Apply, session: &Session) -> Result<(), Failure> {
    match args.print_schema {
        true => session.put_document(schema::text()),
        false => apply(args, session).await.map_err(hints::for_file),
    }
}

async fn apply(args: Apply, session: &Session) -> Result<(), Failure> {
    let mut sections = kinds::all();
    let name = files::name(&args.paths);
    files::read(&files::load(&args.paths)?, &mut sections).refuse(&name)?;
    observe(session, &mut sections, args.trial.dry_run).await?;
    let mut plan = Plan::of(&sections);
    let checked = run::check(session, &mut plan, args.trial.dry_run).await;
    // The files' own mistakes are worth reporting even if a check could not run.
    std::mem::take(&mut plan.problems).refuse(&name)?;
    checked?;
    plan.consequences.extend(risks::of(&plan.steps));
    session.check_consequences(&plan.consequences, true)?;
    let mut report = Report::of(&plan, args.trial.dry_run);
    if args.trial.dry_run {
        report.review = session.take_review().filter(|_| !plan.steps.is_empty());
        session.print(&report)?;
        return report.verdict(&name);
    }
    if plan.steps.is_empty() {
        return session.print(&report);
    }
    session.print_note(&report.plan_text());
    let accepting = session.accept_review().map_err(|failure| failure.doing("nothing was changed"))?;
    let ended = run::execute(&accepting, &plan.steps, &mut report).await;
    session.print(&report)?;
    ended
}

async fn observe(
    session: &Session,
    sections: &mut [Box<dyn Section>],
    only_reads: bool,
) -> Result<(), Failure> {
    try_join_all(sections.iter_mut().map(|section| section.observe(session, only_reads))).await.map(drop)
}
