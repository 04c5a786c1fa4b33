//! Snapshot files: encrypted block by block, and verified in full before use.
//!
//! ```text
//! magic | header len | sealed header | (len | crc32c | sealed block)* | 0 | SHA-256 of all before
//! ```
//! A snapshot is written to a temporary file (a draft), synced and renamed, and then the directory is synced. The
//! newest two snapshots are kept. The file of an older snapshot is reused to write the next snapshot.

mod body;
mod layout;
mod prune;
mod read;
pub(crate) mod receive;
mod recycle;
mod write;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use reeve_domain::State;
use reeve_storage::files;
use tracing::warn;

pub(crate) use prune::free_piece_by_piece;
pub(crate) use read::Reader;
pub(crate) use write::Writer;

use super::data_dir::REJOIN;
use super::types::SnapshotMeta;
use crate::damage::{DamageList, DataDirPart};
use body::BodyError;
use layout::{SUM_BYTES, damaged, is_damage};
use prune::{Readers, delete_unread};
use read::{check_sum, meta_of, sum_of};
use reeve_storage::envelope::EnvelopeKey;

const KEEP: usize = 2;
/// How many damaged snapshots are kept as evidence.
pub(crate) const DAMAGED_KEEP: usize = 2;

/// Where a node keeps its snapshots.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    folder: PathBuf,
    cluster: String,
    sealer: EnvelopeKey,
    drafts: Arc<AtomicU64>,
    /// Whether a new snapshot is overdue, for example because the last attempt to write a snapshot failed.
    owed: Arc<AtomicBool>,
    readers: Readers,
    damages: DamageList,
}

/// A loaded snapshot, or `None` if the node has none.
pub(crate) type LoadedSnapshot = Option<(SnapshotMeta, State)>;

/// A complete snapshot file.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    pub(crate) path: PathBuf,
    /// Set while the file is still a draft.
    _draft: Option<Arc<Draft>>,
}

/// A temporary file that is deleted on drop, unless it was renamed.
#[derive(Debug)]
struct Draft(PathBuf);

impl Drop for Draft {
    fn drop(&mut self) {
        if let Err(error) = remove_if_there(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot delete an unfinished snapshot file");
        }
    }
}

