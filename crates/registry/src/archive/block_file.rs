//! The append-only file that holds the archive's blocks of changes. Each block is written once. `Store` then records
//! the block's extent (its offset and length) in the sled database.
//!
//! ```text
//! append ─► write at the end ─► fdatasync ─► return the extent for the store to record
//! ```
//! A block is synced before its extent is recorded, so an extent never points to bytes that a power cut can lose. The
//! file is read only through extents, so any other bytes in it are ignored.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use reeve_storage::files;
use rustix::io::Errno;

pub(super) const NAME: &str = "blocks";

/// The position and length of an encrypted block in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) offset: u64,
    len: u32,
}

impl Extent {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        [&self.offset.to_be_bytes()[..], &self.len.to_be_bytes()].concat()
    }

    /// Parses a sled value as an extent. Returns `None` if the value is a block that is stored directly in sled. The
    /// length distinguishes the two: an extent has 12 bytes, and a block is always longer.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Extent> {
        let (offset, len) = bytes.split_first_chunk()?;
        Some(Extent { offset: u64::from_be_bytes(*offset), len: u32::from_be_bytes(len.try_into().ok()?) })
    }
}

/// The block file. One thread appends, and any thread may read.
pub(super) struct BlockFile {
    dir: PathBuf,
    file: File,
    end: AtomicU64,
    /// Set when a write or sync has failed with a disk error. All later appends then fail, because a later sync could
    /// report success even though the data never reached the disk.
    has_failed: AtomicBool,
}

impl BlockFile {
    pub(super) fn open(dir: &Path) -> io::Result<BlockFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(0o600);
        let file = options.open(dir.join(NAME))?;
        Ok(BlockFile {
            dir: dir.to_owned(),
            end: AtomicU64::new(file.metadata()?.len()),
            file,
            has_failed: AtomicBool::new(false),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.end.load(Ordering::Acquire) == 0
    }

    /// Preallocates space for the next appends. Fails if the disk is full or has failed.
    pub(super) fn reserve_space(&self) -> io::Result<()> {
        self.check_sound()?;
        files::hold_ahead(&self.file)
    }

    fn check_sound(&self) -> io::Result<()> {
        match self.has_failed.load(Ordering::Relaxed) {
            true => Err(Errno::IO.into()),
            false => Ok(()),
        }
    }

    /// Appends blocks and syncs them. After a failure, the next append starts at the same offset.
    pub(super) fn append(&self, blocks: &[Vec<u8>]) -> io::Result<Vec<Extent>> {
        self.check_sound()?;
        let begin = self.end.load(Ordering::Acquire);
        let (mut extents, mut offset) = (Vec::with_capacity(blocks.len()), begin);
        for block in blocks {
            let len = u32::try_from(block.len()).map_err(io::Error::other)?;
            extents.push(Extent { offset, len });
            offset += u64::from(len);
        }
        self.write(&blocks.concat(), begin)
            .inspect_err(|error| self.has_failed.store(files::has_failed(error), Ordering::Relaxed))?;
        self.end.store(offset, Ordering::Release);
        Ok(extents)
    }

    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        if at == 0 {
            File::open(&self.dir)?.sync_all()?;
        }
        self.file.write_all_at(bytes, at)?;
        self.file.sync_data()
    }

    /// Reads a block. Returns `None` if the file is too short, or if the disk cannot read one of the block's sectors.
    pub(super) fn read(&self, extent: Extent) -> io::Result<Option<Vec<u8>>> {
        if extent.offset.saturating_add(extent.len.into()) > self.end.load(Ordering::Acquire) {
            return Ok(None);
        }
        let mut bytes = vec![0; extent.len as usize];
        match self.file.read_exact_at(&mut bytes, extent.offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || files::has_failed(&error) => {
                Ok(None)
            }
            read => read.map(|()| Some(bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_read_by_extent_and_never_past_the_end_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let blocks = [b"one".to_vec(), b"second".to_vec(), b"3".to_vec()];
        let mut extents = BlockFile::open(dir.path()).unwrap().append(&blocks[..2]).unwrap();
        let file = BlockFile::open(dir.path()).unwrap();
        extents.extend(file.append(&blocks[2..]).unwrap());
        for (extent, block) in extents.iter().zip(&blocks) {
            assert_eq!(file.read(*extent).unwrap().as_ref(), Some(block));
        }
        for (offset, len) in [(9, 2), (0, u32::MAX), (u64::MAX, 1)] {
            assert_eq!(file.read(Extent { offset, len }).unwrap(), None);
        }
        file.file.set_len(5).unwrap();
        assert_eq!(file.read(extents[1]).unwrap(), None);
    }

    #[test]
    fn an_extent_is_exactly_twelve_bytes() {
        let (extent, bytes) = (Extent { offset: 258, len: 7 }, [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 7]);
        assert_eq!(extent.to_bytes(), bytes);
        assert_eq!(Extent::from_bytes(&bytes), Some(extent));
        assert_eq!(Extent::from_bytes(&[0; 11]), None);
        assert_eq!(Extent::from_bytes(&[0; 13]), None);
    }

    #[test]
    fn appends_resume_after_a_full_disk_but_not_after_an_io_error() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = BlockFile::open(dir.path()).unwrap();
        let full = File::options().write(true).open("/dev/full").unwrap();
        let real = std::mem::replace(&mut file.file, full);
        assert!(files::is_full(&file.append(&[vec![1]]).unwrap_err()));
        file.file = real;
        assert_eq!(file.append(&[vec![2]]).unwrap(), [Extent { offset: 0, len: 1 }]);

        // Simulate a failing disk. In `/proc/self/mem`, reading or writing an unmapped address fails with EIO.
        let failing = File::options().read(true).write(true).open("/proc/self/mem").unwrap();
        let real = std::mem::replace(&mut file.file, failing);
        assert!(files::has_failed(&file.append(&[vec![3]]).unwrap_err()));
        assert_eq!(file.read(Extent { offset: 0, len: 1 }).unwrap(), None);
        file.file = real;
        assert!(files::has_failed(&file.append(&[vec![4]]).unwrap_err()));
    }
}
