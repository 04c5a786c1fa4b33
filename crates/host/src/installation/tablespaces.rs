//! Finds the folders that hold databases' files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Each database's folders, by its OID: one in `base`, and one in each other tablespace that the database uses.
pub(crate) fn database_folders(data_dir: &Path) -> io::Result<BTreeMap<i64, Vec<PathBuf>>> {
    let major = fs::read_to_string(data_dir.join("PG_VERSION")).unwrap_or_default();
    // A tablespace's location may also hold the folder of another major version.
    let prefix = format!("PG_{}_", major.trim());
    let mut entries = fs::read_dir(data_dir.join("base"))?.collect::<io::Result<Vec<_>>>()?;
    for tablespace in list(&data_dir.join("pg_tblspc")) {
        let own =
            list(&tablespace.path()).filter(|one| one.file_name().to_string_lossy().starts_with(&prefix));
        entries.extend(own.flat_map(|version| list(&version.path())));
    }
    let mut folders: BTreeMap<i64, Vec<PathBuf>> = BTreeMap::new();
    for entry in entries {
        if let Ok(oid) = entry.file_name().to_string_lossy().parse() {
            folders.entry(oid).or_default().push(entry.path());
        }
    }
    Ok(folders)
}

/// Empty if the folder is gone, as that of a dropped tablespace is.
fn list(folder: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_has_a_folder_in_each_tablespace_of_this_major_version() {
        let data = tempfile::tempdir().unwrap();
        let at = |name: &str| data.path().join(name);
        let (seven, nine) = (["base/7", "pg_tblspc/20/PG_15_1/7"], ["pg_tblspc/20/PG_15_1/9"]);
        for name in seven.into_iter().chain(nine).chain(["base/pgsql_tmp", "pg_tblspc/20/PG_14_1/7"]) {
            fs::create_dir_all(at(name)).unwrap();
        }
        fs::write(at("PG_VERSION"), "15\n").unwrap();
        let expected = BTreeMap::from([(7, seven.map(at).to_vec()), (9, nine.map(at).to_vec())]);
        assert_eq!(database_folders(data.path()).unwrap(), expected);
    }
}