impl SnapshotStore {
    pub(crate) fn open(folder: PathBuf, cluster: &str, sealer: EnvelopeKey) -> io::Result<SnapshotStore> {
        fs::create_dir_all(&folder)?;
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            if path.extension().is_some_and(|e| e == "tmp") {
                fs::remove_file(path)?;
            }
        }
        Ok(SnapshotStore {
            folder,
            cluster: cluster.to_owned(),
            sealer,
            drafts: Arc::default(),
            owed: Arc::default(),
            readers: Readers::default(),
            damages: DamageList::default(),
        })
    }

    fn path_of(&self, meta: &SnapshotMeta) -> PathBuf {
        let index = meta.last_log_id.as_ref().map_or(0, |id| id.index);
        self.folder.join(format!("snapshot-{index:020}"))
    }

    /// Writes a snapshot. Once the snapshot has its final name, the log entries that it covers may be purged. So
    /// `before_rename` must flush all data that is derived from those entries, such as this node's copy of the audit
    /// log.
    pub(crate) fn write(
        &self,
        meta: &SnapshotMeta,
        state: &State,
        before_rename: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let mut writer = self.writer(meta)?;
        writer.write_state(state)?;
        let draft = writer.finish()?;
        before_rename()?;
        let taken = self.take_in(&draft, meta)?;
        self.owed.store(false, Ordering::Relaxed);
        Ok(taken)
    }

    /// The newest snapshot. Only its header is read, because the state machine cannot apply entries during this call.
    ///
    /// Fails if the newest snapshot is known to be damaged. An older snapshot cannot be used instead, because the log
    /// entries that follow it may have been purged.
    pub(crate) fn newest(&self) -> io::Result<Option<(SnapshotMeta, SnapshotFile)>> {
        let mut tries = 0;
        loop {
            let Some(path) = self.files()?.pop() else {
                return Ok(None);
            };
            tries += 1;
            if is_same(&path, &evidence_of(&path))? {
                return Err(damaged(&path, "it is waiting to be replaced"));
            }
            match meta_of(self, &path) {
                Ok(meta) => return Ok(Some((meta, SnapshotFile { path, _draft: None }))),
                // The file was removed as damaged after it was listed, so list the files again.
                Err(error) if error.kind() == io::ErrorKind::NotFound && tries <= KEEP => {}
                Err(error) => return Err(self.give_up(&path, error)),
            }
        }
    }

    /// Handles an error in reading a snapshot that was to be sent to a peer. If the file is damaged, keeps the file as
    /// evidence and records that a new snapshot must be written.
    fn give_up(&self, path: &Path, why: io::Error) -> io::Error {
        if is_damage(&why) {
            self.mark_overdue();
            if let Err(error) = self.keep_evidence(path, &why) {
                warn!(%error, "cannot keep a damaged snapshot as evidence");
            }
        }
        why
    }

    /// Records that a snapshot is overdue, so that the node tries again to write one.
    pub(crate) fn mark_overdue(&self) {
        self.owed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_owed(&self) -> bool {
        self.owed.load(Ordering::Relaxed)
    }

    /// A placeholder for a snapshot that cannot be made now.
    /// Its file does not exist, so an attempt to send it to a peer fails and is retried after a backoff.
    pub(crate) fn none(&self) -> (SnapshotMeta, SnapshotFile) {
        let path = self.folder.join("none");
        (SnapshotMeta::default(), SnapshotFile { path, _draft: None })
    }

    /// The snapshot to start from: the newest intact one, which must cover all purged entries.
    pub(crate) fn best(&self, purged: Option<u64>) -> io::Result<LoadedSnapshot> {
        self.must_reach(self.newest_whole()?, purged)
    }

    /// Loads the newest intact snapshot. Damaged snapshots are reported and set aside. An older snapshot is usable as
    /// long as the log still has all entries that follow it.
    pub(crate) fn newest_whole(&self) -> io::Result<LoadedSnapshot> {
        for path in self.files()?.into_iter().rev() {
            let file = SnapshotFile { path, _draft: None };
            match self.load(&file) {
                Ok(whole) => return Ok(Some(whole)),
                Err(error) if is_damage(&error) => self.set_aside(&file.path, &error)?,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Fails unless the snapshot covers `purged`, the index of the last purged entry.
    pub(crate) fn must_reach(
        &self,
        whole: LoadedSnapshot,
        purged: Option<u64>,
    ) -> io::Result<LoadedSnapshot> {
        let last = whole.as_ref().and_then(|(meta, _)| meta.last_log_id);
        let last = last.map(|id| id.index);
        if purged <= last {
            return Ok(whole);
        }
        let why = format!(
            "the log begins after entry {}, and no intact snapshot in {} reaches that entry (last entry covered: \
             {last:?}); {REJOIN}",
            purged.unwrap_or_default(),
            self.folder.display()
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, why))
    }

    fn set_aside(&self, path: &Path, why: &io::Error) -> io::Result<()> {
        self.keep_evidence(path, why)?;
        self.remove_damaged(path)
    }

    /// Reports a damaged snapshot, and creates a hard link to keep the file as evidence. The file also keeps its
    /// original name until there is a new snapshot, so that a leader is never left without a snapshot.
    fn keep_evidence(&self, path: &Path, why: &io::Error) -> io::Result<()> {
        let aside = evidence_of(path);
        self.damages.found(DataDirPart::Snapshots, format!("{why}; it is kept as {}", aside.display()));
        if let Err(error) = files::restrict(path) {
            warn!(%error, "cannot restrict access to the file that was set aside");
        }
        if !is_same(path, &aside)? {
            remove_if_there(&aside)?;
            // Not every file system supports hard links.
            fs::hard_link(path, &aside).or_else(|_| fs::rename(path, &aside))?;
        }
        let mut kept = self.names(|name| name.ends_with(".damaged"))?;
        kept.truncate(kept.len().saturating_sub(DAMAGED_KEEP));
        kept.iter().try_for_each(|old| remove_if_there(old))
    }

    /// Removes a damaged snapshot, unless a new file has already replaced it.
    pub(crate) fn remove_damaged(&self, path: &Path) -> io::Result<()> {
        if is_same(path, &evidence_of(path))? {
            fs::remove_file(path)?;
        }
        File::open(&self.folder)?.sync_all()
    }

    /// Rereads every snapshot and returns the damaged ones. After each read, `rest` is called with the number of bytes
    /// read. It can abort the check by returning an error.
    pub(crate) fn check(&self, mut rest: impl FnMut(u64) -> io::Result<()>) -> io::Result<Vec<PathBuf>> {
        let mut damaged = Vec::new();
        for path in self.files()? {
            match check_sum(self, &path, &mut rest) {
                // The file was pruned during the read, which is not damage.
                Err(error) if error.kind() == io::ErrorKind::NotFound || !path.exists() => {}
                Err(error) if is_damage(&error) => {
                    self.keep_evidence(&path, &error)?;
                    damaged.push(path);
                }
                checked => drop(checked?),
            }
        }
        Ok(damaged)
    }

    /// The key that encrypts this node's files.
    pub(crate) fn sealer(&self) -> &EnvelopeKey {
        &self.sealer
    }

    /// The damage found so far.
    pub(crate) fn damages(&self) -> &DamageList {
        &self.damages
    }

    /// Decodes a snapshot and verifies its checksum. The two run in parallel, because both are slow with many tenants.
    pub(crate) fn load(&self, file: &SnapshotFile) -> io::Result<(SnapshotMeta, State)> {
        // Keep the file from being shrunk or recycled until both readers have finished.
        let _reading = self.readers.begin(&file.path);
        let (sum, read) = thread::scope(|side| {
            let sum = side.spawn(|| check_sum(self, &file.path, |_| Ok(())));
            let read = self.read(file);
            (sum.join().unwrap_or_else(|panic| resume_unwind(panic)), read)
        });
        // A checksum error takes precedence over the decoded result, and over any decoding error.
        sum.and(read)
    }

    /// Decodes a snapshot without verifying its checksum.
    fn read(&self, file: &SnapshotFile) -> io::Result<(SnapshotMeta, State)> {
        let (meta, reader) = Reader::open_unchecked(self, &file.path)?;
        let state = body::read(reader).map_err(|unread| match unread {
            BodyError::File(error) => error,
            BodyError::Damaged(why) => damaged(&file.path, &why),
            BodyError::Unknown(why) => {
                let why = format!("snapshot {}: {why}", file.path.display());
                io::Error::new(io::ErrorKind::Unsupported, why)
            }
        })?;
        Ok((meta, state))
    }

    /// Durably renames a complete draft to its final name, and prunes older snapshots.
    pub(crate) fn take_in(&self, file: &SnapshotFile, meta: &SnapshotMeta) -> io::Result<SnapshotFile> {
        let path = self.path_of(meta);
        if file.path != path {
            // Open the directory before the rename. If file descriptors have run out, this then fails before anything
            // has changed, and the caller can retry.
            let folder = File::open(&self.folder)?;
            fs::rename(&file.path, &path)?;
            folder.sync_all()?;
            if let Err(error) = self.prune() {
                warn!(%error, "cannot delete older snapshots");
            }
        }
        Ok(SnapshotFile { path, _draft: None })
    }

    /// The id of a snapshot file: the checksum at its end.
    pub(crate) fn id_of(&self, file: &SnapshotFile) -> io::Result<[u8; SUM_BYTES as usize]> {
        sum_of(&file.path)
    }

    /// Opens a snapshot to send it block by block. Verifies the whole file first, which takes a while.
    pub(crate) fn blocks(&self, file: &SnapshotFile) -> io::Result<Reader> {
        let opened = Reader::open(self, &file.path);
        let (_, reader) = opened.map_err(|error| self.give_up(&file.path, error))?;
        Ok(reader)
    }

    /// Whether any snapshot is being read.
    #[cfg(test)]
    pub(crate) fn is_read(&self) -> bool {
        self.readers.exist()
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        self.names(|name| !name.contains('.'))
    }

    /// The snapshot files whose names satisfy `like`, oldest first.
    fn names(&self, like: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            if name.is_some_and(|name| name.starts_with("snapshot-") && like(name)) {
                files.push(path);
            }
        }
        files.sort();
        Ok(files)
    }
}

/// The path under which a damaged snapshot is kept as evidence.
fn evidence_of(path: &Path) -> PathBuf {
    path.with_extension("damaged")
}

/// Whether two paths refer to the same file.
fn is_same(one: &Path, other: &Path) -> io::Result<bool> {
    let of = |path: &Path| match fs::metadata(path) {
        Ok(found) => Ok(Some((found.dev(), found.ino()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    let one = of(one)?;
    Ok(one.is_some() && one == of(other)?)
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match delete_unread(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}
