//! Checks whether a new client could log in and commit. The check itself writes no WAL.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use reeve_database::{Error, Server};
use sqlx::Connection;

use super::{Phase, Postmaster};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum free space: one WAL segment. Root's reserved blocks do not count, because PostgreSQL cannot use them.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// Checks the files that a login or a recovery needs, and returns the first missing file. Also returns whether a
/// setting makes sessions read-only.
/// `datconnlimit = -2` marks a database that is being dropped. 1663 is the OID of the default tablespace.
const CHECK: &str = "SELECT (SELECT path FROM ( \
        SELECT 'base/' || oid || '/' || file FROM pg_database, unnest(ARRAY['PG_VERSION', 'pg_filenode.map']) AS file \
        WHERE datconnlimit <> -2 AND dattablespace = 1663 \
        UNION ALL SELECT unnest(ARRAY['PG_VERSION', 'global/pg_control', 'global/pg_filenode.map']) \
        UNION ALL SELECT 'pg_wal/' || pg_walfile_name(pg_current_wal_flush_lsn()) WHERE NOT pg_is_in_recovery() \
    ) AS needed (path) WHERE (pg_stat_file(path, true)).size IS NULL LIMIT 1), \
    current_setting('default_transaction_read_only')::bool AND EXISTS \
    (SELECT FROM pg_settings WHERE name = 'default_transaction_read_only' AND source = 'configuration file')";

/// Why a new client could not log in and commit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    /// PostgreSQL does not respond. A server that is only overloaded can look like this for a while.
    #[error("PostgreSQL does not answer new connections, or its disk has stalled")]
    Silent,
    #[error("the postmaster is suspended, or postmaster.pid was deleted")]
    Suspended,
    /// A fault that a restart does not fix.
    #[error("{0}")]
    Broken(String),
}

impl Postmaster {
    /// Whether PostgreSQL has finished starting, and has not begun to stop.
    pub(crate) fn is_started(&self) -> bool {
        let was_ready = matches!(self.restarts.lock().phase, Phase::Running(_));
        self.exists() && self.status().map_or(was_ready, |status| status == "ready")
    }

    /// The part of the check that opens no connection and writes nothing.
    pub(crate) fn check_process_and_space(&self) -> Result<(), Fault> {
        if !self.is_ready() {
            return Err(Fault::Suspended);
        }
        self.check_space()
    }

    pub(crate) fn check_space(&self) -> Result<(), Fault> {
        self.written_folders().iter().try_for_each(|folder| check_space(folder))
    }

    /// Flushes a file to each disk, and logs in. A server that is out of connection slots passes the check.
    pub(crate) async fn check_disk_and_login(&self, server: &Server) -> Result<(), Fault> {
        let folders = self.written_folders();
        let check = async {
            let write = move || folders.iter().try_for_each(|folder| check_write(folder));
            let written = tokio::task::spawn_blocking(write).await;
            written.unwrap_or(Err(Fault::Silent))?;
            log_in(server).await.unwrap_or_else(|error| classify(&error))
        };
        let checked = tokio::time::timeout(TIMEOUT, check).await;
        checked.unwrap_or(Err(Fault::Silent))
    }

    fn written_folders(&self) -> [PathBuf; 2] {
        let data_dir = &self.installation.settings.data_dir;
        [data_dir.clone(), data_dir.join("pg_wal")]
    }
}

async fn log_in(server: &Server) -> Result<Result<(), Fault>, Error> {
    let mut session = server.control_as_configured().await?;
    let found: (Option<String>, bool) = sqlx::query_as(CHECK).fetch_one(&mut session).await?;
    session.close().await?;
    Ok(match found {
        (Some(path), _) => Err(Fault::Broken(format!(
            "{path} is missing from the data directory; run `reeve group reinit` once this member is a standby"
        ))),
        (None, true) => Err(Fault::Broken(
            "default_transaction_read_only is on; run ALTER SYSTEM RESET for it".to_owned(),
        )),
        (None, false) => Ok(()),
    })
}

fn classify(error: &Error) -> Result<(), Fault> {
    match error.code() {
        _ if error.is_full() => Ok(()),
        // PostgreSQL did not answer, ran out of memory, timed out, or has just begun to start or stop.
        "CONNECTION" | "53200" | "57014" | "57P01" | "57P03" => Err(Fault::Silent),
        _ => Err(Fault::Broken(format!("a new session fails: {error}"))),
    }
}

fn check_space(folder: &Path) -> Result<(), Fault> {
    let disk = rustix::fs::statvfs(folder).map_err(|error| unwritable(folder, &io::Error::from(error)))?;
    // Some file systems report no size at all.
    match disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
        true => Err(Fault::Broken(format!("the disk of {} is full", folder.display()))),
        false => Ok(()),
    }
}

/// Writes and flushes a file. The file has no name, so a backup never copies it and a crash never leaves it behind.
fn check_write(folder: &Path) -> Result<(), Fault> {
    let written = tempfile::tempfile_in(folder).and_then(|mut file| {
        file.write_all(&[0; 4096])?;
        file.sync_data()
    });
    written.map_err(|error| unwritable(folder, &error))
}

fn unwritable(folder: &Path, error: &io::Error) -> Fault {
    let why = error.to_string();
    // `tempfile` appends a random path, which would make each failure a new message.
    let why = why.split(" at path ").next().unwrap_or_default();
    Fault::Broken(format!("{} cannot be written: {why}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_connections_are_not_a_fault() {
        let classified = |code| classify(&Error::retry(code, "refused"));
        assert_eq!(classified("53300"), Ok(()));
        for code in ["CONNECTION", "53200", "57014", "57P01", "57P03"] {
            assert_eq!(classified(code), Err(Fault::Silent), "{code}");
        }
        assert!(matches!(classified("58P01"), Err(Fault::Broken(_))));
    }

    #[test]
    fn the_disk_check_leaves_no_file_and_fails_in_a_deleted_folder() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(check_write(folder.path()), Ok(()));
        assert_eq!(check_space(folder.path()), Ok(()));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        let gone = folder.path().join("gone");
        let fault = check_write(&gone).unwrap_err();
        assert!(fault.to_string().contains("No such file"), "{fault}");
        assert_eq!(check_space(&gone), Err(fault));
    }
}
