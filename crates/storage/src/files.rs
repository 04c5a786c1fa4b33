//! Small files that must be whole or not there at all, readable by their owner alone.

use std::error::Error;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, fstatvfs};
use rustix::io::Errno;

/// Room that a file which grows holds behind its end; with less than half of it left it takes more.
const AHEAD_BYTES: u64 = 4 << 20;
const BLOCK_BYTES: u64 = 512;

/// Writes a file whole: beside, synced, renamed, folder synced. Its folder is made when it is missing.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut beside = path.as_os_str().to_owned();
    beside.push(".tmp");
    let beside = Path::new(&beside);
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    // Left over from a crash, or put there by somebody else: neither its mode nor what it leads to is believed.
    match fs::remove_file(beside) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(beside)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(beside, path)
}

/// Renames and makes it durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_folder_of(to)
}

/// Makes a folder that is its owner's alone.
pub fn make_private(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Takes a file, or a folder with all that is in it, away from everybody but its owner. Where links lead to stays as it
/// is.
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

/// Holds room behind a file's end: what was held can be written however full the disk gets. An error says that little is
/// held and that there is none to be had. The last of it is left to whoever has to write now.
pub fn hold_ahead(file: &File) -> io::Result<()> {
    let about = file.metadata()?;
    if about.blocks() * BLOCK_BYTES >= about.len() + AHEAD_BYTES / 2 {
        return Ok(());
    }
    let disk = fstatvfs(file)?;
    if disk.f_bavail * disk.f_frsize < AHEAD_BYTES + AHEAD_BYTES / 4 {
        return Err(Errno::NOSPC.into());
    }
    match fallocate(file, FallocateFlags::KEEP_SIZE, about.len(), AHEAD_BYTES) {
        // Some file systems hold no room ahead.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        held => Ok(held?),
    }
}

/// What the disk did not take the kernel keeps in memory as if it were written, and the next process would believe it.
/// From now on what is read of this file is what the disk has.
pub fn forget_cached(file: &File) {
    if let Err(error) = fadvise(file, 0, None, Advice::DontNeed) {
        tracing::warn!(%error, "a file may be read as it never was on the disk, until the machine starts again");
    }
}

/// Whether there was no room on the disk, which may pass.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Whether something was lacking that may be there again: room, or file handles.
pub fn is_wanting(error: &io::Error) -> bool {
    // By its words: the log's writer hands on no number.
    let handles = [Errno::MFILE, Errno::NFILE].map(|errno| io::Error::from(errno).to_string());
    is_full(error) || handles.contains(&error.to_string())
}

/// Whether the disk itself failed, here or in what caused this: what was written before may be lost.
pub fn has_failed(error: &(dyn Error + 'static)) -> bool {
    let Some(of_disk) = error.downcast_ref::<io::Error>() else {
        return error.source().is_some_and(has_failed);
    };
    let inside = of_disk.get_ref().map(|inner| inner as &(dyn Error + 'static));
    of_disk.raw_os_error() == Some(Errno::IO.raw_os_error()) || inside.is_some_and(has_failed)
}

fn sync_folder_of(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => File::open(folder)?.sync_all(),
        _ => File::open(".")?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_restricted_is_its_owners_alone_and_links_lead_nowhere() {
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
    #[test]
    fn what_stands_in_the_place_of_a_draft_is_neither_followed_nor_kept() {
        let folder = tempfile::tempdir().unwrap();
        let (theirs, draft) = (folder.path().join("theirs"), folder.path().join("note.tmp"));
        fs::write(&theirs, "theirs").unwrap();
        std::os::unix::fs::symlink(&theirs, &draft).unwrap();
        let note = folder.path().join("note");
        write(&note, b"ours").unwrap();
        fs::write(&draft, "left over").unwrap();
        fs::set_permissions(&draft, Permissions::from_mode(0o644)).unwrap();
        write(&note, b"ours, too").unwrap();
        assert_eq!(fs::read(&theirs).unwrap(), b"theirs");
        assert_eq!(fs::read(&note).unwrap(), b"ours, too");
        assert_eq!(open_to_others(&note).unwrap(), Vec::<String>::new());
        assert!(!draft.exists());
    }

    #[test]
    fn a_file_holds_room_behind_its_end_and_is_no_longer_for_it() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = File::create(folder.path().join("log")).unwrap();
        file.write_all(b"an entry").unwrap();
        hold_ahead(&file).unwrap();
        let about = file.metadata().unwrap();
        assert_eq!(about.len(), 8);
        assert!(about.blocks() * BLOCK_BYTES >= AHEAD_BYTES, "{}", about.blocks());
    }

    #[test]
    fn a_disk_that_failed_is_known_by_what_lies_inside() {
        let failed = || io::Error::from_raw_os_error(5);
        let full = || io::Error::from(Errno::NOSPC);
        assert!(has_failed(&failed()) && has_failed(&io::Error::other(failed())));
        assert!(!has_failed(&full()) && !has_failed(&io::Error::other("Input/output error")));
        assert!(is_full(&full()) && !is_full(&failed()));
        let told = rmp_serde::encode::write(&mut Failing, "a State").unwrap_err();
        assert!(has_failed(&io::Error::other(told)), "also through what encodes");
    }

    struct Failing;

    impl Write for Failing {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::Error::from_raw_os_error(5))
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
}
