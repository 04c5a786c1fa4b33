//! The trees of the archive. Every value but those of indexes is sealed and bound to its tree and key.
//!
//! `blocks` first revision → all that a run of revisions left behind, or its extent in the block file ·
//! `audit` and `pages` (shard, sequence) → revision · `operations` id → revision · `meta` last revision, gaps

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use reeve_domain::{Operation, OperationId, Revision, audit::Record, version};
use rustix::io::Errno;
use sled::{Db, IVec, Mode, Tree};

use super::backlog::{Backlog, Owed};
use super::block::Block;
use super::block_file::{BlockFile, Extent};
use super::index::AuditIndex;
use super::known::{Known, Meta, PAGES, SINGLES};
use super::trickle::Trickle;
use super::{ArchiveError, Change, block, mark};
use crate::files;

const CACHE_BYTES: u64 = 16 << 20;
/// About what the store writes for an entry of an index.
const INDEXED_BYTES: usize = 128;

/// Seals values at rest; `place` binds a value to where it lies.
pub trait Cipher: Send + Sync {
    fn seal(&self, place: &[u8], plain: &[u8]) -> Result<Vec<u8>, String>;
    fn open(&self, place: &[u8], sealed: &[u8]) -> Result<Vec<u8>, String>;
}

pub(super) struct Store {
    pub(super) dir: PathBuf,
    db: Db,
    /// Our own descriptor: the store's flush does not reach the disk.
    file: File,
    pub(super) trickle: Trickle,
    block_file: BlockFile,
    cipher: Arc<dyn Cipher>,
    pub(super) audit: AuditIndex,
    operations: Tree,
    blocks: Tree,
    meta: Tree,
    /// What readers go by. On the disk it is behind by the backlog.
    known: Mutex<Known>,
    backlog: Mutex<Backlog>,
    /// The disk has failed under a write or a flush.
    has_failed: AtomicBool,
    /// Where the last block begins, also one that `known` does not know of: a power cut or a full disk may leave it.
    end: AtomicU64,
    /// Whether all of it was read once since it was opened: only then is what is not found not there.
    is_checked: AtomicBool,
    /// What was odd about it when it was opened, though it can be used.
    oddity: Option<String>,
}

impl Store {
    /// Opens the trees and checks the tail: nothing that was durable may be gone, and the last change opens.
    pub(super) fn open(dir: &Path, cipher: Arc<dyn Cipher>) -> Result<Store, ArchiveError> {
        let disk = ArchiveError::disk;
        let inside = dir.join("sled");
        fs::create_dir_all(&inside).map_err(disk("making the folder"))?;
        let db = sled::Config::new()
            .path(&inside)
            .cache_capacity(CACHE_BYTES)
            .mode(Mode::LowSpace)
            .flush_every_ms(None)
            .open()?;
        let file = OpenOptions::new().read(true).write(true).open(inside.join("db"));
        let file = file.map_err(disk("opening the store's file"))?;
        let trickle = Trickle::open(&inside.join("db")).map_err(disk("opening the store's file"))?;
        let mut store = Store {
            audit: AuditIndex::open(&db)?,
            operations: db.open_tree("operations")?,
            blocks: db.open_tree("blocks")?,
            meta: db.open_tree("meta")?,
            block_file: BlockFile::open(dir).map_err(disk("opening the block file"))?,
            dir: dir.to_owned(),
            db,
            file,
            trickle,
            cipher,
            known: Mutex::default(),
            backlog: Mutex::default(),
            has_failed: AtomicBool::new(false),
            end: AtomicU64::new(0),
            is_checked: AtomicBool::new(false),
            oddity: None,
        };
        let end = store.blocks.last()?.and_then(|(key, _)| revision(&key));
        store.end = AtomicU64::new(end.unwrap_or_default());
        let known = store.kept()?.unwrap_or_default();
        match known.layout {
            ..SINGLES => return Err(ArchiveError::Earlier(known.layout)),
            SINGLES..=PAGES => {}
            later => return Err(ArchiveError::later(later)),
        }
        // A mark that cannot be read says nothing; the check that follows each opening reads all there is.
        let durable = match mark::read(dir).map_err(disk("reading the durable mark"))? {
            Ok(durable) => durable,
            Err(odd) => {
                store.oddity = Some(odd);
                0
            }
        };
        let last = known.last;
        if last < durable {
            return Err(ArchiveError::Short { found: last, durable });
        }
        if last > 0 && !known.gaps.holds(last) {
            store.change(last)?.ok_or(ArchiveError::Short {
                found: last - 1,
                durable: last,
            })?;
        }
        // A process that was killed may have left what it fetched in the machine's memory alone.
        store.file.sync_data().map_err(disk("syncing the store"))?;
        *store.known.lock() = known;
        store.is_checked.store(last == 0, Ordering::Relaxed);
        Ok(store)
    }

