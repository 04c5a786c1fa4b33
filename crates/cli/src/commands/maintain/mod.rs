//! `reeve maintain`: vacuums, analyzes, reindexes or checks a selection of tenants.

mod follow;
mod start;
mod views;

use clap::{Args, Subcommand};
use reeve_client::v1;

use self::views::{Run, Runs};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::Freshness;
use crate::session::Session;

/// Vacuum, analyze, reindex or check many tenants
#[derive(Debug, Args)]
#[command(
    after_help = "A run continues in the registry if this command is interrupted.\n\nExit codes of a command that waits: 0 if every tenant is done, 9 if one has failed, 10 if a check found damage or left something unchecked, 4 if the run was cancelled, 7 after --timeout."
)]
pub struct Maintain {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Vacuum(start::Vacuum),
    Analyze(start::Analyze),
    Reindex(start::Reindex),
    Check(start::Check),
    /// List maintenance runs, newest first
    #[command(after_help = "Examples:\n  reeve maintain ls\n  reeve maintain ls --tenant cho-ray")]
    Ls {
        /// Only the runs that include this tenant
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
    },
    /// Show a run and its tenants
    #[command(after_help = "Examples:\n  reeve maintain status mt_3f2a9c41d07e --wait")]
    Status {
        /// The run's id
        run: String,
        /// Show the run's progress until the run ends
        #[arg(long)]
        wait: bool,
    },
    /// Stop a run, without undoing the work that is already done
    #[command(after_help = "Examples:\n  reeve maintain cancel mt_3f2a9c41d07e")]
    Cancel(Manage),
    /// Retry a run for the tenants that failed or were cancelled
    #[command(after_help = "Examples:\n  reeve maintain retry mt_3f2a9c41d07e")]
    Retry(Manage),
}

#[derive(Debug, Args)]
struct Manage {
    /// The run's id
    run: String,
    #[command(flatten)]
    answer: AnswerArgs,
}

#[derive(Clone, Copy, Debug, Args)]
struct AnswerArgs {
    /// Return at once, instead of waiting until the run ends
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Maintain, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Vacuum(args) => args.run(session).await,
        Verb::Analyze(args) => args.run(session).await,
        Verb::Reindex(args) => args.run(session).await,
        Verb::Check(args) => args.run(session).await,
        Verb::Ls { tenant } => list(session, tenant).await,
        Verb::Status { run, wait: false } => session.print(&Run::from(get(session, &run).await?)),
        Verb::Status { run, wait: true } => conclude(session, get(session, &run).await?).await,
        Verb::Cancel(args) => cancel(args, session).await,
        Verb::Retry(args) => retry(args, session).await,
    }
}

async fn get(session: &Session, id: &str) -> Result<v1::Maintenance, Failure> {
    let request = v1::GetMaintenanceRequest { maintenance: id.to_ascii_lowercase(), read: None };
    let mut client = session.api()?.maintenance();
    let response = client.get_maintenance(session.ask(request)).await?;
    Ok(response.into_inner().maintenance.unwrap_or_default())
}

async fn list(session: &Session, tenant: Option<String>) -> Result<(), Failure> {
    let request =
        v1::ListMaintenanceRequest { tenant: tenant.unwrap_or_default().to_ascii_lowercase(), read: None };
    let mut client = session.api()?.maintenance();
    let response = client.list_maintenance(session.ask(request)).await?.into_inner();
    session.print(&Runs {
        runs: response.runs.into_iter().map(Run::from).collect(),
        freshness: Freshness::of(response.freshness),
    })
}

async fn cancel(Manage { run, answer }: Manage, session: &Session) -> Result<(), Failure> {
    let request = v1::CancelMaintenanceRequest {
        request_id: session.request_id(),
        maintenance: run.to_ascii_lowercase(),
        validate_only: answer.trial.dry_run,
    };
    let mut client = session.api()?.maintenance();
    let response = client.cancel_maintenance(session.ask(request)).await?;
    let mut run = response.into_inner().maintenance.unwrap_or_default();
    if !answer.no_wait && !answer.trial.dry_run {
        run = follow::until_ended(session, run).await?;
    }
    let would = format!("{} would be cancelled", run.id);
    answer.trial.print(session, would, Run::from(run))
}

async fn retry(Manage { run, answer }: Manage, session: &Session) -> Result<(), Failure> {
    let request = v1::RetryMaintenanceRequest {
        request_id: session.request_id(),
        maintenance: run.to_ascii_lowercase(),
        validate_only: answer.trial.dry_run,
    };
    let mut client = session.api()?.maintenance();
    let response = client.retry_maintenance(session.ask(request)).await?;
    let run = response.into_inner().maintenance.unwrap_or_default();
    answer.show(session, format!("{} would be retried", run.id), run).await
}

impl AnswerArgs {
    /// Waits for a run that was just started or retried, and shows it. Does not wait with `--no-wait` or `--dry-run`.
    async fn show(self, session: &Session, would: String, run: v1::Maintenance) -> Result<(), Failure> {
        if self.no_wait || self.trial.dry_run {
            return self.trial.print(session, would, Run::from(run));
        }
        session.print_note(&format!("{0}  (reeve maintain status {0} --wait)", run.id));
        conclude(session, run).await
    }
}

/// Waits for a run, prints it, and fails unless every tenant is done.
async fn conclude(session: &Session, run: v1::Maintenance) -> Result<(), Failure> {
    let run = follow::until_ended(session, run).await?;
    session.print(&Run::from(run.clone()))?;
    follow::verdict(&run)
}
