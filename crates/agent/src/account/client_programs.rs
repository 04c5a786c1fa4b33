//! Finds a `pg_dump` with the same major version as the server. An older `pg_dump` refuses to dump the server, and a
//! newer `pg_dump` may write statements that the server cannot load.

use std::path::{Path, PathBuf};

use reeve_database::server::connector::Programs;
use tracing::warn;

/// Returns the folder that has the right `pg_dump`. Searches `postgres.bin_dir`, the folders of the Debian and Red Hat
/// packages, and `PATH`.
///
/// If the search fails, returns the folder in which the Debian or Red Hat package would install `pg_dump`. If an
/// operator installs that package later, the agent then finds the program without a restart.
pub(super) async fn find(bin_dir: Option<&Path>, major: u32) -> PathBuf {
    if let Some(bin_dir) = bin_dir {
        if major_in(bin_dir).await == Some(major) {
            return bin_dir.to_owned();
        }
        warn!(major, "postgres.bin_dir has no pg_dump of the server's version; searching elsewhere");
    }
    let debian = PathBuf::from(format!("/usr/lib/postgresql/{major}/bin"));
    let red_hat = PathBuf::from(format!("/usr/pgsql-{major}/bin"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut folders = vec![debian.clone(), red_hat.clone()];
    folders.extend(std::env::split_paths(&path).filter(|folder| folder.is_absolute()));
    for folder in folders {
        if major_in(&folder).await == Some(major) {
            return folder;
        }
    }
    match Path::new("/etc/redhat-release").exists() {
        true => red_hat,
        false => debian,
    }
}

pub(super) fn are_in(folder: &Path) -> bool {
    folder.join("pg_dump").is_file()
}

async fn major_in(folder: &Path) -> Option<u32> {
    let programs = Programs { bin_dir: folder.to_owned(), run_as: None };
    let output = programs.command("pg_dump").arg("--version").output().await.ok()?;
    // "pg_dump (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)"
    let text = String::from_utf8_lossy(&output.stdout);
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    numbers.find_map(|digits| digits.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn pg_dump_is_used_only_if_its_major_version_matches_the_server() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("pg_dump");
        std::fs::write(&program, "#!/bin/sh\necho 'pg_dump (PostgreSQL) 97beta1'\n").unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(find(Some(folder.path()), 97).await, folder.path());
        for other in [96, 98] {
            assert!(!are_in(&find(Some(folder.path()), other).await));
        }
    }
}