    pub(super) fn oddity(&self) -> Option<String> {
        self.oddity.clone()
    }

    pub(super) fn is_checked(&self) -> bool {
        self.is_checked.load(Ordering::Relaxed)
    }

    pub(super) fn set_checked(&self) {
        self.is_checked.store(true, Ordering::Relaxed);
    }

    /// Writes changes as a cluster of this version may; the ones that are here already are passed over.
    pub(super) fn write(&self, changes: &[Change], version: u32, now: Instant) -> Result<(), ArchiveError> {
        self.unless_failed(|| self.append(changes, version, now))
    }

    /// Once the disk has failed nothing is tried again: blocks would be appended that nobody can be told of, and a sync
    /// might succeed without having written anything.
    fn unless_failed(&self, work: impl FnOnce() -> Result<(), ArchiveError>) -> Result<(), ArchiveError> {
        if self.has_failed.load(Ordering::Relaxed) {
            // sled says why, if it was there.
            self.db.flush()?;
            return Err(ArchiveError::disk("writing to the store")(Errno::IO.into()));
        }
        work().inspect_err(|error| {
            self.has_failed.fetch_or(error.is_for_good(), Ordering::Relaxed);
        })
    }

    fn append(&self, changes: &[Change], version: u32, now: Instant) -> Result<(), ArchiveError> {
        self.hold_room()?;
        let is_apart = version >= version::BLOCK_FILE || !self.block_file.is_empty();
        if is_apart {
            self.make_ready_to_append()?;
        }
        self.write_down(|backlog| backlog.is_due(now))?;
        let mut known = self.known.lock().clone();
        if version >= version::INDEX_PAGES {
            known.layout = PAGES;
        }
        let is_fresh = |change: &&Change| known.take(change.revision.0);
        let fresh: Vec<&Change> = changes.iter().filter(is_fresh).collect();
        if fresh.is_empty() {
            return Ok(());
        }
        // One by one and in this order, `known` last: a power cut leaves a beginning of it. A batch of sled's would seal
        // and write half a megabyte each time.
        let blocks = block::pack(fresh.iter().copied())?;
        let mut written = 0;
        for (block, value) in blocks.iter().zip(self.values(&blocks, is_apart)?) {
            // An older block that begins inside of this one would be found before it.
            for inside in
                self.keys_within(block.first + 1, block.last.min(self.end.load(Ordering::Relaxed)))?
            {
                self.blocks.remove(inside)?;
            }
            self.end.fetch_max(block.first, Ordering::Relaxed);
            written += INDEXED_BYTES + value.len();
            self.blocks.insert(block.first.to_be_bytes(), value)?;
        }
        for change in &fresh {
            for operation in &change.retired {
                written += INDEXED_BYTES;
                self.operations
                    .insert(operation.id.as_str(), &change.revision.0.to_be_bytes())?;
            }
        }
        self.trickle.wrote(written as u64);
        self.index(&fresh, known, now)
    }

