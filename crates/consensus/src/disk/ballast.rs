//! The ballast file reserves disk space. If the disk is full at startup, the node deletes the file to free that space.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::DiskSettings;

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("ballast")
}

/// Deletes the ballast at startup if the free space is less than the ballast's size.
pub(super) fn give_up_when_needed(data_dir: &Path, settings: DiskSettings) -> io::Result<()> {
    let disk = statvfs(data_dir)?;
    let free = disk.f_bavail * disk.f_frsize;
    if free >= settings.ballast_bytes || !path(data_dir).exists() {
        return Ok(());
    }
    tracing::error!(
        free_bytes = free,
        "the disk is full: deleting the ballast file so that this node can start"
    );
    fs::remove_file(path(data_dir))
}

/// Creates the ballast file if the free space is at least `reserve_bytes` plus twice the ballast's size.
pub(super) fn take_when_possible(data_dir: &Path, settings: DiskSettings, free: u64) -> io::Result<()> {
    let wanted = settings.ballast_bytes;
    let path = path(data_dir);
    if wanted == 0 || path.exists() || free < settings.reserve_bytes + 2 * wanted {
        return Ok(());
    }
    let draft = path.with_extension("tmp");
    let held =
        File::create(&draft).and_then(|file| Ok(fallocate(&file, FallocateFlags::empty(), 0, wanted)?));
    match held {
        Ok(()) => fs::rename(&draft, &path),
        // A file system that cannot preallocate gets no ballast.
        Err(error) => {
            fs::remove_file(&draft).ok();
            match error.kind() {
                io::ErrorKind::Unsupported => Ok(()),
                _ => Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn settings(ballast_bytes: u64) -> DiskSettings {
        DiskSettings { reserve_bytes: 1 << 20, ballast_bytes, slow_flush: Duration::from_secs(1) }
    }

    #[test]
    fn ballast_is_created_when_space_allows_and_deleted_when_space_is_low() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(1 << 20);
        take_when_possible(dir.path(), settings, 3 << 20).unwrap();
        assert_eq!(fs::metadata(path(dir.path())).unwrap().len(), 1 << 20);
        give_up_when_needed(dir.path(), settings).unwrap();
        assert!(path(dir.path()).exists(), "there is enough free space");
        let huge = DiskSettings { ballast_bytes: u64::MAX / 4, ..settings };
        give_up_when_needed(dir.path(), huge).unwrap();
        assert!(!path(dir.path()).exists());
        take_when_possible(dir.path(), settings, (3 << 20) - 1).unwrap();
        assert!(!path(dir.path()).exists(), "there is too little free space");
    }

    /// A flipped bit is harmless, because the ballast only reserves space and is never read.
    #[test]
    fn ballast_content_does_not_matter() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(1 << 10);
        take_when_possible(dir.path(), settings, 3 << 20).unwrap();
        let mut bytes = fs::read(path(dir.path())).unwrap();
        bytes[500] ^= 1;
        fs::write(path(dir.path()), &bytes).unwrap();
        take_when_possible(dir.path(), settings, 3 << 20).unwrap();
        assert_eq!(fs::read(path(dir.path())).unwrap(), bytes, "an existing ballast is not rewritten");
        let huge = DiskSettings { ballast_bytes: u64::MAX / 4, ..settings };
        give_up_when_needed(dir.path(), huge).unwrap();
        assert!(!path(dir.path()).exists());
    }

    #[test]
    fn size_zero_disables_the_ballast() {
        let dir = tempfile::tempdir().unwrap();
        take_when_possible(dir.path(), settings(0), u64::MAX).unwrap();
        assert!(!path(dir.path()).exists());
    }
}
