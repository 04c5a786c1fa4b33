//! Replaces a file atomically: write a temporary file, sync it, rename it, sync the folder.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// Replaces a file as [`AtomicWrite`] does by default, and creates its folder if that is missing.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    AtomicWrite::new(path).create_folder().write(bytes)
}

/// Renames a file or folder, and syncs the folder that holds the new name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_folder_of(to)
}

/// What happens to the file if the power fails after a write has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The new content survives.
    Full,
    /// The old or the new content survives. The folder is not synced.
    ContentOnly,
    /// The file may be damaged. Nothing is synced.
    None,
}

/// A builder that replaces a file atomically. Readers see either the complete old content or the complete new content.
///
/// By default the file has mode 0600, belongs to this process's user, and is written as `<path>.tmp` with full
/// durability. A symbolic link at the path or at the temporary path is replaced, not followed.
#[derive(Debug)]
#[must_use]
pub struct AtomicWrite<'a> {
    path: &'a Path,
    temporary: PathBuf,
    mode: u32,
    owner: Option<(u32, u32)>,
    durability: Durability,
    create_folder: bool,
}

impl<'a> AtomicWrite<'a> {
    pub fn new(path: &'a Path) -> AtomicWrite<'a> {
        AtomicWrite {
            path,
            temporary: path.with_added_extension("tmp"),
            mode: 0o600,
            owner: None,
            durability: Durability::Full,
            create_folder: false,
        }
    }

    /// Sets the path of the temporary file, which must be in the same folder as the target file. Concurrent writers
    /// need different temporary paths.
    pub fn temporary(self, temporary: PathBuf) -> Self {
        AtomicWrite { temporary, ..self }
    }

    /// Sets the mode, to which the umask applies.
    pub fn mode(self, mode: u32) -> Self {
        AtomicWrite { mode, ..self }
    }

    /// Sets the file's user id and group id. With `None`, the file gets the ids of this process.
    pub fn owner(self, owner: Option<(u32, u32)>) -> Self {
        AtomicWrite { owner, ..self }
    }

    pub fn durability(self, durability: Durability) -> Self {
        AtomicWrite { durability, ..self }
    }

    /// Creates the file's folder if it is missing.
    pub fn create_folder(self) -> Self {
        AtomicWrite { create_folder: true, ..self }
    }

    /// Replaces the file. A failure removes the temporary file; a crash may leave it.
    pub fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.stage(bytes)?;
        fs::rename(&self.temporary, self.path).inspect_err(|_| self.discard())?;
        match self.durability {
            Durability::Full => sync_folder_of(self.path),
            Durability::ContentOnly | Durability::None => Ok(()),
        }
    }

    /// Writes only the temporary file, for a caller that replaces several files together and renames them itself.
    pub fn stage(&self, bytes: &[u8]) -> io::Result<()> {
        if self.create_folder {
            fs::create_dir_all(folder_of(self.path))?;
        }
        // Do not reuse a temporary file that a crash or another user left behind. It may have the wrong mode, or be a
        // link.
        match fs::remove_file(&self.temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(self.mode).open(&self.temporary)?;
        self.fill(file, bytes).inspect_err(|_| self.discard())
    }

    fn fill(&self, mut file: File, bytes: &[u8]) -> io::Result<()> {
        if let Some((uid, gid)) = self.owner {
            let created = file.metadata()?;
            // Some file systems refuse every chown, even one that changes nothing.
            if (created.uid(), created.gid()) != (uid, gid) {
                fchown(&file, Some(uid), Some(gid))?;
            }
        }
        file.write_all(bytes)?;
        match self.durability {
            Durability::Full | Durability::ContentOnly => file.sync_all(),
            Durability::None => Ok(()),
        }
    }

    fn discard(&self) {
        // Ignore a failure to remove the file. The caller reports the error that stopped the write.
        let _ = fs::remove_file(&self.temporary);
    }
}

pub(super) fn sync_folder_of(path: &Path) -> io::Result<()> {
    File::open(folder_of(path))?.sync_all()
}

fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn a_leftover_temporary_file_is_neither_followed_nor_reused() {
        let folder = tempfile::tempdir().unwrap();
        let [other, note, temporary] = ["other", "note", "note.tmp"].map(|name| folder.path().join(name));
        fs::write(&other, "other").unwrap();
        symlink(&other, &temporary).unwrap();
        write(&note, b"first").unwrap();
        fs::write(&temporary, "left over").unwrap();
        fs::set_permissions(&temporary, Permissions::from_mode(0o644)).unwrap();
        write(&note, b"second").unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(fs::read(&note).unwrap(), b"second");
        assert_eq!(mode(&note), 0o600);
        assert!(!temporary.exists());
    }

    #[test]
    fn a_failed_rename_leaves_no_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let taken = folder.path().join("taken");
        fs::create_dir(&taken).unwrap();
        write(&taken, b"content").unwrap_err();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_missing_folder_is_created_only_on_request() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/note");
        let error = AtomicWrite::new(&path).write(b"content").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
        AtomicWrite::new(&path).create_folder().write(b"content").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"content");
    }

    #[test]
    fn staging_writes_the_temporary_file_and_leaves_the_file_alone() {
        let folder = tempfile::tempdir().unwrap();
        let [key, next] = ["key", "key.next"].map(|name| folder.path().join(name));
        fs::write(&key, "old").unwrap();
        let replacement = AtomicWrite::new(&key).temporary(next.clone()).mode(0o400);
        replacement.stage(b"new").unwrap();
        assert_eq!(fs::read(&key).unwrap(), b"old");
        assert_eq!(fs::read(&next).unwrap(), b"new");
        assert_eq!(mode(&next), 0o400);
    }
}
