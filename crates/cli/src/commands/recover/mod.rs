//! `reeve recover`: brings a lost fleet back on this machine, from its backup store and its key.
//!
//! ```text
//! check ─► restore and start the registry ─► fence the lost groups ─► start an agent ─► recover each group ─► report
//! ```
//! The command keeps its progress in a file, so a second run continues where the first run stopped.

mod advice;
mod behind;
mod check;
mod final_check;
mod groups;
pub(crate) mod key;
mod outcome;
mod progress;
mod rehearsal;
mod report;
mod settings;
mod source;
mod targets;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use reeve_domain::cluster::registry_restore::forecast::{Forecast, Target};
use reeve_domain::cluster::registry_restore::ownership::Takeover;
use reeve_domain::consequence::Kind;
use reeve_installer::machine::Machine;
use rustix::process::geteuid;

use self::check::Purpose;
use self::progress::Progress;
use self::report::Report;
use self::source::Source;
use crate::args::dry_run::DryRunArgs;
use crate::commands::backup::store::{self, Bucket};
use crate::commands::host::machine::{self, MachineArgs};
use crate::failure::{Exit, Failure};
use crate::files;
use crate::session::Session;

const NOT_RECOVERED: &str = "nothing was recovered";

/// Recover the registry and all tenants on this machine, from a backup store and the key
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve recover /mnt/backups --key-file root.key --rehearse\n  sudo reeve recover /mnt/backups --key-file root.key --allow 10.0.0.0/8\n  sudo reeve recover s3://backups/vn --key-file root.key --access-key-file id --secret-key-file secret\n\nThe command restores the registry, starts a node and an agent, and gives each tenant its newest state in the store. Tenants keep their ids, domains and passwords. A group that still answers is left alone. After a failure, run the same command again.\n\nThe recovered fleet writes to this store, and to those of regions whose database servers still answer. Its other stores are read-only until you add them again. --rehearse and --dry-run are safe while production runs."
)]
pub struct Recover {
    /// The backup store: a folder, or a URL such as s3://bucket/prefix
    #[arg(value_name = "STORE")]
    url: String,
    /// A file with the root key or the recovery key
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// Restore the registry from this backup, instead of the newest one in the store
    ///
    /// SOURCE is a file, a folder or s3://bucket/prefix. For a folder or a bucket, the newest backup in it is used.
    #[arg(long, value_name = "SOURCE")]
    snapshot: Option<String>,
    /// Recover even if tenants may have newer rows that this recovery does not read
    ///
    /// Such rows are in a WAL archive that the registry's backup does not know, or in the store's copy or original.
    #[arg(long)]
    accept_older_rows: bool,
    /// Recover into these new groups on other hosts, and start no agent here
    ///
    /// Each entry is NEW, or LOST=NEW to choose where a lost group goes. Other lost groups go to the first plain NEW,
    /// or else to the first entry. The command waits until you have invited each group's first member. Add standbys
    /// afterwards, because only a group without standbys can restore a whole server.
    #[arg(
        long = "into",
        value_delimiter = ',',
        value_parser = targets::parse,
        conflicts_with_all = ["rehearse", "allow", "port"],
        value_name = "GROUPS"
    )]
    targets: Vec<Target>,
    /// Recover into a temporary folder, report the result, and delete the folder
    ///
    /// A rehearsal only reads the store, so production can keep running. It needs space for all databases in /var/tmp,
    /// or in --dir.
    #[arg(long, conflicts_with_all = ["dry_run", "host", "bind", "allow", "base_port", "port"])]
    rehearse: bool,
    /// The admin who gets a new certificate; all other identities keep their roles
    #[arg(long, default_value = "admin", value_name = "NAME")]
    admin: String,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    machine: MachineArgs,
    #[command(flatten)]
    bucket: Bucket,
}

