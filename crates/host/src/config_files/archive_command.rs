//! The `archive_command` in postgresql.conf, and the paths that it shares with `pitr`.

use std::path::{Path, PathBuf};

use reeve_database::Error;
use reeve_storage::backup::pgbackrest::{self, CONFIG_FILE, STANZA};

use crate::installation::Installation;

/// The files that switch archiving on: PostgreSQL archives its WAL while either file exists. There are two files, so
/// that no WAL is discarded if one file is lost. Each file holds the repository's name.
pub(crate) const SWITCHES: [&str; 2] = ["archiving", "archiving.copy"];
/// While this file exists, the archive command fails, so PostgreSQL keeps its finished WAL segments.
pub(crate) const HOLD_FILE: &str = "held";
/// The file that holds the repository's path, on one line. It is empty if the repository is a bucket.
pub(crate) const REPOSITORY_FILE: &str = "repository";
/// The repository path that pgBackRest gets if the repository is a folder. The archive command first runs `cd` into
/// the real folder, so it fails if that folder's disk is not mounted. If pgBackRest got the real path instead, it
/// would create a new repository in the empty mount point and report success.
pub(crate) const WORKING_FOLDER: &str = "/proc/self/cwd";

/// The folder that holds this server's pgBackRest configuration for archiving.
pub(crate) fn folder(installation: &Installation) -> PathBuf {
    installation.work_folder().join("archive")
}

/// The settings for archiving. `archive_mode` is always on, because changing it needs a restart.
pub(crate) fn archive_settings(installation: &Installation) -> [(&'static str, String); 2] {
    let folder = folder(installation);
    let [switch, copy] = SWITCHES.map(|name| shell_quote(&folder.join(name)));
    let (pgbackrest, file) = (shell_command(&folder), shell_quote(&folder.join(REPOSITORY_FILE)));
    let enter = format!("read -r to <{file} && cd \"$to\" && export PGBACKREST_REPO1_PATH={WORKING_FOLDER}");
    let push =
        format!("wal=$PWD/%p; test ! -s {file} || {{ {enter}; }} && {pgbackrest} archive-push \"$wal\"");
    let hold = shell_quote(&folder.join(HOLD_FILE));
    let unless_off = format!("test ! -e {switch} && test ! -e {copy} || {{ {push}; }}");
    [
        ("archive_mode", "on".to_owned()),
        ("archive_command", format!("test ! -e {hold} && {{ {unless_off}; }}")),
    ]
}

/// The start of a pgBackRest command line for use in a PostgreSQL setting. `%` is special there, so it is escaped.
pub(crate) fn shell_command(folder: &Path) -> String {
    format!("pgbackrest --config={} --stanza={STANZA}", shell_quote(&folder.join(CONFIG_FILE)))
}

pub(crate) fn shell_quote(path: &Path) -> String {
    let path = absolute(path).unwrap_or_default();
    format!("'{}'", path.replace('\'', r"'\''").replace('%', "%%"))
}

/// An absolute path, as pgBackRest requires.
pub(crate) fn absolute(path: &Path) -> Result<String, Error> {
    Ok(pgbackrest::absolute(path)?.display().to_string())
}
