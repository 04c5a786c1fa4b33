//! Snapshot files: encrypted block by block, and verified in full before use.
//!
//! ```text
//! magic | header len | sealed header | (len | crc32c | sealed block)* | 0 | SHA-256 of all before
//! ```
//! Written beside, fsynced, renamed, folder fsynced; two are kept, and the file of a third for the next one.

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
use prune::{Readers, take_away};
use read::{check_sum, meta_of, sum_of};
use reeve_storage::envelope::EnvelopeKey;

const KEEP: usize = 2;
/// Damaged ones that are kept as evidence.
pub(crate) const DAMAGED_KEEP: usize = 2;

/// Where a node keeps its snapshots.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    folder: PathBuf,
    cluster: String,
    sealer: EnvelopeKey,
    drafts: Arc<AtomicU64>,
    /// One was due and could not be written.
    owed: Arc<AtomicBool>,
    readers: Readers,
    damages: DamageList,
}

/// A snapshot that was read; none when there was none.
pub(crate) type LoadedSnapshot = Option<(SnapshotMeta, State)>;

/// A whole snapshot on disk.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    pub(crate) path: PathBuf,
    /// Received, and not taken in yet.
    _draft: Option<Arc<Draft>>,
}

/// A file that goes away with this, unless it was renamed before.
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

    /// Writes a state; `before_rename` makes durable what the snapshot supersedes.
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

    /// The newest snapshot, as far as it says of itself what it holds: changes wait for this, so no more of it is read.
    /// One that is known to be damaged is an error, not a reason to use an older one in silence: the log need not reach
    /// back to that.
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
                // It was damaged and has been taken away meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound && tries <= KEEP => {}
                Err(error) => return Err(self.give_up(&path, error)),
            }
        }
    }

    /// A snapshot that is to be sent cannot be read. A damaged one is kept as evidence, and another one is owed.
    fn give_up(&self, path: &Path, why: io::Error) -> io::Error {
        if is_damage(&why) {
            self.owe();
            if let Err(error) = self.keep_evidence(path, &why) {
                warn!(%error, "cannot keep a damaged snapshot as evidence");
            }
        }
        why
    }

    /// One is due and cannot be written now: it is tried again.
    pub(crate) fn owe(&self) {
        self.owed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_owed(&self) -> bool {
        self.owed.load(Ordering::Relaxed)
    }

    /// What stands for a snapshot that cannot be made now: nobody can open it, and who wants to send it tries again after
    /// a while.
    pub(crate) fn none(&self) -> (SnapshotMeta, SnapshotFile) {
        let path = self.folder.join("none");
        (SnapshotMeta::default(), SnapshotFile { path, _draft: None })
    }

    /// What this node begins with: the newest snapshot that is whole, which must reach to where the log begins.
    pub(crate) fn best(&self, purged: Option<u64>) -> io::Result<LoadedSnapshot> {
        self.must_reach(self.newest_whole()?, purged)
    }

    /// The newest snapshot that is whole. Damaged ones are set aside and named; an older one is as good as long as the
    /// log still reaches back to it.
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

    /// `purged`: the last entry that only a snapshot holds.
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
            "the log begins after entry {}, and no intact snapshot in {} reaches that entry (the best: \
             {last:?}); {REJOIN}",
            purged.unwrap_or_default(),
            self.folder.display()
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, why))
    }

    fn set_aside(&self, path: &Path, why: &io::Error) -> io::Result<()> {
        self.keep_evidence(path, why)?;
        self.let_go(path)
    }

    /// Tells of a damaged snapshot, and gives it a second name. It keeps its place until another one is there: in the
    /// place of nothing at all a leader could send nothing.
    fn keep_evidence(&self, path: &Path, why: &io::Error) -> io::Result<()> {
        let aside = evidence_of(path);
        self.damages.found(DataDirPart::Snapshots, format!("{why}; it is kept as {}", aside.display()));
        if let Err(error) = files::restrict(path) {
            warn!(%error, "cannot restrict access to the file that was set aside");
        }
        if !is_same(path, &aside)? {
            remove_if_there(&aside)?;
            // Not every file system gives a file two names.
            fs::hard_link(path, &aside).or_else(|_| fs::rename(path, &aside))?;
        }
        let mut kept = self.names(|name| name.ends_with(".damaged"))?;
        kept.truncate(kept.len().saturating_sub(DAMAGED_KEEP));
        kept.iter().try_for_each(|old| remove_if_there(old))
    }

    /// Takes a damaged snapshot out of its place, unless another one has that by now.
    pub(crate) fn let_go(&self, path: &Path) -> io::Result<()> {
        if is_same(path, &evidence_of(path))? {
            fs::remove_file(path)?;
        }
        File::open(&self.folder)?.sync_all()
    }

    /// Reads every snapshot again; `rest` is told how much was read, and may end it. Says which are damaged.
    pub(crate) fn check(&self, mut rest: impl FnMut(u64) -> io::Result<()>) -> io::Result<Vec<PathBuf>> {
        let mut damaged = Vec::new();
        for path in self.files()? {
            match check_sum(self, &path, &mut rest) {
                // Newer ones have taken its place meanwhile, and what was left of it is no damage.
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

    /// What this node's own files are sealed with.
    pub(crate) fn sealer(&self) -> &EnvelopeKey {
        &self.sealer
    }

    /// What was found damaged.
    pub(crate) fn damages(&self) -> &DamageList {
        &self.damages
    }

    /// Reads and checks a whole snapshot, both at once: with many tenants each takes a while.
    pub(crate) fn load(&self, file: &SnapshotFile) -> io::Result<(SnapshotMeta, State)> {
        // From before the first look at the file to after the last.
        let _reading = self.readers.begin(&file.path);
        let (sum, read) = thread::scope(|side| {
            let sum = side.spawn(|| check_sum(self, &file.path, |_| Ok(())));
            let read = self.read(file);
            (sum.join().unwrap_or_else(|panic| resume_unwind(panic)), read)
        });
        // What was read, or stood in the way of it, counts for nothing when the sum is wrong.
        sum.and(read)
    }

    /// Reads a snapshot whose sum may be wrong.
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

    /// Gives a whole snapshot its place among the others, for good.
    pub(crate) fn take_in(&self, file: &SnapshotFile, meta: &SnapshotMeta) -> io::Result<SnapshotFile> {
        let path = self.path_of(meta);
        if file.path != path {
            // Before the draft loses its name: whoever finds no file handle tries again.
            let folder = File::open(&self.folder)?;
            fs::rename(&file.path, &path)?;
            folder.sync_all()?;
            if let Err(error) = self.prune() {
                warn!(%error, "cannot delete older snapshots");
            }
        }
        Ok(SnapshotFile { path, _draft: None })
    }

    /// What tells a snapshot from every other one, as long as it is whole: the sum at its end.
    pub(crate) fn id_of(&self, file: &SnapshotFile) -> io::Result<[u8; SUM_BYTES as usize]> {
        sum_of(&file.path)
    }

    /// Opens a snapshot to be sent, block by block. All of it is checked first, which takes a while.
    pub(crate) fn blocks(&self, file: &SnapshotFile) -> io::Result<Reader> {
        let opened = Reader::open(self, &file.path);
        let (_, reader) = opened.map_err(|error| self.give_up(&file.path, error))?;
        Ok(reader)
    }

    /// Whether somebody reads all of a snapshot.
    #[cfg(test)]
    pub(crate) fn is_read(&self) -> bool {
        self.readers.are_there()
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        self.names(|name| !name.contains('.'))
    }

    /// Snapshots whose names are like that, the oldest first.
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

/// The second name that a damaged snapshot gets.
fn evidence_of(path: &Path) -> PathBuf {
    path.with_extension("damaged")
}

/// Whether two names are of one file.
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
    match take_away(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}
