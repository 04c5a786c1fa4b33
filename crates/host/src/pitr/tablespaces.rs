//! Keeps a scratch server from writing into the tablespaces of a live server.
//!
//! pgBackRest moves a base backup's tablespaces into the scratch folder. But replay creates a later tablespace at its
//! original path, and would overwrite the files there. So `pg_tblspc` is read-only during replay. PostgreSQL then fails
//! to create the link, and stops before it has written a file.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const LINKS: &str = "pg_tblspc";

pub(super) fn exist_in(data_dir: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(data_dir.join(LINKS))?.next().is_some())
}

pub(super) fn forbid_new(data_dir: &Path) -> io::Result<()> {
    fs::set_permissions(data_dir.join(LINKS), Permissions::from_mode(0o500))
}

/// Also needed before the data directory can be removed. Does nothing if there is none.
pub(super) fn allow_new(data_dir: &Path) -> io::Result<()> {
    match fs::set_permissions(data_dir.join(LINKS), Permissions::from_mode(0o700)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