    /// Has the records of these changes found, and knows of them from then on.
    fn index(&self, changes: &[&Change], known: Known, now: Instant) -> Result<(), ArchiveError> {
        let records = changes
            .iter()
            .filter_map(|change| Some((change.record.as_deref()?, change.revision.0)));
        if known.layout < PAGES {
            for (record, at) in records {
                self.audit.write_single(&record.shard, record.sequence, at)?;
            }
            self.trickle.wrote((changes.len() * INDEXED_BYTES) as u64);
            return self.know(known);
        }
        let firsts = records.filter(|(record, at)| self.audit.note(&record.shard, record.sequence, *at));
        self.owe(Owed {
            at: now,
            records: changes.len(),
            shards: firsts.map(|(record, _)| record.shard.clone()).collect(),
            known,
        });
        Ok(())
    }

    /// Brings the index's pages up to date, oldest writes first and while more are wanted, and then what is known.
    pub(super) fn write_down(&self, is_wanted: impl Fn(&Backlog) -> bool) -> Result<(), ArchiveError> {
        let mut backlog = self.backlog.lock();
        while let Some(owed) = backlog.oldest().filter(|_| is_wanted(&backlog)) {
            self.hold_room()?;
            let mut written = INDEXED_BYTES;
            for shard in &owed.shards {
                written += INDEXED_BYTES + self.audit.write_down(shard)?;
            }
            self.keep(&owed.known)?;
            backlog.pop();
            self.trickle.wrote(written as u64);
        }
        Ok(())
    }

    /// Before anything is packed: while this fails, more and more changes wait, and each that comes tries again.
    fn make_ready_to_append(&self) -> Result<(), ArchiveError> {
        let disk = ArchiveError::disk;
        self.block_file
            .hold_room()
            .map_err(disk("holding room for blocks"))?;
        if self.block_file.is_empty() {
            mark::shut_out_earlier_programs(&self.dir).map_err(disk("moving the durable mark"))?;
        }
        Ok(())
    }

    /// What the tree holds of each block: all of it, or its extent in the block file.
    fn values(&self, blocks: &[Block], is_apart: bool) -> Result<Vec<Vec<u8>>, ArchiveError> {
        let seal = |block: &Block| self.seal("blocks", &block.first.to_be_bytes(), &block.bytes);
        let sealed: Vec<_> = blocks.iter().map(seal).collect::<Result<_, _>>()?;
        if sealed.is_empty() || !is_apart {
            return Ok(sealed);
        }
        let extents = self.block_file.append(&sealed);
        let extents = extents.map_err(ArchiveError::disk("appending to the block file"))?;
        Ok(extents.into_iter().map(Extent::to_bytes).collect())
    }

    /// Takes a block away that should not be there.
    pub(super) fn forget_block(&self, key: &[u8]) -> Result<(), ArchiveError> {
        self.blocks.remove(key)?;
        Ok(())
    }

    /// Sees to it that a record is found at its revision; true when it was not.
    pub(super) fn index_audit(&self, record: &Record, revision: u64) -> Result<bool, ArchiveError> {
        let (shard, sequence) = (record.shard.as_str(), record.sequence);
        if self.audit.find(shard, sequence)? == Some(revision) {
            return Ok(false);
        }
        if self.known.lock().layout < PAGES {
            self.audit.write_single(shard, sequence, revision)?;
        } else {
            self.audit.write_page(shard, &[(sequence, revision)])?;
        }
        Ok(true)
    }

    /// The same for an operation.
    pub(super) fn index_operation(&self, id: &OperationId, revision: u64) -> Result<bool, ArchiveError> {
        let at = revision.to_be_bytes();
        if self
            .operations
            .get(id.as_str())?
            .is_some_and(|there| *there == at)
        {
            return Ok(false);
        }
        self.operations.insert(id.as_str(), &at)?;
        Ok(true)
    }