pub async fn run(args: Recover, session: &Session) -> Result<(), Failure> {
    let source = Source::new(&args)?;
    if args.rehearse {
        return rehearsal::run(&args, &source, session).await;
    }
    let mut machine = match Machine::for_recovery(&args.machine.options()) {
        Err(_) if args.trial.dry_run && !geteuid().is_root() => None,
        machine => Some(machine?),
    };
    let earlier = match &machine {
        Some(machine) => Progress::load(machine, &source.url)?,
        None => None,
    };
    let purpose = if args.trial.dry_run { Purpose::DryRun } else { Purpose::Recovery };
    let mut checked = check::run(&source, machine.as_mut(), earlier.as_ref(), &args.targets, purpose).await?;
    if earlier.is_none() && !args.accept_older_rows {
        let problem = check::outdated_registry(&checked, || source.newest_registry_backup());
        let problems = [problem, check::outdated_store(&checked)];
        checked.problems.extend(problems.into_iter().flatten());
    }
    let Some(machine) = machine.as_ref().filter(|_| !args.trial.dry_run) else {
        let report = Report::expected(&checked, earlier.as_ref(), machine.as_ref(), &source);
        let (would, verdict) = (report.summary(), report.verdict());
        args.trial.print(session, would, report)?;
        return machine::refuse(&checked.problems, session).and(verdict);
    };
    machine::refuse(&checked.problems, session)?;

    let _lock = machine.lock()?;
    let is_continued = earlier.is_some();
    let mut progress = match earlier {
        Some(earlier) => {
            session.print_note("continuing the earlier recovery");
            earlier
        }
        None => {
            restore_registry(&source, machine, &args.admin, checked.postgres, &checked.takeover(), session)?
        }
    };
    // The next run uses these targets, unless it names others.
    progress.forecast.targets = std::mem::take(&mut checked.forecast.targets);
    progress.postgres = checked.postgres;
    progress.save(machine)?;
    let admin = start_registry(source.folder(), machine, &progress, session).await?;
    if is_continued && source.folder().is_none() && !progress.forecast.store.is_empty() {
        let Forecast { store, region, .. } = &progress.forecast;
        store::replace_options(store, region.as_str(), &source.url, &args.bucket, &admin).await?;
    }
    let recovered = groups::recover(machine, &mut progress, checked.answering, &admin).await?;
    if progress.forecast.is_local()
        && let Err(failure) = machine.account.save_sql_identity(&progress.forecast.cluster, &admin).await
    {
        session.print_warning(&format!("warning: {}", failure.doing("`reeve psql` has no identity yet")));
    }
    final_check::protect(&admin, &recovered.evacuations, &progress).await;
    let report = Report::actual(&progress, &recovered, machine, &source);
    session.print(&report)?;
    if let Some(instructions) = machine.instructions() {
        session.print_note(&instructions);
    }
    report.verdict()
}

/// Restores the registry into the staging folder, and records that the recovery has begun.
fn restore_registry(
    source: &Source,
    machine: &Machine,
    admin: &str,
    postgres: Option<u32>,
    takeover: &Takeover,
    session: &Session,
) -> Result<Progress, Failure> {
    session.print_note("restoring the registry");
    let staging = progress::staging(machine);
    // Remove the folder that an interrupted run may have left. If that fails, creating the folder fails too and
    // reports the error.
    let _ = fs::remove_dir_all(&staging);
    let created = DirBuilder::new().mode(0o700).create(&staging);
    created.with_context(|| format!("cannot create {}", staging.display()))?;
    let out = staging.join("cluster");
    let restored = source.restore(&staging, &out, &machine.advertised(), admin, takeover)?;
    let key_file = out.join("root.key");
    let written = files::write_secret(&key_file, source.key.as_bytes());
    written.with_context(|| format!("cannot write {}", key_file.display()))?;
    let progress = Progress::new(restored, &source.url, machine.advertised().api, postgres);
    progress.save(machine)?;
    Ok(progress)
}

/// Installs and starts the node, and lets the services write to `store_folder`. Returns the admin's session.
async fn start_registry(
    store_folder: Option<&Path>,
    machine: &Machine,
    progress: &Progress,
    session: &Session,
) -> Result<Session, Failure> {
    let (cluster, staging) = (&progress.forecast.cluster, progress::staging(machine));
    if !machine.has_node() {
        let from = staging.join("cluster");
        machine.account.save_admin(cluster, &from, machine.advertised().api)?;
        machine.install_node(cluster, &from, progress.node_id)?;
    }
    if staging.exists() {
        fs::remove_dir_all(&staging).with_context(|| format!("cannot remove {}", staging.display()))?;
    }
    if let Some(folder) = store_folder {
        machine.share_store(folder)?;
    }
    let context = machine.account.context(cluster)?.ok_or_else(|| {
        let why = format!("{} has no context {cluster}", machine.account.context_file.display());
        Failure::usage("the recovery cannot continue", why).fix("run the command as the user who began it")
    })?;
    let admin = machine::session_as(&context, session);
    session.print_note("starting the registry");
    if machine.start_node(&admin).await?.cluster_id != progress.cluster_id {
        let why = format!(
            "the context {cluster} points to a different cluster from the one that was restored here"
        );
        let failure = Failure::new(Exit::Conflict, "the recovery cannot continue", why);
        return Err(failure.fix("check `reeve context ls`, or recover on another machine"));
    }
    // A backup from an earlier release has a lower version, at which a recovery would not compare its sources.
    machine.wait_for_newest_version(&admin).await?;
    // Groups without a WAL archive lose nothing on a machine that cannot archive.
    Ok(if progress.archives_wal() { admin } else { admin.accepting(Kind::NoPitr) })
}
