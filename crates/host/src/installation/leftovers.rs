//! Removes files that a power cut leaves behind and that would keep PostgreSQL from starting.
//!
//! PostgreSQL refuses to start if a lock file is empty or damaged, or if the pid in the file now belongs to another
//! process of the same user.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tracing::{info, warn};

use super::Installation;
use super::settings::HostSettings;
use crate::disk::{read_if_there, write_durably};
use crate::guard::is_postgres_alive;

/// This file exists while `initdb` runs in a data directory that was empty. It contains the directory's path.
const INITDB_MARKER: &str = "initdb-running";

/// Removes the instance's lock files, unless a process of the instance is still running. A failure is only logged.
pub(crate) fn remove_stale_locks(installation: &Installation) {
    let (settings, layer) = (&installation.settings, installation.layer());
    let former = layer.iter().flat_map(|layer| &layer.socket_dirs).map(|name| settings.data_dir.join(name));
    for folder in former.chain([settings.socket_dir.clone()]) {
        let socket_lock = folder.join(format!(".s.PGSQL.{}.lock", settings.port));
        if let Err(error) = remove_locks(&settings.data_dir, &socket_lock) {
            warn!(%error, "PostgreSQL's stale lock files could not be removed");
        }
    }
}

fn remove_locks(data_dir: &Path, socket_lock: &Path) -> io::Result<()> {
    let mut locks = vec![data_dir.join("postmaster.pid")];
    // Other instances may share the socket directory. The second line of the socket's lock file names the data
    // directory of the instance that owns the socket.
    let real = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let is_own = |owner: &str| fs::canonicalize(owner).is_ok_and(|owner| owner == real);
    if fs::read(socket_lock)
        .is_ok_and(|text| String::from_utf8_lossy(&text).lines().nth(1).is_none_or(is_own))
    {
        locks.push(socket_lock.to_owned());
    }
    locks.retain(|lock| lock.exists());
    if locks.is_empty() || is_postgres_alive(data_dir)? {
        return Ok(());
    }
    for lock in locks {
        fs::remove_file(&lock)?;
        info!(file = %lock.display(), "removed a stale lock file");
    }
    Ok(())
}

fn marker(settings: &HostSettings) -> PathBuf {
    settings.state_dir.join(INITDB_MARKER)
}

pub(crate) fn begin_initdb(settings: &HostSettings) -> io::Result<()> {
    write_durably(&marker(settings), settings.data_dir.as_os_str().as_bytes())
}

pub(crate) fn end_initdb(settings: &HostSettings) -> io::Result<()> {
    fs::remove_file(marker(settings))?;
    fs::File::open(&settings.state_dir)?.sync_all()
}

/// Empties the data directory if this agent's `initdb` was interrupted there, unless the directory has been used since.
pub(crate) fn undo_interrupted_initdb(settings: &HostSettings) -> io::Result<()> {
    let data_dir = &settings.data_dir;
    let Some(named) = read_if_there(&marker(settings))? else {
        return Ok(());
    };
    // Starting the server creates `postmaster.opts`, and a base backup contains `backup_label`.
    let is_used = ["postmaster.opts", "backup_label"].iter().any(|name| data_dir.join(name).exists());
    if named == data_dir.as_os_str().as_bytes() && data_dir.exists() && !is_used {
        for entry in fs::read_dir(data_dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => fs::remove_dir_all(entry.path())?,
                false => fs::remove_file(entry.path())?,
            }
        }
        info!(folder = %data_dir.display(), "removed the remains of an interrupted initdb");
    }
    end_initdb(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_lock_of_another_instance_stays() {
        let (data, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let lock = other.path().join(".s.PGSQL.5432.lock");
        for (text, stays) in [
            (String::new(), false),
            ("\0".repeat(60), false),
            (format!("1\n{}\n", data.path().display()), false),
            (format!("1\n{}\n", other.path().display()), true),
        ] {
            fs::write(&lock, &text).unwrap();
            remove_locks(data.path(), &lock).unwrap();
            assert_eq!(lock.exists(), stays, "{text:?}");
        }
    }
}
