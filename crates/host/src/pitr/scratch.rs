//! The scratch server: a second PostgreSQL that replays an archive, has no network listener and archives nothing.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::profile::custom::may_be_of_application;
use reeve_database::progress::Progress;
use reeve_database::server::connect;
use reeve_database::server::connector::Transport;
use reeve_database::{Error, Server};
use reeve_storage::backup::pgbackrest::damage;
use reeve_storage::backup::pgbackrest::replay::{self, Stop};
use reeve_storage::backup::tablespaces::{is_in_use, stopped_at};
use reeve_storage::backup::wal::Segment;
use rustix::process::{Pid, Signal, kill_process};
use sqlx::Connection;
use tokio::process::{Child, ChildStdin};
use tokio::time::Instant;
use tracing::warn;

use super::pgbackrest::summary;
use super::{tablespaces, unsupported};
use crate::config_files::archive_command::shell_command;
use crate::guard;
use crate::handle::Host;
use crate::installation::quote_setting;

const POLL: Duration = Duration::from_millis(100);
const CLEAN_EVERY: Duration = Duration::from_secs(1);
/// How long a scratch server with a lost group's data is kept, so that the restore of the group's next tenant can
/// reuse it.
const KEEP_FOR: Duration = Duration::from_secs(300);
const LOG_TAIL_BYTES: u64 = 64 << 10;
/// The port is used only in the socket's file name.
const PORT: u16 = 1;

const REPLAYED: &str = "SELECT (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000000)::int8, \
    coalesce(pg_last_wal_replay_lsn() - '0/0', 0)::int8";

/// A shell script that runs the server, and stops it when standard input closes. The agent holds the other end of that
/// pipe, so the server also stops if the agent is killed.
const WATCHED: &str = r#"exec 3<&0; (read -r _ <&3; kill -QUIT 0) & exec "$0" -D "$1" 3<&- </dev/null"#;

/// With `hot_standby = off`, PostgreSQL allows limits such as `max_connections` to be lower than on the original
/// server. The server also accepts no session until recovery ends.
const SETTINGS: &str = "listen_addresses = ''\n\
    hot_standby = off\n\
    huge_pages = off\n\
    archive_mode = off\n\
    autovacuum = off\n\
    fsync = off\n\
    max_connections = 20\n\
    max_locks_per_transaction = 512\n\
    max_prepared_transactions = 200\n\
    max_logical_replication_workers = 0\n\
    log_min_error_statement = panic\n\
    timezone = 'UTC'\n\
    recovery_target_action = promote\n";

/// The state of the host's scratch server. A host runs only one at a time.
#[derive(Default)]
pub struct Slot {
    /// Whether the scratch folder is known to be removed. False at first, because an earlier agent process may have
    /// left files.
    is_clean: bool,
    process: Option<(Child, Option<ChildStdin>)>,
    /// When the last replayed transaction ended, in microseconds since the Unix epoch.
    pub(super) last_commit: Option<i64>,
    /// The end of the last replayed record.
    pub(super) replayed_lsn: u64,
    /// Set if the server holds all databases of a pgBackRest repository. The fields are the repository's name, the
    /// last replayed segment, and the time of the server's last use.
    pub complete: Option<(String, Segment, Instant)>,
    /// The label of the base backup that the server was restored from.
    pub(super) base: String,
}

/// Why a recovery failed.
pub enum Failure {
    /// The WAL ends before the target. The fields say how far the replay got.
    TargetNotReached {
        last_record: Option<u64>,
        last_commit: Option<i64>,
    },
    /// A segment's file in the store cannot be decrypted or decompressed.
    Unreadable(Segment),
    /// Replay crashed. That can happen when only some of the databases were restored.
    Panic(String),
    Other(Error),
}

pub(super) fn folder(host: &Host) -> PathBuf {
    host.installation().work_folder().join("scratch")
}

pub(super) fn data_dir(host: &Host) -> PathBuf {
    folder(host).join("data")
}

fn log_file(host: &Host) -> PathBuf {
    folder(host).join("postgres.log")
}

/// The socket's directory. It is outside the scratch folder, whose path may be too long for a socket.
fn socket_dir(host: &Host) -> PathBuf {
    let live = host.settings();
    live.socket_dir.join(format!("pitr-{}", live.port))
}

/// A handle that still has the live server's marks and adopted names. See [`Server::as_found`].
pub(super) fn server(host: &Host) -> Server {
    host.server().copy_at(Transport::Socket(socket_dir(host)), PORT)
}

