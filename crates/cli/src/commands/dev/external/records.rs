//! Records on disk which server a development fleet uses. Later runs of `reeve dev` read these records.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::{context_file, files};

const FORMAT: u32 = 1;
const KEPT_FILE: &str = "external.json";

/// A record of how a persisted fleet was started. The record is stored in the `--persist` folder.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Kept {
    format: u32,
    /// The value of `--postgres`, without the password. `None` for `--external`.
    pub url: Option<String>,
    /// Set once the agent has created its databases and roles in the server.
    pub cluster_id: Option<String>,
}

impl Kept {
    pub(super) fn load(dir: &Path) -> Result<Option<Kept>> {
        let path = dir.join(KEPT_FILE);
        let reading = || format!("reading {}", path.display());
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).with_context(reading),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(reading),
        }
    }

    pub(super) fn save(dir: &Path, url: Option<String>, cluster_id: Option<String>) -> Result<()> {
        let kept = Kept { format: FORMAT, url, cluster_id };
        // Create the folder with default permissions, because PostgreSQL's system user must be able to traverse it.
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        write(&dir.join(KEPT_FILE), &kept)
    }
}

/// A record of one run of `reeve dev`, which may have created databases and roles in a user's server. The record is
/// stored next to the CLI's context file, so that deleting the fleet's folder does not delete the record.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Run {
    format: u32,
    pub cluster_id: String,
    /// The server's URL, without the password.
    pub url: String,
    pub persist: Option<PathBuf>,
}

/// A run's record, and a lock on the record's file. While the lock is held, other processes do not consider the run
/// abandoned.
pub(super) struct LockedRun {
    pub run: Run,
    path: PathBuf,
    _lock: File,
}

impl LockedRun {
    /// Writes the record. Call this before the agent first connects.
    pub(super) fn begin(cluster_id: &str, url: String, persist: Option<&Path>) -> Result<LockedRun> {
        let run = Run {
            format: FORMAT,
            cluster_id: cluster_id.to_owned(),
            url,
            persist: persist.map(std::path::absolute).transpose()?,
        };
        let path = folder()?.join(format!("{cluster_id}.json"));
        // Lock the file before renaming it into place. Otherwise another process could find the file unlocked, and
        // conclude that this run is abandoned.
        fs::create_dir_all(folder()?)?;
        let draft = tempfile::NamedTempFile::new_in(folder()?)?;
        serde_json::to_writer_pretty(draft.as_file(), &run)?;
        draft.as_file().sync_all()?;
        draft.as_file().lock()?;
        let lock = draft.persist(&path);
        let lock = lock.with_context(|| format!("writing {}", path.display()))?;
        Ok(LockedRun { run, path, _lock: lock })
    }

    /// Returns the abandoned runs. A run is abandoned if its process has ended and its fleet cannot be restarted from
    /// a `--persist` folder.
    pub(super) fn abandoned() -> Result<Vec<LockedRun>> {
        let entries = fs::read_dir(folder()?).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        let runs = paths.filter(|path| path.extension().is_some_and(|extension| extension == "json"));
        Ok(runs.filter_map(LockedRun::if_abandoned).collect())
    }

    /// Deletes the record. Call this only after all of the run's objects are gone from the server.
    pub(super) fn forget(self) -> Result<()> {
        fs::remove_file(&self.path).with_context(|| format!("removing {}", self.path.display()))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn if_abandoned(path: PathBuf) -> Option<LockedRun> {
        let lock = File::open(&path).ok()?;
        lock.try_lock().ok()?;
        let run: Run = serde_json::from_reader(&lock).ok()?;
        let is_kept = run.persist.as_deref().is_some_and(|dir| match Kept::load(dir) {
            Ok(kept) => kept.is_some_and(|kept| kept.cluster_id.is_none_or(|id| id == run.cluster_id)),
            // A folder that cannot be read may still hold the fleet.
            Err(_) => true,
        });
        (!is_kept).then_some(LockedRun { run, path, _lock: lock })
    }
}

fn folder() -> Result<PathBuf> {
    Ok(context_file::path()?.with_file_name("dev-runs"))
}

fn write(path: &Path, record: &impl Serialize) -> Result<()> {
    let text = serde_json::to_string_pretty(record)?;
    files::write_secret(path, text).with_context(|| format!("writing {}", path.display()))
}
