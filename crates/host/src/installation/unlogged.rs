//! Finds the files of unlogged relations, and repairs the unlogged sequences that a promotion leaves unreadable.
//!
//! A promotion resets each unlogged relation by copying its init fork from disk. But WAL replay does not flush a
//! sequence's init fork to disk. If a sequence was created after the last restartpoint, the promotion therefore copies
//! a page of zeros, and reading the sequence fails with "bad magic number".

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use reeve_database::{Error, Server};
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::info;

use super::Installation;
use super::tablespaces::database_folders;

const PAGE_BYTES: u64 = 8192;

/// The background task that searches for init forks.
pub(crate) type InitForks = JoinHandle<io::Result<Vec<PathBuf>>>;

impl Installation {
    /// Starts to search every database's folder in the background, so that the search overlaps with the promotion.
    pub(crate) fn find_init_forks(&self) -> InitForks {
        let data_dir = self.settings.data_dir.clone();
        spawn_blocking(move || init_forks(&data_dir))
    }

    /// Whether any database has an unlogged table or sequence.
    pub(crate) async fn has_unlogged_relations(&self) -> Result<bool, Error> {
        Ok(!self.find_init_forks().await.map_err(io::Error::from)??.is_empty())
    }
}

/// Resets each unlogged sequence whose page is all zeros. Call this after a promotion and before tenants are admitted.
/// Otherwise a tenant's session could load the page of zeros into PostgreSQL's cache.
pub(crate) async fn repair_unlogged_sequences(server: &Server, forks: InitForks) -> Result<(), Error> {
    let mut forks = forks.await.map_err(io::Error::from)??;
    forks.retain(|fork| is_zero_page(&main_fork(fork)));
    if forks.is_empty() {
        return Ok(());
    }
    let mut session = server.control("postgres").await?;
    for statement in ["SET statement_timeout = 0", "CHECKPOINT"] {
        sqlx::query(statement).execute(&mut session).await?;
    }
    info!(sequences = forks.len(), "resetting unlogged sequences");
    let reset = move || forks.iter().try_for_each(|fork| copy_to_main_fork(fork));
    Ok(spawn_blocking(reset).await.map_err(io::Error::from)??)
}

fn init_forks(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut forks = Vec::new();
    for folder in database_folders(data_dir)?.into_values().flatten() {
        forks.extend(init_forks_in(&folder)?);
    }
    Ok(forks)
}

/// Every unlogged relation has an init fork, from which a recovery resets it.
pub(crate) fn init_forks_in(database: &Path) -> io::Result<Vec<PathBuf>> {
    let mut forks = Vec::new();
    // The folder of a dropped database, or of temporary files, may vanish.
    for file in fs::read_dir(database).into_iter().flatten() {
        let file = file?;
        if file.file_name().as_encoded_bytes().ends_with(b"_init") {
            forks.push(file.path());
        }
    }
    Ok(forks)
}

pub(crate) fn main_fork(init_fork: &Path) -> PathBuf {
    let name = init_fork.file_name().unwrap_or_default().to_string_lossy();
    init_fork.with_file_name(name.trim_end_matches("_init"))
}

fn is_zero_page(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.len() == PAGE_BYTES)
        && fs::read(path).is_ok_and(|page| page.iter().all(|byte| *byte == 0))
}

/// Overwrites the main fork in place, so that the file keeps its owner.
fn copy_to_main_fork(init_fork: &Path) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).open(main_fork(init_fork))?;
    file.write_all(&fs::read(init_fork)?)?;
    file.sync_all()
}