/// Removes the scratch server once no step uses it. The server must not stay around, because it also holds other
/// tenants' data.
pub(super) async fn clean_up(host: Host, slot: Arc<tokio::sync::Mutex<Slot>>) {
    let mut is_failing = false;
    loop {
        let mut slot = slot.lock().await;
        if slot.complete.as_ref().is_none_or(|(.., used)| used.elapsed() >= KEEP_FOR) {
            let cleared = slot.clear(&host).await;
            if let (Err(error), false) = (&cleared, is_failing) {
                warn!(%error, "cannot remove the scratch server; the agent keeps trying");
            }
            is_failing = cleared.is_err();
        }
        drop(slot);
        tokio::time::sleep(CLEAN_EVERY).await;
    }
}

impl Slot {
    /// Call before anything is written to the scratch folder.
    pub(super) fn occupy(&mut self) {
        self.is_clean = false;
    }

    async fn clear(&mut self, host: &Host) -> io::Result<()> {
        if !self.is_clean && host.installation().has_work_folder() {
            self.stop(host).await?;
            remove(&folder(host)).await?;
        }
        self.is_clean = true;
        Ok(())
    }

    /// Stops the server, and removes its data directory.
    pub async fn stop(&mut self, host: &Host) -> io::Result<()> {
        (self.process, self.complete) = (None, None);
        guard::kill_postgres(&data_dir(host)).await?;
        remove(&socket_dir(host)).await?;
        remove(&folder(host).join("tablespaces")).await?;
        tablespaces::allow_new(&data_dir(host))?;
        remove(&data_dir(host)).await
    }

    /// Stops the server cleanly, and then flushes its data directory, because the server ran without `fsync`.
    pub(super) async fn shut_down(&mut self, host: &Host, progress: &Progress) -> Result<(), Error> {
        let failed = |what: &str| Error::retry("RECOVERY_FAILED", format!("the restored server {what}"));
        let Some((child, _)) = &mut self.process else {
            return Err(failed("is not running"));
        };
        if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            kill_process(pid, Signal::INT).map_err(io::Error::from)?;
        }
        if !child.wait().await?.success() {
            return Err(failed("did not shut down cleanly"));
        }
        self.process = None;
        progress.keep_alive();
        let mut sync = host.installation().command("initdb");
        sync.arg("--sync-only").arg(std::path::absolute(data_dir(host))?);
        // The sync flushes thousands of files one by one and prints no progress, so keep the step alive meanwhile.
        let mut syncing = pin!(sync.kill_on_drop(true).output());
        let synced = loop {
            match tokio::time::timeout(POLL, &mut syncing).await {
                Ok(output) => break output?,
                Err(_) => progress.keep_alive(),
            }
        };
        match synced.status.success() {
            true => Ok(()),
            false => Err(failed(&format!(
                "cannot be written to disk: {}",
                summary(&String::from_utf8_lossy(&synced.stderr))
            ))),
        }
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|(child, _)| matches!(child.try_wait(), Ok(None)))
    }

    /// Starts PostgreSQL on the restored data directory, and waits until it has replayed `timeline` up to `stop`.
    pub async fn replay(
        &mut self,
        host: &Host,
        timeline: u32,
        stop: Stop,
        progress: &Progress,
    ) -> Result<(), Failure> {
        configure(host, timeline, stop).map_err(Failure::Other)?;
        let (restored, failed) = (data_dir(host), |error: io::Error| Failure::Other(error.into()));
        tablespaces::forbid_new(&restored).map_err(failed)?;
        let replayed = self.start(host, progress).await;
        tablespaces::allow_new(&restored).map_err(failed)?;
        match stopped_at(&tail(&log_file(host)).unwrap_or_default()) {
            Some(location) if replayed.is_err() => {
                check_unused(host, &location).map_err(Failure::Other)?;
                self.start(host, progress).await?;
            }
            _ => replayed?,
        }
        self.checkpoint_and_crash(host, progress).await.map_err(Failure::Other)?;
        self.start(host, progress).await
    }

    /// Repairs unlogged sequences with a checkpoint and a crash.
    ///
    /// At the end of replay, PostgreSQL resets unlogged relations from their init forks on disk. If a sequence was
    /// created during replay, its init fork has not been flushed yet, so the reset makes the sequence unreadable. The
    /// checkpoint flushes the init forks, and crash recovery then resets the sequences again.
    async fn checkpoint_and_crash(&mut self, host: &Host, progress: &Progress) -> Result<(), Error> {
        let mut session = connect(&server(host).bulk_options("ctl_agent", "postgres")).await?;
        let (last_commit, lsn): (_, i64) = sqlx::query_as(REPLAYED).fetch_one(&mut session).await?;
        (self.last_commit, self.replayed_lsn) = (last_commit, lsn.unsigned_abs());
        sqlx::raw_sql("CHECKPOINT").execute(&mut session).await?;
        session.close().await?;
        progress.keep_alive();
        if let Some((mut child, input)) = self.process.take() {
            // The `WATCHED` script then sends SIGQUIT.
            drop(input);
            child.wait().await?;
        }
        Ok(())
    }

    /// Waits until the server accepts sessions.
    async fn start(&mut self, host: &Host, progress: &Progress) -> Result<(), Failure> {
        let log = log_file(host);
        self.spawn(host, &log).map_err(Failure::Other)?;
        let mut log_bytes = 0;
        while self.is_running() {
            if replay::is_ready(&data_dir(host)) {
                return Ok(());
            }
            // The server logs each replayed segment, so a growing log shows progress.
            let bytes = fs::metadata(&log).map_or(0, |log| log.len());
            if std::mem::replace(&mut log_bytes, bytes) != bytes {
                progress.keep_alive();
            }
            tokio::time::sleep(POLL).await;
        }
        Err(failure(&tail(&log).unwrap_or_default()))
    }

    fn spawn(&mut self, host: &Host, log: &Path) -> Result<(), Error> {
        let log = fs::File::create(log)?;
        let mut command = host.installation().command("/bin/sh");
        command.args(["-c", WATCHED]).arg(host.installation().command("postgres").as_std().get_program());
        command.arg(std::path::absolute(data_dir(host))?).env_remove("LANGUAGE").process_group(0);
        let mut child = command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let input = child.stdin.take();
        self.process = Some((child, input));
        Ok(())
    }
}

