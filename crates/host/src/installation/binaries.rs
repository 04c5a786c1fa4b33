//! Finds the PostgreSQL programs whose major version matches the data directory.

use std::path::{Path, PathBuf};

use reeve_database::Error;
use tokio::process::Command;

use super::Installation;

/// The major versions that a new instance can use, newest first.
const VERSIONS: [&str; 4] = ["18", "17", "16", "15"];

/// Returns the directory of `initdb` and `postgres`. `version` is the content of `PG_VERSION`, if the instance exists.
pub(crate) async fn find(bin_dir: Option<&Path>, version: Option<&str>) -> Result<PathBuf, Error> {
    let refused = |why: String| Error::permanent("NO_POSTGRES", format!("postgres.bin_dir: {why}"));
    let Some(bin_dir) = bin_dir else {
        return installed(Path::new("/usr"), version).ok_or_else(|| {
            let wanted = version.map_or("15 to 18".to_owned(), |version| {
                format!("{version}, the version of the data directory,")
            });
            refused(format!(
                "PostgreSQL {wanted} was not found. Install it, or set postgres.bin_dir to its bin directory"
            ))
        });
    };
    let shown = bin_dir.display();
    if !has_programs(bin_dir) {
        return Err(refused(format!("{shown} does not contain postgres and initdb")));
    }
    let major = major_version(bin_dir).await;
    let major = major.map_err(|error| refused(format!("cannot run {shown}/postgres: {error}")))?;
    match (major, version) {
        (Some(major), Some(version)) if major != version => Err(refused(format!(
            "{shown} holds PostgreSQL {major}, but the data directory is of version {version}. \
             Set postgres.bin_dir to the programs of version {version}"
        ))),
        _ => Ok(bin_dir.to_owned()),
    }
}

pub(crate) async fn major_version(bin_dir: &Path) -> std::io::Result<Option<String>> {
    let output = Command::new(bin_dir.join("postgres")).arg("--version").output().await?;
    // "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)"
    let text = String::from_utf8_lossy(&output.stdout);
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    Ok(numbers.find(|digits| !digits.is_empty()).map(str::to_owned))
}

impl Installation {
    /// The major version of the instance's programs.
    pub(crate) async fn major_version(&self) -> Result<String, Error> {
        Ok(major_version(&self.bin_dir).await?.unwrap_or_default())
    }
}

/// Searches the directories in which the Debian and Red Hat packages install PostgreSQL.
fn installed(usr: &Path, version: Option<&str>) -> Option<PathBuf> {
    let versions = version.map_or(VERSIONS.to_vec(), |version| vec![version]);
    let folders =
        versions.into_iter().flat_map(|v| [format!("lib/postgresql/{v}/bin"), format!("pgsql-{v}/bin")]);
    folders.map(|folder| usr.join(folder)).find(|dir| has_programs(dir))
}

fn has_programs(dir: &Path) -> bool {
    dir.join("postgres").is_file() && dir.join("initdb").is_file()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_instance_keeps_its_version_when_a_newer_one_is_installed() {
        let usr = tempfile::tempdir().unwrap();
        let [old, new] = ["lib/postgresql/15/bin", "pgsql-18/bin"].map(|dir| usr.path().join(dir));
        for dir in [&old, &new] {
            std::fs::create_dir_all(dir).unwrap();
            for program in ["postgres", "initdb"] {
                std::fs::write(dir.join(program), "").unwrap();
            }
        }
        assert_eq!(installed(usr.path(), Some("15")), Some(old));
        assert_eq!(installed(usr.path(), Some("16")), None);
        assert_eq!(installed(usr.path(), None), Some(new));
    }
}
