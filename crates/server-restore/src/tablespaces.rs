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
