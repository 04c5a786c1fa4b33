//! Restricts files and folders to their owner, and wipes secret files.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use super::atomic::sync_folder_of;

/// Creates a folder and its missing parents with mode 0700.
pub fn make_private(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Sets mode 0600 on files and 0700 on folders, recursively. Symbolic links are not followed.
pub fn restrict(path: &Path) -> io::Result<()> {
    let kind = fs::symlink_metadata(path)?.file_type();
    if kind.is_dir() {
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
        for entry in fs::read_dir(path)? {
            restrict(&entry?.path())?;
        }
    } else if kind.is_file() {
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }
    Ok(())
}

/// Lists every file and folder under `path` that [`restrict`] would change, each with its mode.
pub fn open_to_others(path: &Path) -> io::Result<Vec<String>> {
    let metadata = fs::symlink_metadata(path)?;
    let mode = metadata.permissions().mode() & 0o777;
    let wanted = if metadata.is_dir() { 0o700 } else { 0o600 };
    let mut open = Vec::new();
    if mode != wanted && !metadata.is_symlink() {
        open.push(format!("{} {mode:o}", path.display()));
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            open.extend(open_to_others(&entry?.path())?);
        }
    }
    Ok(open)
}

/// Overwrites a file's bytes, then removes it.
pub fn wipe(path: &Path) -> io::Result<()> {
    let length = fs::metadata(path)?.len();
    let mut file = OpenOptions::new().write(true).open(path)?;
    io::copy(&mut io::Read::take(io::repeat(0), length), &mut file)?;
    file.sync_all()?;
    drop(file);
    fs::remove_file(path)?;
    sync_folder_of(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restrict_sets_owner_only_modes_and_does_not_follow_links() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        fs::create_dir_all(at("kept/inside")).unwrap();
        for name in ["kept/a", "kept/inside/b", "theirs"] {
            fs::write(at(name), name).unwrap();
            fs::set_permissions(at(name), Permissions::from_mode(0o644)).unwrap();
        }
        std::os::unix::fs::symlink(at("theirs"), at("kept/link")).unwrap();
        assert!(open_to_others(&at("kept")).unwrap().len() >= 2);
        restrict(&at("kept")).unwrap();
        assert_eq!(open_to_others(&at("kept")).unwrap(), Vec::<String>::new());
        let theirs = fs::metadata(at("theirs")).unwrap().permissions().mode();
        assert_eq!(theirs & 0o777, 0o644);

        make_private(&at("new/deep")).unwrap();
        assert_eq!(open_to_others(&at("new")).unwrap(), Vec::<String>::new());
    }
}
