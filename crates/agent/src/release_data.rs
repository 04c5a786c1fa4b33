//! Unpacks an agent's data folder that was written by release 0.3 (see `tests/releases`). Tests use it to check that
//! this version can still read the agent's internal file formats.

use std::process::Command;

use tempfile::TempDir;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/releases/36594f30.tar.gz");

pub(crate) fn agent_folder(member: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.args(["-xzf", ARCHIVE, "--strip-components=2", &format!("./{member}")]);
    assert!(tar.current_dir(&folder).status().unwrap().success());
    folder
}
