//! Keeps a scratch server from writing into the tablespaces of a live server.
//!
//! pgBackRest moves a base backup's tablespaces into the scratch folder. But replay creates a later tablespace at its
//! original path, and would overwrite the files there. So `pg_tblspc` is read-only during replay. PostgreSQL then fails
//! to create the link, and stops before it has written a file.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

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

/// The folder of the tablespace at whose creation a replay has stopped, according to its log.
pub(super) fn stopped_at(log: &str) -> Option<PathBuf> {
    let record = log.rsplit_once(" for Tablespace/CREATE: ")?.1.lines().next()?;
    Some(record.split_once('"')?.1.strip_suffix('"')?.into())
}

/// Whether any server keeps a database in this tablespace's folder. A folder that cannot be read counts as used.
pub(super) fn is_in_use(folder: &Path) -> bool {
    let is_filled = |version: fs::DirEntry| {
        version.file_name().as_encoded_bytes().starts_with(b"PG_")
            && fs::read_dir(version.path()).map_or(true, |mut databases| databases.next().is_some())
    };
    match fs::read_dir(folder) {
        Ok(versions) => versions.flatten().any(is_filled),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_names_the_tablespace_that_stopped_a_replay() {
        let log = "FATAL:  could not create symbolic link \"pg_tblspc/16393\": Permission denied\n\
            CONTEXT:  WAL redo at 0/303BC18 for Tablespace/CREATE: 16393 \"/srv/a \"b\"\"\n\
            LOG:  startup process (PID 530) exited with exit code 1\n";
        assert_eq!(stopped_at(log), Some("/srv/a \"b\"".into()));
        assert_eq!(stopped_at("CONTEXT:  WAL redo at 0/1 for Tablespace/DROP: 16393\n"), None);
    }

    #[test]
    fn a_folder_is_in_use_once_it_holds_a_database() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_in_use(&dir.path().join("missing")));
        for (folder, expected) in [("lost+found/1", false), ("PG_15_1", false), ("PG_15_1/5", true)] {
            fs::create_dir_all(dir.path().join(folder)).unwrap();
            assert_eq!(is_in_use(dir.path()), expected, "{folder}");
        }
    }
}
