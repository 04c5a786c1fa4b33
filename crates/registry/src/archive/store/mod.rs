//! `Store` keeps the archive on disk, in a file of blocks and in the sled trees listed below. All values except index
//! entries are encrypted. Decryption fails if a value was moved to another tree or key.
//!
//! - `blocks`: first revision → the changes of consecutive revisions, or their extent in the block file
//! - `audit` and `pages`: (shard, sequence) → revision
//! - `operations`: id → revision
//! - `meta`: the last revision, and the gaps

mod flush;
mod read;
#[cfg(test)]
mod tamper;
mod write;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use reeve_domain::Revision;
use sled::{Db, Mode, Tree};

use super::backlog::Backlog;
use super::block_file::BlockFile;
use super::coverage::{Coverage, PAGES, SINGLES, StoredCoverage};
use super::index::AuditIndex;
use super::{ArchiveError, watermark};

const CACHE_BYTES: u64 = 16 << 20;
/// The store syncs each time it has written this many bytes.
pub(super) const UNSYNCED_MAX: usize = 1 << 20;

/// Encrypts values at rest. `aad` binds a value to its tree and key.
pub trait Cipher: Send + Sync {
    fn seal(&self, aad: &[u8], plain: &[u8]) -> Result<Vec<u8>, String>;
    fn open(&self, aad: &[u8], sealed: &[u8]) -> Result<Vec<u8>, String>;
}

pub(super) struct Store {
    pub(super) dir: PathBuf,
    db: Db,
    /// A second descriptor of sled's file. The store syncs the file through this descriptor, because sled's own flush
    /// does not reach the disk.
    file: File,
    /// The bytes written to `file` since its last sync.
    pub(super) unsynced: AtomicUsize,
    block_file: BlockFile,
    cipher: Arc<dyn Cipher>,
    pub(super) audit: AuditIndex,
    operations: Tree,
    blocks: Tree,
    meta: Tree,
    /// The revisions that the store holds. Readers use this value. The copy on disk can be older, because it does not
    /// include the writes in `backlog`.
    known: Mutex<Coverage>,
    backlog: Mutex<Backlog>,
    /// The first disk failure in a write or flush.
    failure: OnceLock<io::Error>,
    /// The first revision of the last block in `blocks`. A power cut or a full disk can interrupt a write, so `known`
    /// may not include that block's revisions.
    end: AtomicU64,
    /// Whether an integrity check has finished since the store was opened. Until then, an empty lookup result is not
    /// reliable, because the store may have lost the item.
    is_checked: AtomicBool,
    /// Describes minor damage that `open` found. The store is still usable.
    minor_damage: Option<String>,
}

impl Store {
    /// Opens the trees. Verifies that the store reaches the durable watermark, which is the last revision that was
    /// flushed to disk. Also verifies that the last change can be decrypted.
    pub fn open(dir: &Path, cipher: Arc<dyn Cipher>) -> Result<Store, ArchiveError> {
        let disk = ArchiveError::disk;
        let inside = dir.join("sled");
        fs::create_dir_all(&inside).map_err(disk("creating the folder"))?;
        let db = sled::Config::new()
            .path(&inside)
            .cache_capacity(CACHE_BYTES)
            .mode(Mode::LowSpace)
            .flush_every_ms(None)
            .open()?;
        let file = OpenOptions::new().read(true).write(true).open(inside.join("db"));
        let file = file.map_err(disk("opening the store's file"))?;
        let mut store = Store {
            audit: AuditIndex::open(&db)?,
            operations: db.open_tree("operations")?,
            blocks: db.open_tree("blocks")?,
            meta: db.open_tree("meta")?,
            block_file: BlockFile::open(dir).map_err(disk("opening the block file"))?,
            dir: dir.to_owned(),
            db,
            file,
            unsynced: AtomicUsize::new(0),
            cipher,
            known: Mutex::default(),
            backlog: Mutex::default(),
            failure: OnceLock::new(),
            end: AtomicU64::new(0),
            is_checked: AtomicBool::new(false),
            minor_damage: None,
        };
        let end = store.blocks.last()?.and_then(|(key, _)| revision(&key));
        store.end = AtomicU64::new(end.unwrap_or_default());
        let known = store.kept()?.unwrap_or_default();
        match known.layout {
            ..SINGLES => return Err(ArchiveError::Earlier(known.layout)),
            SINGLES..=PAGES => {}
            later => return Err(ArchiveError::later(later)),
        }
        // A damaged watermark is treated as 0. That is safe, because an integrity check reads the whole archive after
        // every opening.
        let durable = match watermark::read(dir).map_err(disk("reading the durable watermark"))? {
            Ok(durable) => durable,
            Err(odd) => {
                store.minor_damage = Some(odd);
                0
            }
        };
        let last = known.last;
        if last < durable {
            return Err(ArchiveError::Short { found: last, durable });
        }
        if last > 0 && !known.gaps.holds(last) {
            store.change(last)?.ok_or(ArchiveError::Short { found: last - 1, durable: last })?;
        }
        // Sync now. If the previous process was killed, changes that it fetched from peers may be only in the page
        // cache.
        store.sync_with(File::sync_data, &store.file)?;
        *store.known.lock() = known;
        store.is_checked.store(last == 0, Ordering::Relaxed);
        Ok(store)
    }

