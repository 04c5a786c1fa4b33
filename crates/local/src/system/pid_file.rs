//! Records a fleet's child processes on disk. If the process that owns the fleet is killed, the next fleet to start
//! stops the orphaned children.
//!
//! Each fleet has one file, in a folder that only this user can write to. A fleet's children are left alone while the
//! process that owns the fleet is alive.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use reeve_storage::files::{AtomicWrite, Durability};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::host;
use super::os::ProcessIdentity;
use crate::postgres;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The contents of one fleet's file.
#[derive(Debug, Serialize, Deserialize)]
struct PidRecord {
    owner: ProcessIdentity,
    /// The fleet's folder. If the folder is temporary, it is removed after the fleet's processes have been stopped.
    dir: PathBuf,
    is_temporary: bool,
    processes: BTreeMap<String, ProcessIdentity>,
    /// The data folders of the PostgreSQL instances, which keep running after their agents die. The parent of each
    /// data folder is the folder of its simulated host.
    postgres: Vec<PathBuf>,
}

/// The file in which one fleet records its child processes.
pub(crate) struct PidFile {
    path: PathBuf,
    page: Mutex<PidRecord>,
}

impl PidFile {
    /// Stops the orphaned processes of earlier fleets. Then creates the file for the fleet whose folder is `dir`.
    pub(crate) fn open(dir: &Path, is_temporary: bool) -> Result<PidFile> {
        let folder = folder()?;
        reap(&folder)?;
        let owner = ProcessIdentity::own().context("this process is not in /proc")?;
        let path = folder.join(format!("{}-{:08x}.json", owner.pid, rand::random::<u32>()));
        let page = PidRecord {
            owner,
            dir: dir.to_owned(),
            is_temporary,
            processes: BTreeMap::new(),
            postgres: Vec::new(),
        };
        let ledger = PidFile { path, page: Mutex::new(page) };
        ledger.write(|_| {})?;
        Ok(ledger)
    }

    /// Records a running process.
    pub(crate) fn running(&self, name: &str, process: ProcessIdentity) -> Result<()> {
        self.write(|page| {
            page.processes.insert(name.to_owned(), process);
        })
    }

    /// Records a PostgreSQL data folder. Call this before the instance is first started.
    pub(crate) fn postgres(&self, data_dir: &Path) -> Result<()> {
        self.write(|page| page.postgres.push(data_dir.to_owned()))
    }

    /// Stops all recorded processes, waits for them, and removes the file. Also removes a temporary fleet's folder,
    /// unless `is_kept` is true.
    pub(crate) fn close(&self, is_kept: bool) {
        let mut page = self.page.lock();
        page.is_temporary &= !is_kept;
        page.end();
        // A failure is harmless. The file lists only dead processes, and a later cleanup removes it.
        fs::remove_file(&self.path).ok();
    }

    fn write(&self, change: impl FnOnce(&mut PidRecord)) -> Result<()> {
        let mut page = self.page.lock();
        change(&mut page);
        let text = serde_json::to_string_pretty(&*page)?;
        // No process survives a power cut, so the file needs no fsync.
        AtomicWrite::new(&self.path)
            .durability(Durability::None)
            .create_folder()
            .write(text.as_bytes())
            .with_context(|| format!("writing {}", self.path.display()))
    }
}

impl PidRecord {
    fn end(&mut self) {
        for process in self.processes.values() {
            process.signal(Signal::KILL);
        }
        let postmasters: Vec<ProcessIdentity> =
            self.postgres.iter().filter_map(|dir| postgres::postmaster(dir)).collect();
        for postmaster in &postmasters {
            // Request an immediate shutdown, in which the postmaster stops its children and releases its shared memory.
            postmaster.signal(Signal::QUIT);
        }
        let hosts = || self.postgres.iter().filter_map(|dir| dir.parent());
        for dir in hosts() {
            host::thaw(dir);
        }
        for process in self.processes.values().chain(&postmasters) {
            if !process.wait_gone(TIMEOUT) {
                process.signal(Signal::KILL);
                process.wait_gone(TIMEOUT);
            }
        }
        for dir in hosts() {
            // Kill the remaining processes: guards, orphaned backends, and tools such as `pg_basebackup`.
            host::kill(dir);
        }
        self.processes.clear();
        if self.is_temporary {
            // Ignore a failure: anything left is in the system's temporary folder.
            fs::remove_dir_all(&self.dir).ok();
        }
    }
}

/// Stops the processes of every fleet whose owning process was killed. Starting a fleet does this too.
pub fn stop_orphans() -> Result<()> {
    reap(&folder()?)
}

fn folder() -> Result<PathBuf> {
    let uid = rustix::process::geteuid().as_raw();
    let folder = std::env::temp_dir().join(format!("reeve-local-{uid}"));
    let made = DirBuilder::new().recursive(true).mode(0o700).create(&folder);
    made.with_context(|| format!("creating {}", folder.display()))?;
    let found = fs::symlink_metadata(&folder)?;
    // These files list processes to kill, so no other user may be able to write them.
    ensure!(
        found.is_dir() && found.uid() == uid && found.mode() & 0o077 == 0,
        "{} belongs to another user or is accessible to others; remove it",
        folder.display()
    );
    Ok(folder)
}

fn reap(folder: &Path) -> Result<()> {
    for file in fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))? {
        let path = file?.path();
        let page =
            fs::read_to_string(&path).ok().and_then(|text| serde_json::from_str::<PidRecord>(&text).ok());
        match page {
            Some(page) if page.owner.is_alive() => {}
            Some(mut page) => {
                tracing::info!(dir = %page.dir.display(), "stopping processes left by an earlier fleet");
                page.end();
                fs::remove_file(&path).ok();
            }
            // Skip a file that cannot be parsed. It is the temporary file of a write that is still in progress or was
            // interrupted.
            None => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_stopped_only_if_their_owner_is_dead() {
        let folder = tempfile::tempdir().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut children: Vec<_> =
            (0..2).map(|_| std::process::Command::new("sleep").arg("60").spawn().unwrap()).collect();
        let seen: Vec<ProcessIdentity> =
            children.iter().map(|c| ProcessIdentity::of(i32::try_from(c.id()).unwrap()).unwrap()).collect();
        let mut owner = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let dead = ProcessIdentity::of(i32::try_from(owner.id()).unwrap()).unwrap();
        owner.kill().unwrap();
        owner.wait().unwrap();
        for (owner, child, file) in
            [(dead, seen[0], "a.json"), (ProcessIdentity::own().unwrap(), seen[1], "b.json")]
        {
            let page = PidRecord {
                owner,
                dir: dir.path().join(file),
                is_temporary: true,
                processes: [("sleep".to_owned(), child)].into(),
                postgres: vec![dir.path().join("no-such-cluster")],
            };
            fs::write(folder.path().join(file), serde_json::to_string(&page).unwrap()).unwrap();
        }
        reap(folder.path()).unwrap();
        assert!(!seen[0].is_alive() && seen[1].is_alive());
        assert!(!folder.path().join("a.json").exists() && folder.path().join("b.json").exists());
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}
