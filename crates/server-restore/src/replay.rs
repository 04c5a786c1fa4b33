//! Runs PostgreSQL on a restored base backup until it has replayed the WAL.

use std::fs;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use reeve_storage::backup::pgbackrest::replay::{self, Stop};
use reeve_storage::backup::pgbackrest::{CONFIG_FILE, STANZA};
use reeve_storage::backup::tablespaces;
use rustix::process::{Pid, Signal, kill_process};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{Connection, PgConnection};
use tokio::process::Child;

use crate::checks;
use crate::error::{Error, failed, summary};
use crate::tablespaces::NoNewLinks;
use crate::target::Target;

/// The role that is used to query a restored server.
pub const SUPERUSER: &str = "ctl_agent";
const RECOVERY_LOG: &str = "recovery.log";
const POLL: Duration = Duration::from_millis(100);

/// PostgreSQL's settings during the replay. Only the user who runs PostgreSQL can connect to its socket. Hot standby
/// is off, so that limits such as `max_connections` need not be as high as on the original server.
const SETTINGS: &str = "listen_addresses = ''\nport = 5432\nunix_socket_permissions = 0700\nhot_standby = off\n\
    archive_mode = off\nmax_locks_per_transaction = 512\nmax_logical_replication_workers = 0\n\
    huge_pages = off\nlc_messages = 'C'\ntimezone = 'UTC'\n";

/// Selects the time of the last replayed commit, the LSN at which replay ended, and the names of the tenant
/// databases. A server that was taken over has a marker role, and there all databases count except PostgreSQL's and
/// Reeve's own.
const RESTORED: &str = "SELECT coalesce(to_json(pg_last_xact_replay_timestamp()) #>> '{}', ''), \
    (pg_last_wal_replay_lsn() - '0/0')::int8, \
    array(SELECT datname::text FROM pg_database WHERE datname ~ '^t_[0-9a-f]{12}$' \
        OR EXISTS (SELECT FROM pg_roles WHERE starts_with(rolname, 'ctl_mark_')) AND NOT datistemplate \
            AND datname !~ '^(postgres$|ctl_canary_|t_[0-9a-f]{12}_)' ORDER BY 1)";

/// The state of a server after replay.
pub(crate) struct Replayed {
    /// Empty if no transaction was replayed.
    pub last_commit: String,
    pub end_lsn: u64,
    pub databases: Vec<String>,
    pub warnings: Vec<String>,
}

impl Target {
    /// Overwrites the configuration files that were restored from the backup. Then runs PostgreSQL until recovery has
    /// ended, and shuts it down.
    pub(crate) async fn replay(
        &self,
        bin_dir: &Path,
        timeline: Option<u32>,
        target: Stop,
    ) -> Result<Replayed, Error> {
        let socket_dir = self.folder.display().to_string().replace('\\', r"\\").replace('\'', "''");
        let settings = format!("{SETTINGS}unix_socket_directories = '\"{socket_dir}\"'\n");
        self.write("data/postgresql.conf", &settings)?;
        self.write("data/postgresql.auto.conf", "")?;
        self.write("data/pg_hba.conf", "local all all trust\n")?;
        self.write("data/pg_ident.conf", "")?;
        let pgbackrest = format!("pgbackrest --config=\"$(pwd -P)/../{CONFIG_FILE}\" --stanza={STANZA}");
        let mut options = vec![
            format!("--restore_command={}", replay::restore_command(&pgbackrest)),
            "--recovery_target_action=promote".to_owned(),
        ];
        options.extend(timeline.map(|timeline| format!("--recovery_target_timeline={timeline}")));
        if let Some((name, value)) = target.setting() {
            let (prefetch, off) = replay::NO_PREFETCH;
            options.extend([format!("--{name}={value}"), format!("--{prefetch}={off}")]);
        }
        let server = self.start_recovery(bin_dir, &options).await?;
        let options = PgConnectOptions::new_without_pgpass().socket(&self.folder).port(5432);
        let options = options.username(SUPERUSER).database("postgres").ssl_mode(PgSslMode::Disable);
        let mut connection = PgConnection::connect_with(&options).await.map_err(failed)?;
        let (last_commit, end_lsn, databases): (_, i64, Vec<String>) =
            sqlx::query_as(RESTORED).fetch_one(&mut connection).await.map_err(failed)?;
        let restored = Replayed {
            warnings: checks::unlogged_tables(&options, &databases).await?,
            last_commit,
            end_lsn: end_lsn.unsigned_abs(),
            databases,
        };
        // An unlogged sequence that was created during replay is unreadable until crash recovery resets the sequence
        // from its init fork. So run a checkpoint to flush the init fork to disk. Then crash the server and start it
        // again, to force crash recovery.
        sqlx::raw_sql("CHECKPOINT").execute(&mut connection).await.map_err(failed)?;
        connection.close().await.map_err(failed)?;
        stop(server, Signal::QUIT).await?;
        let server = self.start(bin_dir, &[], "restart.log").await?;
        match stop(server, Signal::INT).await?.success() {
            true => Ok(restored),
            false => Err(failed("PostgreSQL did not shut down cleanly")),
        }
    }

    /// Like `start`, but refuses to create a tablespace in a folder that is in use.
    async fn start_recovery(&self, bin_dir: &Path, options: &[String]) -> Result<Child, Error> {
        let guard = NoNewLinks::new(&self.folder.join("data")).map_err(failed)?;
        let started = self.start(bin_dir, options, RECOVERY_LOG).await;
        drop(guard);
        let Err(error) = started else { return started };
        let log = fs::read(self.folder.join(RECOVERY_LOG)).unwrap_or_default();
        match tablespaces::stopped_at(&String::from_utf8_lossy(&log)) {
            Some(location) if tablespaces::is_in_use(&location) => Err(failed(format!(
                "the tablespace in {} was created after the base backup, and replay would overwrite the files \
                 there; restore on another machine, or choose a time before its creation or after the next base backup",
                location.display()
            ))),
            Some(_) => self.start(bin_dir, options, RECOVERY_LOG).await,
            None => Err(error),
        }
    }

    /// Starts PostgreSQL, and waits until it accepts sessions.
    async fn start(&self, bin_dir: &Path, options: &[String], log_name: &str) -> Result<Child, Error> {
        let log_path = self.folder.join(log_name);
        let log = fs::File::create(&log_path).map_err(failed)?;
        let mut command = self.command(&bin_dir.join("postgres"));
        command.arg("-D").arg(self.folder.join("data")).args(options);
        command.stdout(log.try_clone().map_err(failed)?).stderr(log);
        let mut server = command.spawn().map_err(failed)?;
        while !replay::is_ready(&self.folder.join("data")) {
            if server.try_wait().map_err(failed)?.is_some() {
                return Err(replay_failure(&String::from_utf8_lossy(
                    &fs::read(&log_path).unwrap_or_default(),
                )));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(server)
    }
}

async fn stop(mut server: Child, signal: Signal) -> Result<ExitStatus, Error> {
    if let Some(pid) = server.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        kill_process(pid, signal).map_err(failed)?;
    }
    server.wait().await.map_err(failed)
}

fn replay_failure(log: &str) -> Error {
    if log.contains(replay::TARGET_NOT_REACHED) {
        return Error::TimeNotReached;
    }
    let errors =
        log.lines().filter(|line| ["ERROR:", "FATAL:", "PANIC:"].iter().any(|level| line.contains(level)));
    failed(format!("PostgreSQL stopped: {}", summary(&errors.take(2).collect::<Vec<_>>().join("; "))))
}