    /// Leaves a block behind that `known` does not know of, as a power cut does.
    #[cfg(test)]
    pub(super) fn leave_behind(&self, change: &Change) {
        let [block] = &block::pack([change]).unwrap()[..] else {
            panic!()
        };
        let key = block.first.to_be_bytes();
        let sealed = self.seal("blocks", &key, &block.bytes).unwrap();
        self.blocks.insert(key, sealed).unwrap();
    }

    /// Says of itself that it is laid out in another way.
    #[cfg(test)]
    pub(super) fn claim_layout(&self, layout: u32) {
        let known = Known {
            layout,
            ..Known::default()
        };
        self.know(known).unwrap();
        self.db.flush().unwrap();
    }

    /// Has sled write what it was given, as it does when a buffer is full.
    #[cfg(test)]
    pub(super) fn empty_buffers(&self) {
        self.db.flush().unwrap();
    }

    /// Loses an index entry as sled does: without a word.
    #[cfg(test)]
    pub(super) fn lose(&self, record: (&str, u64), operation: &OperationId) {
        self.audit.lose(record.0, record.1);
        self.operations.remove(operation.as_str()).unwrap().unwrap();
    }

    /// Where what is missing from a revision on ends: before the next block, or with the archive.
    pub(super) fn end_of_hole(&self, from: u64) -> Result<u64, ArchiveError> {
        let behind = self.blocks.range((from + 1).to_be_bytes()..).next();
        let next = behind.transpose()?.and_then(|(key, _)| revision(&key));
        let last = self.last();
        Ok(next.map_or(last, |next| last.min(next - 1)))
    }

    pub(super) fn keys_within(&self, from: u64, to: u64) -> Result<Vec<IVec>, ArchiveError> {
        if from > to {
            return Ok(Vec::new());
        }
        let within = self.blocks.range(from.to_be_bytes()..=to.to_be_bytes());
        Ok(within.keys().collect::<Result<_, _>>()?)
    }

    /// Everything up to a revision belongs here, but for what never was; what is not, is missing.
    pub(super) fn reach(&self, revision: u64, leaps: &[(u64, u64)]) -> Result<(), ArchiveError> {
        let mut known = self.known.lock().clone();
        let before = known.leaps.clone();
        for (from, to) in leaps {
            known.leaps.add(*from, *to);
        }
        if revision <= known.last && known.leaps == before {
            return Ok(());
        }
        known.leave_out_leaps();
        if revision > known.last {
            known.miss(known.last + 1, revision);
            known.last = revision;
        }
        self.know(known)
    }

    pub(super) fn leaps(&self) -> Vec<(u64, u64)> {
        self.known.lock().leaps.to_pairs()
    }

    /// The first revision from one on that ever was.
    pub(super) fn real(&self, revision: u64) -> u64 {
        self.known.lock().real(revision)
    }

    /// These are damaged or gone: they are fetched again, over what is here.
    pub(super) fn miss(&self, ranges: &[(u64, u64)]) -> Result<(), ArchiveError> {
        if ranges.is_empty() {
            return Ok(());
        }
        let mut known = self.known.lock().clone();
        for (from, to) in ranges {
            known.miss(*from, *to);
        }
        self.know(known)
    }

    /// The end of the gap that a revision lies in.
    pub(super) fn gap_end(&self, revision: u64) -> Option<u64> {
        self.known.lock().gaps.end_of(revision)
    }

    /// The first range that is missing.
    pub(super) fn gap(&self) -> Option<(Revision, Revision)> {
        let (from, to) = self.known.lock().gaps.first()?;
        Some((Revision(from), Revision(to)))
    }

    /// Whether so many revisions from one on were written, and nothing is missing.
    pub(super) fn holds(&self, from: u64, count: u64) -> bool {
        let known = self.known.lock();
        known.gaps.first().is_none() && from.saturating_add(count) <= known.last + 1
    }

    pub(super) fn last(&self) -> u64 {
        self.known.lock().last
    }

    /// After a crash the indexes may name more than is known to be here.
    fn has(&self, revision: u64) -> bool {
        let known = self.known.lock();
        revision <= known.last && !known.gaps.holds(revision)
    }