/// Fails unless replay may create the tablespace at `location`, and any later one.
fn check_unused(host: &Host, location: &Path) -> Result<(), Error> {
    if !is_in_use(location) && !tablespaces::exist_in(&host.settings().data_dir)? {
        return Ok(());
    }
    Err(unsupported(format!(
        "the tablespace in {} was created after the base backup, so replay could overwrite a running server's \
         files; choose a time before its creation or after the next base backup, which `reeve backup base create` \
         takes now, or restore a backup",
        location.display()
    )))
}

/// Replaces every configuration file that came with the backup.
fn configure(host: &Host, timeline: u32, stop: Stop) -> Result<(), Error> {
    let socket_dir = socket_dir(host);
    host.installation().make_owned_folder(&socket_dir, 0o700)?;
    let pgbackrest = format!("{} --log-level-console=warn", shell_command(&folder(host)));
    let mut settings = vec![
        ("port", PORT.to_string()),
        ("unix_socket_directories", socket_dir.display().to_string()),
        ("restore_command", replay::restore_command(&pgbackrest)),
        ("recovery_target_timeline", timeline.to_string()),
    ];
    if let Some(target) = stop.setting() {
        let (prefetch, off) = replay::NO_PREFETCH;
        settings.extend([target, (prefetch, off.to_owned())]);
    }
    let lines = settings.iter().map(|(name, value)| format!("{name} = {}\n", quote_setting(value)));
    for (name, text) in [
        ("postgresql.conf", SETTINGS.to_owned() + &custom_lines(host)? + &lines.collect::<String>()),
        ("postgresql.auto.conf", String::new()),
        ("pg_hba.conf", "local all ctl_agent,ctl_dump peer map=ctl\n".to_owned()),
        ("pg_ident.conf", host.config_files().idents()?),
        ("recovery.signal", String::new()),
    ] {
        host.installation().write_owned(&data_dir(host).join(name), text.as_bytes())?;
    }
    Ok(())
}

/// The custom settings in the files that came with the backup. They are part of each tenant's profile.
fn custom_lines(host: &Host) -> Result<String, Error> {
    let mut kept = String::new();
    for name in ["postgresql.conf", "postgresql.auto.conf"] {
        let bytes = crate::disk::read_if_there(&data_dir(host).join(name)).map_err(|error| {
            Error::retry("RECOVERY_FAILED", format!("cannot read the restored {name}: {error}"))
        })?;
        for line in String::from_utf8_lossy(&bytes.unwrap_or_default()).lines() {
            let setting = line.split_once(" = ").map_or("", |(setting, _)| setting);
            if !setting.contains(['#', ' ']) && may_be_of_application(setting) {
                kept.extend([line, "\n"]);
            }
        }
    }
    Ok(kept)
}

fn failure(log: &str) -> Failure {
    let first = |level: &str| log.lines().find_map(|line| Some(summary(line.split_once(level)?.1)));
    if log.contains(replay::TARGET_NOT_REACHED) {
        return Failure::TargetNotReached {
            last_record: replay::last_record(log),
            last_commit: replay::last_commit(log),
        };
    }
    if let Some(segment) = damage::unreadable_segment(log) {
        return Failure::Unreadable(segment);
    }
    if let Some(why) = first("PANIC: ") {
        return Failure::Panic(why);
    }
    let why = [first("ERROR: "), first("FATAL: ")].into_iter().flatten();
    let why = why.collect::<Vec<_>>().join("; ");
    Failure::Other(Error::retry("RECOVERY_FAILED", format!("the scratch server stopped: {why}")))
}

fn tail(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (fs::File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)))?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(super) async fn remove(folder: &Path) -> io::Result<()> {
    match tokio::fs::remove_dir_all(folder).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
