//! `reeve rollout`: migrates a channel's tenants in waves.

mod errors;
mod exec;
mod follow;
mod start;
mod views;

use std::time::Duration;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_client::v1::manage_rollout_request::Action;

use crate::args::dry_run::DryRunArgs;
use crate::args::question;
use crate::commands::cdc::effects::Change;
use crate::commands::schema;
use crate::failure::Failure;
use crate::output::Freshness;
use crate::session::Session;
pub(crate) use follow::finish;
pub(crate) use views::Rollout as View;
use views::Rollouts;

/// Migrate a channel's tenants in waves
#[derive(Debug, Args)]
pub struct Rollout {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Start(start::Start),
    Exec(exec::Exec),
    /// List the open rollouts and the last 100 that ended
    #[command(after_help = "Examples:\n  reeve rollout ls\n  reeve rollout ls shop -o json")]
    Ls {
        /// Only the rollouts of this channel
        channel: Option<String>,
    },
    /// Show a rollout's waves, each failed tenant's error, and its canaries' errors
    #[command(
        after_help = "Examples:\n  reeve rollout status shop\n  reeve rollout status ro_0123456789ab --wait"
    )]
    Status {
        /// The rollout's id, or a channel's name to select that channel's latest rollout
        rollout: String,
        /// Show the rollout's progress until it ends or pauses
        #[arg(long, visible_alias = "watch")]
        wait: bool,
    },
    /// Pause a rollout; running migrations continue, and no new ones start
    #[command(after_help = "Examples:\n  reeve rollout pause shop --reason 'slow queries in the canary'")]
    Pause(Target),
    /// Resume a paused rollout and retry its failed tenants
    #[command(
        after_help = "Examples:\n  reeve rollout resume shop\n  reeve rollout resume shop --skip-failed --max-failures 5\n\nIf the rollout is waiting after a wave (--soak), this command ends the wait."
    )]
    Resume {
        #[command(flatten)]
        target: Target,
        /// Skip the failed tenants instead of retrying them
        #[arg(long)]
        skip_failed: bool,
        /// A new failure budget: a number of tenants, or a percentage
        #[arg(long, value_name = "N")]
        max_failures: Option<String>,
        #[command(flatten)]
        wait: follow::WaitArgs,
    },
    /// End a rollout, and leave every tenant at its current version
    #[command(after_help = "Examples:\n  reeve rollout abort shop")]
    Abort(Target),
    /// Return a rollout's tenants to their previous versions, using the down scripts
    #[command(
        after_help = "Examples:\n  reeve rollout rollback shop --dry-run\n  reeve rollout rollback shop --accept-data-loss\n\nThis command lists the down scripts and the data that they drop. On a terminal, it then asks for confirmation; a script needs --accept-data-loss. After the rollback, new tenants get the earlier version, even if you push a newer version. This lasts until a rollout finishes with most tenants at a later version."
    )]
    Rollback {
        #[command(flatten)]
        target: Target,
        /// Accept that what the down scripts drop is lost
        #[arg(long, visible_alias = "yes")]
        accept_data_loss: bool,
        #[command(flatten)]
        wait: follow::WaitArgs,
    },
}

#[derive(Debug, Args)]
struct Target {
    /// The rollout's id, or a channel's name to select that channel's latest rollout
    rollout: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Rollout, session: &Session) -> Result<(), Failure> {
    let only = |action: Action| v1::ManageRolloutRequest { action: action.into(), ..Default::default() };
    match args.verb {
        Verb::Start(args) => start::run(args, session).await,
        Verb::Exec(args) => exec::run(args, session).await,
        Verb::Ls { channel } => ls(channel.unwrap_or_default(), session).await,
        Verb::Status { rollout, wait: false } => {
            let found = get(session, &rollout).await?;
            session.print(&View::with_errors(session, found).await)
        }
        Verb::Status { rollout, wait: true } => {
            let found = get(session, &rollout).await?;
            answer(session, found, DryRunArgs::default(), "", true).await
        }
        Verb::Pause(target) => manage(session, target, only(Action::Pause), "paused", false).await,
        Verb::Resume { target, skip_failed, max_failures, wait } => {
            let request = v1::ManageRolloutRequest {
                skip_failed,
                max_failures: max_failures.unwrap_or_default(),
                ..only(Action::Resume)
            };
            manage(session, target, request, "resumed", !wait.no_wait).await
        }
        Verb::Abort(target) => manage(session, target, only(Action::Abort), "aborted", false).await,
        Verb::Rollback { mut target, accept_data_loss, wait } => {
            let asks = !accept_data_loss && !target.trial.dry_run && question::can_ask();
            match list_down_scripts(session, &target).await {
                // Roll back exactly the rollout that was listed. A channel's name selects the latest rollout,
                // and a newer one may start while the prompt is open.
                Ok(id) if asks => target.rollout = id,
                Err(failure) if asks => return Err(failure),
                // Without a prompt, `list_down_scripts` only prints information, so ignore its error. The real request
                // below normally reports the same error. But if the user repeats a successful rollback with the same
                // request id, the real request must succeed.
                _ => {}
            }
            manage(session, target, only(Action::Rollback), "rolled back", !wait.no_wait).await
        }
    }
}

