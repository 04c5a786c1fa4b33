//! Persists the group's desired, accepted and last good settings.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use reeve_domain::Revision;
use reeve_domain::group::config::Config;
use serde::{Deserialize, Serialize};

use super::Values;
use super::fallback::Attempt;
use crate::disk;

const FILE: &str = "settings.json";
const FORMAT: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredSettings {
    pub format: u32,
    /// The revision that the registry was at when it sent `desired`.
    pub read_revision: Revision,
    pub desired: Config,
    /// The values in use. A setting has its desired value if PostgreSQL accepted that value, and otherwise keeps its
    /// previous value.
    pub accepted: Values,
    /// The value of `accepted` at PostgreSQL's last successful start.
    pub last_good: Values,
    /// The settings that PostgreSQL reads only when it starts.
    pub restart_only: BTreeSet<String>,
    pub rejected: BTreeMap<String, Rejection>,
    /// Set while PostgreSQL is starting with values other than `last_good`. Cleared once PostgreSQL responds.
    pub attempt: Option<Attempt>,
    /// The last restart request that was carried out.
    pub restart_done: Revision,
    /// The restart request that is in progress, and the identity of the postmaster that the restart must replace.
    pub restarting: Option<(Revision, Option<String>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rejection {
    /// The revision of the rejected value. `None` means that the rejected change was the removal of the setting. A
    /// removal is rejected if PostgreSQL does not start without the setting.
    pub revision: Option<Revision>,
    pub message: String,
}

impl StoredSettings {
    pub(crate) fn read(folder: &Path) -> io::Result<StoredSettings> {
        // If the file is missing, start with no settings. The registry sends the group's settings again.
        let stored = disk::read_state(&folder.join(FILE), Some(FORMAT))?;
        Ok(stored.unwrap_or(StoredSettings { format: FORMAT, ..StoredSettings::default() }))
    }

    pub(crate) fn write(&self, folder: &Path) -> io::Result<()> {
        disk::write_durably(&folder.join(FILE), &serde_json::to_vec_pretty(self)?)
    }

    /// The values for postgresql.conf.
    pub(crate) fn values(&self) -> &Values {
        self.attempt.as_ref().map_or(&self.accepted, |attempt| &attempt.values)
    }

    /// Stores new desired settings, and returns the values that PostgreSQL has neither accepted nor rejected yet.
    pub(crate) fn desire(&mut self, desired: Config) -> Values {
        let revision_of = |name: &String| desired.settings.get(name).map(|setting| setting.revision);
        self.rejected.retain(|name, rejection| rejection.revision == revision_of(name));
        let rejected = &self.rejected;
        self.accepted.retain(|name, _| desired.settings.contains_key(name) || rejected.contains_key(name));
        let unseen = desired.settings.iter().filter(|(name, setting)| {
            !rejected.contains_key(*name) && self.accepted.get(*name) != Some(&setting.value)
        });
        let unseen = unseen.map(|(name, setting)| (name.clone(), setting.value.clone())).collect();
        self.desired = desired;
        unseen
    }

    pub(crate) fn reject(&mut self, name: String, message: String) {
        let revision = self.desired.settings.get(&name).map(|setting| setting.revision);
        tracing::warn!(setting = name, why = message, "a setting was rejected and keeps its previous value");
        self.rejected.insert(name, Rejection { revision, message });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release_data;

    #[test]
    fn files_written_by_earlier_releases_open() {
        for release in release_data::RELEASES {
            let folder = release_data::agent_folder(release, "vn-1");
            let stored = StoredSettings::read(&folder.path().join("doors")).unwrap();
            assert_eq!(stored.values()["work_mem"], "8MB", "{release}");
        }
    }
}
