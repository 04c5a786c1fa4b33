//! `reeve backup base`: lists, takes and verifies the groups' base backups.

use std::time::Duration;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_client::v1::base_backup::State;
use tokio::time::Instant;

use super::base_views::{Archive, Archives};
use crate::args::dry_run::{DryRunArgs, print_result};
use crate::failure::{Exit, Failure, refused};
use crate::output::Freshness;
use crate::session::Session;

const POLL: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List the base backups, and the last point-in-time restore drill
    #[command(after_help = "Examples:\n  reeve backup base ls\n  reeve backup base ls vn-1")]
    Ls {
        /// The group's name. The default is every group
        group: Option<String>,
    },
    /// Take a full base backup of a group now
    #[command(
        after_help = "Examples:\n  reeve backup base create vn-1\n\nThe group stays in use. Its primary also takes a base backup by itself each day."
    )]
    Create(JobArgs),
    /// Read a group's base backups and WAL back, and check every file
    #[command(
        after_help = "Examples:\n  reeve backup base verify vn-1\n\nThe command exits with 10 if it finds a damaged base backup, or damaged or missing WAL. The primary then takes a new base backup if it needs one."
    )]
    Verify(JobArgs),
}

#[derive(Debug, Args)]
pub(super) struct JobArgs {
    /// The group's name. It can be left out if only one group archives WAL
    group: Option<String>,
    /// Do not wait for the result; `reeve backup base ls` shows it later
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Picks one of an archive's two jobs: the creation or the verification of base backups.
type JobOf = fn(&v1::WalArchive) -> v1::BaseBackupJob;

pub(super) async fn run(verb: Verb, session: &Session) -> Result<(), Failure> {
    match verb {
        Verb::Ls { group } => {
            let listed = list(session, &group.unwrap_or_default()).await?;
            let archives = listed.archives.into_iter().map(Archive::from).collect();
            session.print(&Archives { archives, freshness: Freshness::of(listed.freshness) })
        }
        Verb::Create(args) => create(args, session).await,
        Verb::Verify(args) => verify(args, session).await,
    }
}

async fn create(args: JobArgs, session: &Session) -> Result<(), Failure> {
    let group = group_of(&args, session).await?;
    let not_done = format!("no base backup of {group} was taken");
    let request = v1::CreateBaseBackupRequest {
        request_id: session.request_id(),
        group: group.clone(),
        validate_only: args.trial.dry_run,
    };
    let began = Instant::now();
    if !(args.no_wait || args.trial.dry_run) {
        let stopped = |exit: Exit| {
            let why = format!("the primary of group {group} has not reported its new WAL archive");
            Failure::new(exit, not_done.clone(), why).fix("check the primary with `reeve status`")
        };
        until_stopped(session, began, wait_for_archive(session, &request), stopped).await?;
    }
    let response = session.api()?.backups().create_base_backup(session.ask(request)).await;
    let asked = response.map_err(refused(not_done.clone()))?.into_inner().archive.unwrap_or_default();
    let job: JobOf = |archive| archive.creation.clone().unwrap_or_default();
    let Some(ended) =
        follow(session, &args, began, &format!("take a full base backup of {group}"), asked, job).await?
    else {
        return Ok(());
    };
    match job(&ended).error.as_str() {
        "" => session.print(&Archive::from(ended)),
        error => Err(Failure::error(not_done, error).fix("correct the cause, and run this command again")),
    }
}

/// Waits until the group's primary has reported its WAL archive, which takes a moment after the backup store has
/// changed. This polls with dry runs. If a real request were refused, the registry would repeat that refusal for every
/// retry with the same request id.
async fn wait_for_archive(session: &Session, request: &v1::CreateBaseBackupRequest) -> Result<(), Failure> {
    let mut is_announced = false;
    loop {
        let dry_run = v1::CreateBaseBackupRequest { validate_only: true, ..request.clone() };
        let response = session.api()?.backups().create_base_backup(session.ask(dry_run)).await;
        if response.err().and_then(|status| Failure::from(status).reason) != Some(v1::ErrorReason::WrongState)
        {
            return Ok(());
        }
        if !std::mem::replace(&mut is_announced, true) {
            session.print_note(&format!(
                "waiting for the primary of {} to begin its WAL archive",
                request.group
            ));
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn verify(args: JobArgs, session: &Session) -> Result<(), Failure> {
    let group = group_of(&args, session).await?;
    let request = v1::VerifyBaseBackupsRequest {
        request_id: session.request_id(),
        group: group.clone(),
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.backups().verify_base_backups(session.ask(request)).await;
    let response = response.map_err(refused(format!("the base backups of {group} were not verified")))?;
    let asked = response.into_inner().archive.unwrap_or_default();
    let job: JobOf = |archive| archive.verification.clone().unwrap_or_default();
    let Some(ended) =
        follow(session, &args, Instant::now(), &format!("verify the base backups of {group}"), asked, job)
            .await?
    else {
        return Ok(());
    };
    let v1::BaseBackupJob { error, end_time, .. } = job(&ended);
    // If this verification found any base backup intact, the store was readable. An error then means a gap in the
    // WAL, and not a failure of the verification itself.
    let is_complete = ended.base_backups.iter().any(|base| base.verify_time == end_time);
    let damaged = ended.base_backups.iter().filter(|base| base.state() == State::Damaged);
    let damaged: Vec<String> = damaged.map(|base| base.label.clone()).collect();
    session.print(&Archive::from(ended))?;
    let fix = "see `reeve explain BaseBackupDamaged`";
    if !damaged.is_empty() {
        let what = format!("group {group} has damaged base backups");
        let wal = if error.is_empty() { String::new() } else { format!("; {error}") };
        return Err(Failure::new(Exit::Found, what, damaged.join(", ") + &wal).fix(fix));
    }
    match (error.is_empty(), is_complete) {
        (true, _) => Ok(()),
        (false, true) => {
            Err(Failure::new(Exit::Found, format!("the WAL archive of {group} has a gap"), error)
                .fix("see `reeve explain WalSegmentMissing`"))
        }
        (false, false) => {
            Err(Failure::error(format!("the base backups of {group} were not verified"), error)
                .fix("check the store, and run this command again"))
        }
    }
}

async fn list(session: &Session, group: &str) -> Result<v1::ListBaseBackupsResponse, Failure> {
    let request = v1::ListBaseBackupsRequest { group: group.to_owned(), read: None };
    Ok(session.api()?.backups().list_base_backups(session.ask(request)).await?.into_inner())
}

/// Returns the group that the user named. The default is the only group that archives WAL. If no group does, the
/// default is the only group that is not fenced.
async fn group_of(args: &JobArgs, session: &Session) -> Result<String, Failure> {
    if let Some(group) = &args.group {
        return Ok(group.clone());
    }
    let archives = list(session, "").await?.archives.into_iter();
    let mut groups: Vec<String> = archives.filter(|one| one.current).map(|one| one.group).collect();
    // Just after the backup store has changed, the primaries have not reported their new archives yet.
    if groups.is_empty() {
        let request = session.ask(v1::ListGroupsRequest::default());
        let all = session.api()?.groups().list_groups(request).await?.into_inner().groups;
        groups.extend(all.into_iter().filter(|group| !group.fenced).map(|group| group.name));
    }
    match groups.as_slice() {
        [only] => Ok(only.clone()),
        [] => {
            Err(Failure::new(Exit::NotFound, "no group is in use", "")
                .fix("`reeve group ls` shows the groups"))
        }
        several => {
            Err(Failure::usage("there are several groups", several.join(", ")).fix("name one of them"))
        }
    }
}

/// Waits for the requested job to end, and returns the archive's new status. `asked` is the status that the registry
/// returned for the request. In a dry run or with `--no-wait`, prints `asked` and returns `None`. There is no default
/// timeout, because a job can take hours.
async fn follow(
    session: &Session,
    args: &JobArgs,
    began: Instant,
    action: &str,
    asked: v1::WalArchive,
    job: JobOf,
) -> Result<Option<v1::WalArchive>, Failure> {
    if args.trial.dry_run {
        return print_result(session, format!("this would {action}"), Archive::from(asked)).map(|()| None);
    }
    session.print_note(&format!("the primary was asked to {action}"));
    if args.no_wait {
        return session.print(&Archive::from(asked)).map(|()| None);
    }
    let stopped = |exit: Exit| {
        let fix = format!("`reeve backup base ls {}` shows the result", asked.group);
        Failure::new(exit, "stopped waiting", "the primary continues in the background").fix(fix)
    };
    until_stopped(session, began, poll(session, &asked, job), stopped).await.map(Some)
}

/// Waits for `work`, until the user presses Ctrl-C or `--timeout` has passed since `began`.
async fn until_stopped<T>(
    session: &Session,
    began: Instant,
    work: impl Future<Output = Result<T, Failure>>,
    stopped: impl Fn(Exit) -> Failure,
) -> Result<T, Failure> {
    let left = session.flags().timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
    tokio::select! {
        ended = work => ended,
        () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => Err(stopped(Exit::TimedOut)),
        _ = tokio::signal::ctrl_c() => Err(stopped(Exit::Interrupted)),
    }
}

async fn poll(session: &Session, asked: &v1::WalArchive, job: JobOf) -> Result<v1::WalArchive, Failure> {
    let mut shown = String::new();
    loop {
        tokio::time::sleep(POLL).await;
        let mut archives = list(session, &asked.group).await?.archives.into_iter();
        let Some(archive) = archives.find(|one| one.current && one.folder == asked.folder) else {
            let why = format!("group {} no longer writes the archive {}", asked.group, asked.folder);
            return Err(Failure::error("stopped waiting", why).fix("run this command again"));
        };
        if job(&archive).answered >= job(asked).requested {
            return Ok(archive);
        }
        if !archive.error.is_empty() && archive.error != shown {
            session.print_note(&format!("still waiting; the primary cannot archive: {}", archive.error));
            shown = archive.error;
        }
    }
}
