//! Keeps a replay from writing into the tablespace of a server that runs on this machine.
//!
//! Replay creates a tablespace that is newer than the base backup at its original path. While `pg_tblspc` is read-only,
//! PostgreSQL fails to create the link instead, and stops before it has written a file.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Keeps `pg_tblspc` read-only until it is dropped.
pub(crate) struct NoNewLinks(PathBuf);

impl NoNewLinks {
    pub(crate) fn new(data_dir: &Path) -> io::Result<NoNewLinks> {
        let links = data_dir.join("pg_tblspc");
        fs::set_permissions(&links, Permissions::from_mode(0o500))?;
        Ok(NoNewLinks(links))
    }
}

impl Drop for NoNewLinks {
    fn drop(&mut self) {
        // After a failure here, PostgreSQL reports the folder's mode when it next creates a tablespace.
        let _ = fs::set_permissions(&self.0, Permissions::from_mode(0o700));
    }
}

/// The folder of the tablespace at whose creation a replay has stopped, according to its log.
pub(crate) fn stopped_at(log: &str) -> Option<PathBuf> {
    let record = log.rsplit_once(" for Tablespace/CREATE: ")?.1.lines().next()?;
    Some(record.split_once('"')?.1.strip_suffix('"')?.into())
}

/// Whether any server keeps a database in this tablespace's folder. A folder that cannot be read counts as used.
pub(crate) fn is_in_use(folder: &Path) -> bool {
    let is_filled = |version: fs::DirEntry| {
        version.file_name().as_encoded_bytes().starts_with(b"PG_")
            && fs::read_dir(version.path()).map_or(true, |mut databases| databases.next().is_some())
    };
    match fs::read_dir(folder) {
        Ok(versions) => versions.flatten().any(is_filled),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}
