//! Reads and writes the agent's state files, and removes the temporary files that a crash left.

pub mod usage;

use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::{Mutex, MutexGuard};
use reeve_storage::files::AtomicWrite;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::runtime::{Handle, RuntimeFlavor};
use tracing::warn;

/// The suffix of a temporary file.
const DRAFT: &str = ".draft";

/// Atomically replaces a file with these bytes. Only the new file's owner can read it. A symbolic link at `path` is
/// replaced, and the link's target is left unchanged.
pub fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // The name is random, so that concurrent writers of one file do not share a temporary file.
    let draft = path.with_file_name(format!(".{:032x}{DRAFT}", rand::random::<u128>()));
    let write = AtomicWrite::new(path).temporary(draft).create_folder();
    blocking(|| write.write(bytes))
}

/// Runs work that blocks on the disk. Meanwhile the runtime moves its other tasks, such as the heartbeats, to another
/// thread.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Locks a mutex without stalling the runtime's other tasks. Use this if the mutex may be held during disk I/O.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock().unwrap_or_else(|| blocking(|| mutex.lock()))
}

/// Flushes everything in a folder's file system. On a slow disk that is much quicker than flushing each file.
pub fn sync_file_system(folder: &Path) -> io::Result<()> {
    let folder = fs::File::open(folder)?;
    Ok(blocking(|| rustix::fs::syncfs(&folder))?)
}

/// Reads a JSON state file. A damaged file is renamed to `NAME.damaged` and counts as missing, so `None` does not
/// prove that the file never existed. `format` is the newest version of the file that this release can read.
pub fn read_state<T: DeserializeOwned>(path: &Path, format: Option<u32>) -> io::Result<Option<T>> {
    #[derive(Deserialize)]
    struct Header {
        format: u32,
    }
    let failed = |error: io::Error| {
        let next = "if the disk is healthy, delete the file, and the agent will rebuild it";
        io::Error::new(error.kind(), format!("cannot read {}: {error}; {next}", path.display()))
    };
    let Some(bytes) = read_if_there(path).map_err(failed)? else {
        return Ok(None);
    };
    if let (Some(known), Ok(Header { format })) = (format, serde_json::from_slice(&bytes))
        && format > known
    {
        let why = format!("{} has format {format}; run the newer release that wrote it", path.display());
        return Err(io::Error::other(why));
    }
    match serde_json::from_slice(&bytes) {
        Ok(state) => Ok(Some(state)),
        Err(error) => {
            let aside = path.with_added_extension("damaged");
            fs::rename(path, &aside).map_err(failed)?;
            warn!(path = %aside.display(), %error, "a state file is damaged; the agent renamed it and will rebuild it");
            Ok(None)
        }
    }
}

/// Removes the temporary files that a crash left. Use it only on the agent's own folders.
pub fn sweep(folder: &Path) -> io::Result<()> {
    for path in drafts(folder)? {
        fs::remove_file(path)?;
    }
    Ok(())
}

fn drafts(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        // Match only the names that `write_durably` generates, because the operator may keep other files here.
        let id = name.to_str().and_then(|name| name.strip_prefix('.')?.strip_suffix(DRAFT));
        let is_draft = id.is_some_and(|id| id.len() == 32 && id.bytes().all(|b| b.is_ascii_hexdigit()));
        if is_draft && !entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Reads a file. Returns `None` if the file does not exist.
pub fn read_if_there(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the number of free bytes on a folder's disk, but only if that number is below both 1 GiB and 5% of the
/// disk's size.
pub fn low_space(folder: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    let free = disk.f_bavail * disk.f_frsize;
    (free < (disk.f_blocks * disk.f_frsize / 20).min(1 << 30)).then_some(free)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn planted_symbolic_links_are_not_followed() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        fs::write(at("theirs"), "theirs").unwrap();
        // Plant links at the file's path, and at predictable names for its temporary file.
        for laid in ["vn-1.records", "vn-1.draft", "vn-1.records.tmp"] {
            symlink(at("theirs"), at(laid)).unwrap();
        }
        write_durably(&at("vn-1.records"), b"ours").unwrap();
        assert_eq!(fs::read(at("theirs")).unwrap(), b"theirs");
        assert_eq!(fs::read(at("vn-1.records")).unwrap(), b"ours");
        assert!(fs::symlink_metadata(at("vn-1.records")).unwrap().is_file());
        assert_eq!(mode(&at("vn-1.records")), 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 4, "no temporary file is left");
    }

    #[test]
    fn each_write_has_its_own_temporary_file_and_removes_it_on_failure() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        std::thread::scope(|scope| {
            for end in ["crt", "key"] {
                let path = at("agent").with_extension(end);
                scope.spawn(move || {
                    (0..50).for_each(|_| write_durably(&path, end.repeat(1_000).as_bytes()).unwrap());
                });
            }
        });
        for end in ["crt", "key"] {
            let bytes = fs::read(at("agent").with_extension(end)).unwrap();
            assert_eq!(bytes, end.repeat(1_000).as_bytes());
        }
        fs::create_dir(at("full")).unwrap();
        fs::write(at("full/x"), "").unwrap();
        assert!(write_durably(&at("full"), b"").is_err());
        assert!(drafts(folder.path()).unwrap().is_empty());
    }

    #[test]
    fn a_damaged_state_file_is_renamed_and_a_newer_format_is_refused() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct State {
            epoch: u64,
        }
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state.json");
        let read = |text: &str| {
            fs::write(&path, text).unwrap();
            read_state::<State>(&path, Some(1))
        };
        assert_eq!(read(r#"{"format":1,"epoch":3}"#).unwrap(), Some(State { epoch: 3 }));
        for damaged in ["", "\0\0\0\0", "{", "{}", r#"{"format":1}"#] {
            assert_eq!(read(damaged).unwrap(), None, "{damaged:?}");
            assert!(!path.exists());
            assert_eq!(fs::read_to_string(path.with_extension("json.damaged")).unwrap(), damaged);
        }
        let error = read(r#"{"format":2}"#).unwrap_err().to_string();
        assert!(error.contains("state.json has format 2") && path.exists(), "{error}");
    }

    #[test]
    fn a_sweep_removes_only_temporary_files() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for name in [&format!(".{:032x}.draft", 7), "notes.draft", "fence.json", "draft"] {
            fs::write(at(name), "").unwrap();
        }
        sweep(folder.path()).unwrap();
        let mut left: Vec<_> =
            fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["draft", "fence.json", "notes.draft"]);
    }
}
