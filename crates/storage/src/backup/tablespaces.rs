//! Finds the tablespace that a replay of archived WAL would create, and whether its folder is free.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The folder of the tablespace at whose creation a replay has stopped, according to its log.
pub fn stopped_at(log: &str) -> Option<PathBuf> {
    let record = log.rsplit_once(" for Tablespace/CREATE: ")?.1.lines().next()?;
    Some(record.split_once('"')?.1.strip_suffix('"')?.into())
}

/// Whether any server keeps a database in this tablespace's folder. A folder that cannot be read counts as used.
pub fn is_in_use(folder: &Path) -> bool {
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
