//! The record of how far a takeover has come, and of everything that is needed to give the server back.
//!
//! A stage is saved before its work begins, and all work can be repeated.

use std::path::{Path, PathBuf};

use anyhow::Context;
use reeve_cli_core::failure::Failure;
use reeve_storage::files::AtomicWrite;
use serde::{Deserialize, Serialize};

use super::manager::Manager;
use super::server::Server;
use super::survey::Trust;
use crate::join::read_if_exists;

pub(super) const FORMAT: u64 = 1;
const FILE: &str = "takeover.json";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// The server runs as before.
    #[default]
    Preparing,
    /// The server is being restarted. [`Server::switch_file`] decides who starts it.
    Switching,
    Running,
    GivingBack,
    /// The former manager runs the server, and Reeve's roles and files are being removed.
    Cleaning,
}

/// What a takeover has left to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remaining {
    /// The server runs as before, and may have changed since it was surveyed.
    Everything,
    Switch,
    Nothing,
    /// A give-back has begun, and must end first.
    GiveBack,
}

impl Stage {
    pub(super) fn remaining(self, is_reeves: bool, is_running: bool) -> Remaining {
        match self {
            Stage::Preparing => Remaining::Everything,
            Stage::Switching if is_running && !is_reeves => Remaining::Everything,
            Stage::Switching => Remaining::Switch,
            Stage::Running => Remaining::Nothing,
            Stage::GivingBack | Stage::Cleaning => Remaining::GiveBack,
        }
    }
}

/// The postmaster's environment may hold secrets, so this type does not implement `Debug`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Journal {
    pub format: u64,
    pub stage: Stage,
    /// A closed database that giving back has opened, and must close again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened: Option<String>,
    pub group: String,
    pub agent: String,
    /// The agent's state folder.
    pub agent_dir: PathBuf,
    /// Whether the group was external.
    pub converts: bool,
    /// Whether the takeover was undone before the agent joined, so that the group is still external.
    pub stays_external: bool,
    pub system_identifier: String,
    pub server: Server,
    pub manager: Manager,
    pub trust: Trust,
    /// The former value.
    pub wal_level: String,
    /// Whether the role `ctl_audit` existed before.
    pub had_audit_role: bool,
    /// The SHA-256 of the inherited rules and settings, as they were written.
    pub inherited_digest: String,
}

impl Journal {
    pub(super) fn file(folder: &Path) -> PathBuf {
        folder.join(FILE)
    }

    pub(super) fn load(folder: &Path) -> Result<Option<Journal>, Failure> {
        let file = Journal::file(folder);
        let Some(text) = read_if_exists(&file)? else {
            return Ok(None);
        };
        let unreadable = || format!("cannot read {}", file.display());
        let value: serde_json::Value = serde_json::from_str(&text).with_context(unreadable)?;
        if value["format"] != FORMAT {
            let why = format!("it has format {}, and this program reads format {FORMAT}", value["format"]);
            return Err(Failure::error(unreadable(), why).fix("use the version of Reeve that wrote it"));
        }
        Ok(Some(serde_json::from_value(value).with_context(unreadable)?))
    }

    pub(super) fn enter(&mut self, stage: Stage, folder: &Path) -> Result<(), Failure> {
        self.stage = stage;
        let (file, text) = (Journal::file(folder), serde_json::to_vec_pretty(&*self));
        let written = AtomicWrite::new(&file).write(&text.context("serializing the takeover's journal")?);
        Ok(written.with_context(|| format!("cannot write {}", file.display()))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_runs_as_before_is_surveyed_again() {
        for (stage, is_reeves, is_running, remaining) in [
            (Stage::Preparing, false, false, Remaining::Everything),
            (Stage::Switching, false, true, Remaining::Everything),
            (Stage::Switching, false, false, Remaining::Switch),
            (Stage::Switching, true, true, Remaining::Switch),
            (Stage::Switching, true, false, Remaining::Switch),
            (Stage::Running, true, false, Remaining::Nothing),
            (Stage::GivingBack, true, true, Remaining::GiveBack),
            (Stage::Cleaning, false, true, Remaining::GiveBack),
        ] {
            assert_eq!(stage.remaining(is_reeves, is_running), remaining, "{stage:?}");
        }
    }

    #[test]
    fn only_a_journal_of_this_format_is_read() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Journal::load(dir.path()).unwrap().is_none());
        let mut journal = Journal { format: FORMAT, group: "eu-1".into(), ..Journal::default() };
        journal.enter(Stage::Switching, dir.path()).unwrap();
        assert!(Journal::load(dir.path()).unwrap() == Some(journal.clone()));
        journal.format += 1;
        journal.enter(Stage::Running, dir.path()).unwrap();
        assert!(Journal::load(dir.path()).err().unwrap().why.contains("format 2"));
    }
}
