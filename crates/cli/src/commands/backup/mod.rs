//! `reeve backup`: takes, lists and verifies tenants' backups.

mod base;
mod base_views;
mod extract;
mod policy;
mod remove;
mod restore_server;
pub(crate) mod store;
pub(crate) mod views;
mod window;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_proto::paging;

use crate::args::dry_run::{DryRunArgs, finish};
use crate::args::timestamp::TimeArg;
use crate::failure::{Exit, Failure, refused};
use crate::output::Freshness;
use crate::session::Session;
use crate::wait::WaitArgs;

pub(crate) const LATEST: &str = "latest";

#[derive(Debug, Args)]
pub struct Backup {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Create(Create),
    /// List a tenant's backups and the times that it can be restored to.
    ///
    /// If you name no tenant, the command lists the last backup of every tenant.
    #[command(after_help = "Examples:\n  reeve backup ls\n  reeve backup ls cho-ray")]
    Ls {
        /// The id or slug of a tenant, even a deleted one
        tenant: Option<String>,
    },
    /// Show one backup
    #[command(
        after_help = "Examples:\n  reeve backup show cho-ray\n  reeve backup show cho-ray b_0123456789abcdef"
    )]
    Show(BackupArgs),
    Verify(Verify),
    Rm(remove::Remove),
    Extract(Box<extract::Extract>),
    RestoreServer(Box<restore_server::RestoreServer>),
    Policy(policy::Policy),
    /// List, take and verify the groups' base backups for point-in-time restores
    #[command(subcommand)]
    Base(base::Verb),
    /// Add, list and remove the folders and buckets that hold backups
    #[command(subcommand)]
    Store(store::Verb),
}

/// Back up a tenant now
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve backup create cho-ray\n\nThe tenant stays in use. The backup is taken on a standby if one can take it safely, and is complete only after it has been read back. `reeve backup verify --drill` shows whether the backup can also be restored."
)]
struct Create {
    /// The tenant's id or slug
    tenant: String,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
struct BackupArgs {
    /// The tenant's id or slug
    tenant: String,
    /// The backup's id
    #[arg(default_value = LATEST, value_name = "BACKUP")]
    id: String,
    /// The backup's id, given with --backup as in `reeve restore`
    #[arg(long, conflicts_with = "id", hide = true)]
    backup: Option<String>,
}

impl BackupArgs {
    fn backup(&self) -> String {
        self.backup.as_ref().unwrap_or(&self.id).trim().to_ascii_lowercase()
    }
}

/// Read a backup back, and check that every byte is as it was written
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve backup verify cho-ray\n  reeve backup verify cho-ray b_0123456789abcdef --drill\n  reeve backup verify cho-ray --drill --time latest"
)]
struct Verify {
    #[command(flatten)]
    which: BackupArgs,
    /// Also restore the backup to a scratch database, and check that database.
    ///
    /// `reeve tenant status` shows the result.
    #[arg(long)]
    drill: bool,
    /// Test a point-in-time restore to this time, such as '10m ago' or `latest`.
    ///
    /// The drill reads a base backup and the WAL, instead of the tenant's backup. `reeve backup base ls` shows the
    /// result.
    #[arg(long, requires = "drill", conflicts_with_all = ["id", "backup"], value_name = "TIME")]
    time: Option<TimeArg>,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(backup: Backup, session: &Session) -> Result<(), Failure> {
    match backup.verb {
        Verb::Create(args) => create(args, session).await,
        Verb::Ls { tenant: Some(tenant) } => {
            session.print(&views::Backups::from(list(session, &tenant).await?))
        }
        Verb::Ls { tenant: None } => session.print(&summaries(session).await?),
        Verb::Show(which) => {
            let backup = find(list(session, &which.tenant).await?, &which.backup())?;
            session.print(&views::Backup::from(backup))
        }
        Verb::Verify(args) => verify(args, session).await,
        Verb::Rm(args) => remove::run(args, session).await,
        Verb::Extract(args) => extract::run(*args, session).await,
        Verb::RestoreServer(args) => restore_server::run(*args, session).await,
        Verb::Policy(args) => policy::run(args, session).await,
        Verb::Base(verb) => base::run(verb, session).await,
        Verb::Store(verb) => store::run(verb, session).await,
    }
}

async fn create(args: Create, session: &Session) -> Result<(), Failure> {
    let request = v1::CreateBackupRequest {
        request_id: session.request_id(),
        tenant: args.tenant.clone(),
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.backups().create_backup(session.ask(request)).await;
    let response = response.map_err(refused(format!("{} was not backed up", args.tenant)))?;
    let would = format!("{} would be backed up", args.tenant);
    finish(session, would, response.into_inner().operation, args.trial, &args.wait).await
}

async fn verify(args: Verify, session: &Session) -> Result<(), Failure> {
    let (backup, tenant) = (args.which.backup(), args.which.tenant);
    let would = match args.time {
        Some(_) => format!("a point-in-time restore of {tenant} would be tested"),
        None => format!("backup {backup} of {tenant} would be verified"),
    };
    let time = args.time.as_ref().and_then(TimeArg::fixed).map(|time| time.to_wire());
    let request = v1::VerifyBackupRequest {
        request_id: session.request_id(),
        tenant,
        backup,
        drill: args.drill,
        time,
        latest_time: args.time.is_some() && time.is_none(),
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.backups().verify_backup(session.ask(request)).await;
    let response = response.map_err(refused("the backup was not verified"))?;
    finish(session, would, response.into_inner().operation, args.trial, &args.wait).await
}

/// Fetches a tenant's backup summary: its store, its last backup, and the old databases that were kept after restores.
pub(crate) async fn summary_of(session: &Session, tenant: &str) -> Result<v1::BackupSummary, Failure> {
    Ok(list(session, tenant).await?.summary.unwrap_or_default())
}

pub(crate) async fn list(session: &Session, tenant: &str) -> Result<v1::ListBackupsResponse, Failure> {
    let request = v1::ListBackupsRequest { tenant: tenant.to_owned(), read: None };
    Ok(session.api()?.backups().list_backups(session.ask(request)).await?.into_inner())
}

/// The backup with this id, or the latest one.
pub(crate) fn find(listed: v1::ListBackupsResponse, id: &str) -> Result<v1::Backup, Failure> {
    let summary = listed.summary.unwrap_or_default();
    let (found, missing) = match id {
        LATEST => (summary.latest, "verified backup".to_owned()),
        id => (listed.backups.into_iter().find(|backup| backup.id == id), format!("backup {id}")),
    };
    found.ok_or_else(|| {
        let slug = summary.slug;
        let fix =
            format!("`reeve backup ls {slug}` lists its backups, and `reeve backup create {slug}` takes one");
        Failure {
            reason: Some(v1::ErrorReason::BackupNotFound),
            ..Failure::new(Exit::NotFound, format!("tenant {slug} has no {missing}"), "").fix(fix)
        }
    })
}

pub(crate) async fn list_summaries(session: &Session) -> Result<v1::ListSummariesResponse, Failure> {
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListSummariesRequest { page_size: 1000, page_token, ..Default::default() };
        api.backups().list_summaries(session.ask(request)).await
    })
    .await?;
    Ok(listed)
}

async fn summaries(session: &Session) -> Result<views::Summaries, Failure> {
    let listed = list_summaries(session).await?;
    let mut tenants: Vec<_> = listed.summaries.into_iter().map(views::Summary::from).collect();
    tenants.sort_by(|a, b| a.slug.cmp(&b.slug));
    Ok(views::Summaries { tenants, freshness: Freshness::of(listed.freshness) })
}