/// Lists the down scripts that a rollback would run. Returns the rollout's id.
async fn list_down_scripts(session: &Session, target: &Target) -> Result<String, Failure> {
    const STAYS: &str = "the rollout was not rolled back";
    let request = v1::ManageRolloutRequest {
        request_id: session.request_id(),
        rollout: target.rollout.clone(),
        action: Action::Rollback.into(),
        validate_only: true,
        ..Default::default()
    };
    let response = session.api()?.migrations().manage_rollout(session.ask(request)).await;
    let response = response.map_err(|status| schema::refused(status, STAYS))?;
    let planned = response.into_inner().rollout.unwrap_or_default();
    print_down_plan(session, &planned);
    Ok(planned.id)
}

fn print_down_plan(session: &Session, planned: &v1::Rollout) {
    let heading =
        format!("The tenants of {} go back to the versions they had before {}", planned.channel, planned.id);
    match &planned.down_plan {
        Some(plan) => schema::downgrade::list(session, &heading, &plan.scripts, plan.keeps_repeatables),
        None => session.print_note(&format!("{heading}. The down scripts were not checked.")),
    }
}

async fn manage(
    session: &Session,
    target: Target,
    request: v1::ManageRolloutRequest,
    verb: &str,
    wait: bool,
) -> Result<(), Failure> {
    let request = v1::ManageRolloutRequest {
        request_id: session.request_id(),
        rollout: target.rollout,
        validate_only: target.trial.dry_run,
        ..request
    };
    let resumes = request.action() == Action::Resume;
    let response = session.api()?.migrations().manage_rollout(session.ask(request)).await;
    let response =
        response.map_err(|status| schema::refused(status, &format!("the rollout was not {verb}")))?;
    let rollout = response.into_inner().rollout.unwrap_or_default();
    if resumes && rollout.rolling_back && target.trial.dry_run {
        print_down_plan(session, &rollout);
    }
    answer(session, rollout, target.trial, verb, wait).await
}

/// Prints a rollout. With `wait`, first waits for the rollout to end or pause, unless this is a dry run.
async fn answer(
    session: &Session,
    rollout: v1::Rollout,
    trial: DryRunArgs,
    verb: &str,
    wait: bool,
) -> Result<(), Failure> {
    if trial.dry_run || !wait {
        let mut would = format!("the rollout of {} would be {verb}", rollout.channel);
        if rollout.state() == v1::rollout::State::Running {
            would += &Change::Rollout(&rollout.channel).clauses(session, trial).await;
        }
        return trial.print(session, would, View::from(rollout));
    }
    // A rollout may take days, so there is no default timeout.
    let timeout = session.flags().timeout.unwrap_or(Duration::MAX);
    let stopped = follow::until_stopped(session, rollout, timeout).await?;
    session.print(&View::stopped(session, stopped.clone()).await)?;
    follow::verdict(&stopped)
}

pub(crate) async fn get(session: &Session, rollout: &str) -> Result<v1::Rollout, Failure> {
    let request = v1::GetRolloutRequest { rollout: rollout.to_owned(), ..Default::default() };
    let response = session.api()?.migrations().get_rollout(session.ask(request)).await?;
    Ok(response.into_inner().rollout.unwrap_or_default())
}

async fn ls(channel: String, session: &Session) -> Result<(), Failure> {
    let request = v1::ListRolloutsRequest { channel, ..Default::default() };
    let response = session.api()?.migrations().list_rollouts(session.ask(request)).await?.into_inner();
    session.print(&Rollouts {
        rollouts: response.rollouts.into_iter().map(View::from).collect(),
        freshness: Freshness::of(response.freshness),
    })
}