    pub fn minor_damage(&self) -> Option<String> {
        self.minor_damage.clone()
    }

    pub fn is_checked(&self) -> bool {
        self.is_checked.load(Ordering::Relaxed)
    }

    pub fn set_checked(&self) {
        self.is_checked.store(true, Ordering::Relaxed);
    }

    pub fn revision_bumps(&self) -> Vec<(u64, u64)> {
        self.known.lock().revision_bumps.to_pairs()
    }

    /// Returns `revision`. If a restore skipped `revision`, returns the first revision after the skipped range instead.
    pub fn real(&self, revision: u64) -> u64 {
        self.known.lock().real(revision)
    }

    /// The end of the gap that contains a revision.
    pub fn gap_end(&self, revision: u64) -> Option<u64> {
        self.known.lock().gaps.end_of(revision)
    }

    /// The first range that is missing.
    pub fn gap(&self) -> Option<(Revision, Revision)> {
        let (from, to) = self.known.lock().gaps.first()?;
        Some((Revision(from), Revision(to)))
    }

    /// Whether the store has no gaps, and holds `count` revisions starting at `from`.
    pub fn holds(&self, from: u64, count: u64) -> bool {
        let known = self.known.lock();
        known.gaps.first().is_none() && from.saturating_add(count) <= known.last + 1
    }

    pub fn last(&self) -> u64 {
        self.known.lock().last
    }

    fn seal(&self, tree: &str, key: &[u8], plain: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        self.cipher.seal(&entry_aad(tree.as_bytes(), key), plain).map_err(ArchiveError::Seal)
    }

    fn unseal(&self, tree: &str, key: &[u8], sealed: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        let damaged = |_| ArchiveError::damaged(format!("{tree} {}", hex::encode(key)));
        self.cipher.open(&entry_aad(tree.as_bytes(), key), sealed).map_err(damaged)
    }

    fn kept(&self) -> Result<Option<Coverage>, ArchiveError> {
        let Some(sealed) = self.meta.get(b"known")? else {
            return Ok(None);
        };
        let plain = self.unseal("meta", b"known", &sealed)?;
        let damaged = |_| ArchiveError::damaged("meta known");
        let meta: StoredCoverage = rmp_serde::from_slice(&plain).map_err(damaged)?;
        Ok(Some(meta.into()))
    }
}

/// The size of sled's file in this folder, or 0 if it cannot be read.
pub(super) fn bytes_in(dir: &Path) -> u64 {
    fs::metadata(dir.join("sled").join("db")).map_or(0, |file| file.len())
}

fn revision(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

fn entry_aad(tree: &[u8], key: &[u8]) -> Vec<u8> {
    [b"archive/", tree, b"/", key].concat()
}