    /// A shard's records up to the first hole.
    pub(super) fn records(&self, shard: &str, from: u64, limit: usize) -> Result<Vec<Record>, ArchiveError> {
        let (mut found, mut blocks): (Vec<Record>, _) = (Vec::new(), Blocks::new(self));
        for expected in (from..=u64::MAX).take(limit) {
            let Some(at) = self.audit.find(shard, expected)?.filter(|at| self.has(*at)) else {
                break;
            };
            let damaged = || ArchiveError::damaged(format!("record {expected} of shard {shard}"));
            let record = blocks
                .change(at)?
                .and_then(|change| change.record.as_deref().cloned())
                .ok_or_else(damaged)?;
            let in_place = record.shard == shard && record.sequence == expected;
            let linked = found.last().is_none_or(|before| before.chain == record.previous);
            if !in_place || !linked {
                return Err(damaged());
            }
            found.push(record);
        }
        Ok(found)
    }

    pub(super) fn operation(&self, id: &OperationId) -> Result<Option<Operation>, ArchiveError> {
        let Some(at) = self.operations.get(id.as_str().as_bytes())? else {
            return Ok(None);
        };
        let damaged = || ArchiveError::damaged(format!("operation {id}"));
        let at = revision(&at).ok_or_else(damaged)?;
        if !self.has(at) {
            return Ok(None);
        }
        let change = self.change(at)?.ok_or_else(damaged)?;
        let retired = change.retired.into_iter().find(|operation| operation.id == *id);
        retired.map(Some).ok_or_else(damaged)
    }

    /// Whole revisions, up to the first that is missing.
    pub(super) fn changes(&self, from: Revision, limit: usize) -> Result<Vec<Change>, ArchiveError> {
        let known = self.known.lock().clone();
        let (mut found, mut blocks) = (Vec::new(), Blocks::new(self));
        let mut revision = known.real(from.0);
        while found.len() < limit && !known.gaps.holds(revision) {
            let Some(change) = blocks.change(revision)? else {
                break;
            };
            found.push(change.clone());
            revision = known.real(revision + 1);
        }
        Ok(found)
    }

    /// Returns when all that was written is on the disk.
    pub(super) fn flush(&self) -> Result<(), ArchiveError> {
        self.unless_failed(|| self.sync())
    }

    fn sync(&self) -> Result<(), ArchiveError> {
        self.hold_room()?;
        self.write_down(|_| true)?;
        let last = self.last();
        self.db.flush()?;
        self.file
            .sync_data()
            .inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
            .map_err(ArchiveError::disk("syncing the store"))?;
        sync_folder(&self.dir.join("sled").join("blobs")).map_err(ArchiveError::disk("syncing the blobs"))?;
        sync_folder_itself(&self.dir.join("sled")).map_err(ArchiveError::disk("syncing the folder"))?;
        mark::write(&self.dir, last).map_err(ArchiveError::disk("setting the durable mark"))
    }

    /// One write that finds no room, and sled takes nothing more until it is opened again: it gets room first.
    fn hold_room(&self) -> Result<(), ArchiveError> {
        files::hold_ahead(&self.file).map_err(ArchiveError::disk("holding room for the store"))
    }

    fn change(&self, revision: u64) -> Result<Option<Change>, ArchiveError> {
        Ok(Blocks::new(self).change(revision)?.cloned())
    }

