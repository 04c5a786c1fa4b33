//! `reeve key`: lists, rotates and retires the cluster's keys, and chooses the provider that protects them.

mod list;
mod provider;
mod recovery;

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_convert::time;

use self::list::Keys;
pub(crate) use self::provider::SERVICE_ACCOUNT_TOKEN;
pub(crate) use self::recovery::load;
use crate::args::dry_run::DryRunArgs;
use crate::failure::{Exit, Failure};
use crate::session::{self, Session};

const POLL: Duration = Duration::from_millis(500);
const NOT_CHANGED: &str = "the keys were not changed";

#[derive(Debug, Args)]
pub struct Key {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the keys, and show what each key is still needed for
    #[command(after_help = "Examples:\n  reeve key ls\n  reeve key ls -o json")]
    Ls,
    Rotate(Rotate),
    Retire(Retire),
    Schedule(Schedule),
    Cancel(Cancel),
    Provider(Box<provider::Provider>),
    Recovery(recovery::Recovery),
    Check(recovery::Check),
    Export(recovery::Export),
}

/// The flags shared by the commands that change the keys.
#[derive(Debug, Args)]
struct Change {
    /// Start the change, and return without waiting for it
    #[arg(long)]
    no_wait: bool,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Replace the root key while the cluster runs
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve key rotate\n  reeve key rotate --wal --backups\n\nThe key file that you keep in your safe stays valid, and every existing backup stays readable."
)]
struct Rotate {
    /// Replace the root key; the default unless --wal or --backups is given
    #[arg(long)]
    root: bool,
    /// Replace the passphrases of the WAL archives
    ///
    /// Each group begins a new archive, with a new base backup.
    #[arg(long)]
    wal: bool,
    /// Replace every tenant's backup key; only later backups use the new keys
    #[arg(long)]
    backups: bool,
    #[command(flatten)]
    change: Change,
}

/// Remove an unused key from the key ring
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve key retire root/1a2b3c4d")]
struct Retire {
    /// The key's id, as `reeve key ls` shows it
    id: String,
    #[command(flatten)]
    change: Change,
}

/// Rotate the root key at an interval
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve key schedule --every 90d\n  reeve key schedule --off")]
struct Schedule {
    /// The age at which the root key is replaced
    #[arg(long, value_parser = session::duration, value_name = "TIME", required_unless_present = "off")]
    every: Option<Duration>,
    /// Rotate only by hand
    #[arg(long, conflicts_with = "every")]
    off: bool,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Cancel a key change that is waiting for a node
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve key cancel")]
struct Cancel {
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(args: Key, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Ls => session.print(&Keys::from(list(session).await?)),
        Verb::Rotate(args) => {
            let request = v1::RotateKeyRequest {
                request_id: session.request_id(),
                root: args.root || !(args.wal || args.backups),
                wal: args.wal,
                backups: args.backups,
                reason: args.change.reason.clone(),
                validate_only: args.change.trial.dry_run,
            };
            let response = session.api()?.keys().rotate_key(session.ask(request)).await;
            finish(session, &args.change, response.map_err(refused)?.into_inner().generation).await
        }
        Verb::Retire(args) => {
            let request = v1::RetireKeyRequest {
                request_id: session.request_id(),
                key_id: args.id,
                reason: args.change.reason.clone(),
                validate_only: args.change.trial.dry_run,
            };
            let response = session.api()?.keys().retire_key(session.ask(request)).await;
            finish(session, &args.change, response.map_err(refused)?.into_inner().generation).await
        }
        Verb::Schedule(args) => {
            let request = v1::SetKeyScheduleRequest {
                request_id: session.request_id(),
                rotate_every: args.every.filter(|_| !args.off).map(time::duration),
                reason: args.reason,
                validate_only: args.trial.dry_run,
            };
            let response = session.api()?.keys().set_key_schedule(session.ask(request)).await;
            response.map_err(refused)?;
            show(session, args.trial.dry_run).await
        }
        Verb::Cancel(args) => {
            let request = v1::CancelKeyChangeRequest {
                request_id: session.request_id(),
                reason: args.reason,
                validate_only: args.trial.dry_run,
            };
            let response = session.api()?.keys().cancel_key_change(session.ask(request)).await;
            response.map_err(refused)?;
            show(session, args.trial.dry_run).await
        }
        Verb::Provider(args) => provider::run(*args, session).await,
        Verb::Recovery(args) => recovery::create(args, session).await,
        Verb::Check(args) => recovery::check(args, session).await,
        Verb::Export(args) => recovery::export(args, session).await,
    }
}

fn refused(status: tonic::Status) -> Failure {
    Failure::from(status).doing(NOT_CHANGED)
}

async fn list(session: &Session) -> Result<v1::ListKeysResponse, Failure> {
    let request = session.ask(v1::ListKeysRequest {});
    Ok(session.api()?.keys().list_keys(request).await?.into_inner())
}

async fn show(session: &Session, is_dry_run: bool) -> Result<(), Failure> {
    if is_dry_run {
        session.print_note("dry run: the change would be accepted; nothing was changed");
    }
    session.print(&Keys::from(list(session).await?))
}

async fn finish(session: &Session, change: &Change, generation: u64) -> Result<(), Failure> {
    if !change.trial.dry_run && !change.no_wait {
        wait(session, generation).await?;
    }
    show(session, change.trial.dry_run).await
}

/// Waits until this generation of the key ring is in use everywhere.
async fn wait(session: &Session, generation: u64) -> Result<v1::ListKeysResponse, Failure> {
    let (began, mut said) = (Instant::now(), String::new());
    loop {
        match list(session).await {
            Ok(keys) if keys.generation < generation && keys.pending_generation != generation => {
                return Err(Failure::new(Exit::RolledBack, NOT_CHANGED, "the change was cancelled"));
            }
            Ok(keys) if keys.waiting_for.is_empty() => return Ok(keys),
            Ok(keys) => {
                let waits = keys.waiting_for.join("; ");
                if waits != said {
                    session.print_note(&format!("waiting for {waits}"));
                    said = waits;
                }
            }
            // The registry may be electing a leader. Keep waiting, because the change continues after the election.
            Err(failure) if failure.exit == Exit::Unavailable => {}
            Err(failure) => return Err(failure),
        }
        if began.elapsed() > session.wait_timeout() {
            let failure = Failure::new(
                Exit::TimedOut,
                "the key change is not complete",
                format!("it is waiting for {said}"),
            );
            return Err(failure.fix("the change continues; `reeve key ls` shows its progress"));
        }
        tokio::time::sleep(POLL).await;
    }
}
