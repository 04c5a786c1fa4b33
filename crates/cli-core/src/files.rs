//! Reads small text files, and atomically writes secret files that only their owner can read. Also has a check that
//! keeps a command from overwriting a file that Reeve did not write.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use reeve_storage::files::AtomicWrite;

use crate::failure::Failure;

/// The maximum number of bytes that `read_text` and `ensure_replaceable` read from a file.
const RECOGNISED_BYTES_MAX: u64 = 64 << 20;

/// Reads a non-empty text file, and strips any BOM and surrounding whitespace. Also accepts UTF-16, because
/// PowerShell's `>` writes that encoding.
pub fn read_text(path: &Path) -> Result<String, Failure> {
    let unusable = |why: &str| Failure::error(format!("{} cannot be read", path.display()), why);
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(RECOGNISED_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| unusable(&error.to_string()))?;
    match encoding_rs::UTF_8.decode(&bytes) {
        (_, _, true) => Err(unusable("it is not UTF-8 text")),
        (text, ..) if text.trim().is_empty() => Err(unusable("it is empty")),
        (text, ..) => Ok(text.trim().to_owned()),
    }
}

/// Fails if the file at `path` is not of the expected `kind`. `is_ours` gets the file's content and returns whether
/// the file is of that kind.
///
/// Accepts a missing or empty file, a pipe and a device, because they have no content to lose.
pub fn ensure_replaceable(path: &Path, kind: &str, is_ours: impl FnOnce(&[u8]) -> bool) -> io::Result<()> {
    if !path.is_file() {
        return Ok(());
    }
    let mut content = Vec::new();
    File::open(path)?.take(RECOGNISED_BYTES_MAX).read_to_end(&mut content)?;
    if content.trim_ascii().is_empty() || is_ours(&content) {
        return Ok(());
    }
    let why = format!(
        "it exists and is not {kind}, so its content would be lost; name another file, or move it away"
    );
    Err(io::Error::new(io::ErrorKind::AlreadyExists, why))
}

/// Returns the path to replace, with symbolic links resolved. Fails if the path exists and is not a regular file.
/// Without this check, a command that runs as root could replace a device such as /dev/null.
pub fn replacement_path(path: &Path) -> io::Result<PathBuf> {
    match fs::metadata(path) {
        Ok(there) if there.is_file() => fs::canonicalize(path),
        Ok(_) => Err(io::Error::other("it exists and is not a regular file; name another one")),
        // The file may simply not exist yet. If there is a real problem, the write will report it.
        Err(_) => Ok(path.to_owned()),
    }
}

/// Writes a file that only its owner may read. If the file already exists, its owner stays the same.
pub fn write_secret(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let path = &replacement_path(path)?;
    let before = fs::symlink_metadata(path).ok().filter(|before| before.is_file());
    AtomicWrite::new(path)
        .temporary(path.with_added_extension(format!("{}.part", std::process::id())))
        .owner(before.map(|before| (before.uid(), before.gid())))
        .create_folder()
        .write(content.as_ref())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileTypeExt, symlink};
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_a_regular_file_is_replaced_and_links_are_followed() {
        let folder = tempfile::tempdir().unwrap();
        let [device, kept, link] = ["device", "kept", "link"].map(|name| folder.path().join(name));
        let _open = UnixListener::bind(&device).unwrap();
        let refused = write_secret(&device, "now").unwrap_err().to_string();
        assert!(refused.contains("not a regular file"), "{refused}");
        assert!(fs::symlink_metadata(&device).unwrap().file_type().is_socket());
        fs::write(&kept, "before").unwrap();
        symlink(&kept, &link).unwrap();
        write_secret(&link, "now").unwrap();
        assert_eq!(fs::read_to_string(&kept).unwrap(), "now");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    }
}