    /// The block that a revision is in, should it be here, and how large it lies there.
    pub(super) fn block(&self, revision: u64) -> Result<Option<(u64, Vec<Change>, u64)>, ArchiveError> {
        let Some(nearest) = self.blocks.range(..=revision.to_be_bytes()).next_back() else {
            return Ok(None);
        };
        let (key, value) = nearest?;
        let extent = Extent::from_bytes(&value);
        let damaged = || ArchiveError::Damaged {
            what: format!("blocks {}", hex::encode(&key)),
            offset: extent.map(|extent| extent.offset),
        };
        let first = self::revision(&key).ok_or_else(damaged)?;
        let sealed = match extent {
            Some(extent) => self.block_file.read(extent),
            None => Ok(Some(value.to_vec())),
        };
        let sealed = sealed.map_err(ArchiveError::disk("reading the block file"))?;
        let sealed = sealed.ok_or_else(damaged)?;
        let bytes = self.unseal("blocks", &key, &sealed).map_err(|_| damaged())?;
        let changes = block::unpack(first, &bytes).ok_or_else(damaged)?;
        Ok(Some((first, changes, sealed.len() as u64)))
    }

    /// Knows this from now on, and says so on the disk, or else as soon as it can.
    fn know(&self, known: Known) -> Result<(), ArchiveError> {
        self.owe(Owed {
            at: Instant::now(),
            records: 0,
            shards: Vec::new(),
            known,
        });
        self.write_down(|_| true)
    }

    fn owe(&self, owed: Owed) {
        *self.known.lock() = owed.known.clone();
        self.backlog.lock().push(owed);
    }

    fn keep(&self, known: &Known) -> Result<(), ArchiveError> {
        let plain =
            rmp_serde::to_vec_named(&known.to_meta()).map_err(|e| ArchiveError::Seal(e.to_string()))?;
        self.meta.insert(b"known", self.seal("meta", b"known", &plain)?)?;
        Ok(())
    }

    fn seal(&self, tree: &str, key: &[u8], plain: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        self.cipher
            .seal(&place(tree.as_bytes(), key), plain)
            .map_err(ArchiveError::Seal)
    }

    fn unseal(&self, tree: &str, key: &[u8], sealed: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        let damaged = |_| ArchiveError::damaged(format!("{tree} {}", hex::encode(key)));
        self.cipher
            .open(&place(tree.as_bytes(), key), sealed)
            .map_err(damaged)
    }

    fn kept(&self) -> Result<Option<Known>, ArchiveError> {
        let Some(sealed) = self.meta.get(b"known")? else {
            return Ok(None);
        };
        let plain = self.unseal("meta", b"known", &sealed)?;
        let damaged = |_| ArchiveError::damaged("meta known");
        let meta: Meta = rmp_serde::from_slice(&plain).map_err(damaged)?;
        Ok(Some(meta.into()))
    }
}

/// Reads change after change, and opens each block once.
struct Blocks<'a> {
    store: &'a Store,
    open: Option<(u64, Vec<Change>)>,
}

impl<'a> Blocks<'a> {
    fn new(store: &'a Store) -> Blocks<'a> {
        Blocks { store, open: None }
    }

    fn change(&mut self, revision: u64) -> Result<Option<&Change>, ArchiveError> {
        if self.index(revision).is_none() {
            let block = self.store.block(revision)?;
            self.open = block.map(|(first, changes, _)| (first, changes));
        }
        let at = self.index(revision);
        Ok(at.and_then(|at| self.open.as_ref()?.1.get(at)))
    }

    /// Where it is in the open block.
    fn index(&self, revision: u64) -> Option<usize> {
        let (first, changes) = self.open.as_ref()?;
        let at = usize::try_from(revision.checked_sub(*first)?).ok()?;
        (at < changes.len()).then_some(at)
    }
}

/// How large the store in this folder is; nothing where none can be seen.
pub(super) fn bytes_in(dir: &Path) -> u64 {
    fs::metadata(dir.join("sled").join("db")).map_or(0, |file| file.len())
}

fn revision(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

fn place(tree: &[u8], key: &[u8]) -> Vec<u8> {
    [b"archive/", tree, b"/", key].concat()
}

/// Syncs the files in a folder, and the folder.
fn sync_folder(folder: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for entry in entries {
        File::open(entry?.path())?.sync_all()?;
    }
    sync_folder_itself(folder)
}

fn sync_folder_itself(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}
