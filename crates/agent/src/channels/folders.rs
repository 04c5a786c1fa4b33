//! Reads the migration folders named in the agent's configuration, and watches which of them are usable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use reeve_database::Error;
use reeve_database::schema::Channel;
use reeve_schema::{Folder, Options};
use tokio::sync::watch;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The pause after a check is at least the check's duration multiplied by this factor. A check reads every file and
/// can be slow.
const IDLE_FACTOR: u32 = 100;

/// Maps each configured channel to its newest version, or to the reason why its folder cannot be used.
pub type Status = BTreeMap<String, Result<u32, String>>;

/// Reads and checks a whole folder.
pub fn read(path: &Path, channel: &str) -> Result<Channel, Error> {
    let invalid = |why: String| Error::permanent("SCHEMA_FOLDER", why);
    let folder = Folder::read(path, &Options::default()).map_err(|error| invalid(error.to_string()))?;
    if let Some(other) = folder.manifest_channel.filter(|name| name != channel) {
        return Err(invalid(format!("channel {channel}: versions.toml belongs to channel {other}")));
    }
    Ok(Channel {
        layout: folder.layout,
        setup: folder.layout.into(),
        start_callbacks: Vec::new(),
        bootstrap: None,
        earlier: BTreeMap::new(),
        trial_adds_after: None,
        drift_ignore: Vec::new(),
        versions: folder.versions,
        baseline: None,
        repeatables: folder.repeatables,
        seeds: folder.seeds,
        templates: None,
        expected: Default::default(),
    }
    .prepared())
}

/// Checks the folders now, and then periodically until the returned receiver and all its clones are dropped.
pub fn watch(folders: BTreeMap<String, PathBuf>) -> std::io::Result<watch::Receiver<Status>> {
    let (sender, receiver) = watch::channel(check(&folders));
    let run = move || {
        let mut took = Duration::ZERO;
        while !sender.is_closed() {
            std::thread::sleep(CHECK_EVERY.max(took * IDLE_FACTOR));
            let began = Instant::now();
            sender.send_replace(check(&folders));
            took = began.elapsed();
        }
    };
    std::thread::Builder::new().name("channels".to_owned()).spawn(run)?;
    Ok(receiver)
}

fn check(folders: &BTreeMap<String, PathBuf>) -> Status {
    let status = folders.iter().map(|(name, path)| {
        let newest = read(path, name).map(|channel| channel.versions.len() as u32);
        (name.clone(), newest.map_err(|error| error.to_string()))
    });
    status.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_corrected_folder_becomes_usable() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("001_a.sql");
        std::fs::write(&file, "SELECT 1;\n\\include other.sql\n").unwrap();
        let mut status = watch([("ehr".to_owned(), folder.path().to_owned())].into()).unwrap();
        let why = status.borrow()["ehr"].clone().unwrap_err();
        assert!(why.contains("001_a.sql:2"), "{why}");
        std::fs::write(&file, "SELECT 1;").unwrap();
        let usable = status.wait_for(|status| status["ehr"] == Ok(1));
        let usable = tokio::time::timeout(Duration::from_secs(60), usable);
        usable.await.unwrap().unwrap();
    }
}
