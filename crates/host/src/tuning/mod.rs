//! Computes PostgreSQL's settings from the memory-based defaults and the group's settings. After a failed start,
//! reverts the settings that probably caused the failure.

pub(crate) mod fallback;
pub(crate) mod logical;
mod memory;
mod stored;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use reeve_database::Error;
use tokio::sync::watch;
use tracing::warn;

use self::fallback::Attempt;
use self::stored::StoredSettings;
use crate::installation::Installation;
use crate::installation::control_file::{ControlFile, RaisedLimit};

/// Settings by name.
pub(crate) type Values = BTreeMap<String, String>;

/// The settings of one instance.
pub struct Tuning {
    installation: Arc<Installation>,
    pub(crate) defaults: Values,
    pub(crate) stored: Mutex<StoredSettings>,
    pub(crate) logical: logical::LogicalWal,
    /// `stored` has changed and PostgreSQL has not reloaded yet.
    pub(crate) is_reload_due: AtomicBool,
    /// Where the output of the latest postmaster begins in the startup log.
    pub(crate) output_offset: AtomicU64,

    /// Setting this to `true` requests a restart in place: the primary of a group with standbys restarts without an
    /// election.
    pub(crate) in_place_request: watch::Sender<bool>,
}

impl Tuning {
    pub(crate) fn open(installation: Arc<Installation>) -> io::Result<Tuning> {
        let settings = installation.settings();
        let memory_mb = match settings.memory_mb {
            0 => memory::available_mb(Path::new("/"))?,
            given => given,
        };
        let mut defaults = memory::defaults(memory_mb, settings.max_connections);
        if installation.is_taken_over() {
            // The server keeps its own sizes.
            defaults.clear();
        }
        // A pod can map its node's huge pages without having requested any. PostgreSQL then dies with a bus error.
        if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
            defaults.insert("huge_pages".to_owned(), "off".to_owned());
        }
        Ok(Tuning {
            defaults,
            stored: Mutex::new(StoredSettings::read(&settings.state_dir)?),
            logical: logical::LogicalWal::open(&settings.state_dir),
            is_reload_due: AtomicBool::new(false),
            output_offset: AtomicU64::new(0),

            in_place_request: watch::Sender::new(false),
            installation,
        })
    }

    /// The memory-based defaults, overridden by the group's settings.
    fn values(&self) -> Values {
        let mut values = self.defaults.clone();
        values.extend(self.stored.lock().values().clone());
        values
    }

    /// Records the next start as an `Attempt` if the settings have changed since the last successful start. Call this
    /// before each start of the postmaster.
    pub(crate) fn prepare_start(&self) {
        let length = fs::metadata(self.installation.startup_log()).map_or(0, |file| file.len());
        self.output_offset.store(length, Ordering::SeqCst);
        let mut stored = self.stored.lock().clone();
        if stored.attempt.is_none() && stored.accepted != stored.last_good {
            stored.attempt = Some(Attempt::first(&stored.accepted, &stored.last_good));
            self.store_or_warn(stored);
        }
    }

    /// Reverts the settings that most likely caused a failed start. Call this when the postmaster has exited without
    /// ever responding to the agent. Returns whether postgresql.conf must be written again. The caller must hold the
    /// `ConfigFiles` lock.
    pub(crate) fn take_back_settings(&self) -> bool {
        let output = read_from(&self.installation.startup_log(), self.output_offset.load(Ordering::SeqCst));
        let before = self.stored.lock().clone();
        let first = Attempt::first(&before.accepted, &before.last_good);
        let failed = before.attempt.clone().unwrap_or(first);
        let attempt = failed.next(&output.unwrap_or_default(), &before.restart_only);
        let has_changed = attempt != before.attempt;
        if has_changed {
            self.store_or_warn(StoredSettings { attempt, ..before });
        }
        has_changed
    }

    /// Records the values that PostgreSQL started with as the last good values. Call this once PostgreSQL responds.
    pub(crate) fn settle_start(&self) {
        if self.stored.lock().attempt.is_none() {
            return;
        }
        let mut stored = self.stored.lock().clone();
        if let Some(attempt) = stored.attempt.take() {
            stored.accepted.clone_from(&attempt.values);
            stored.last_good = attempt.values;
            for (name, message) in attempt.blamed {
                stored.reject(name, format!("PostgreSQL did not start: {message}"));
            }
        }
        self.store_or_warn(stored);
    }

    pub(crate) fn store(&self, stored: StoredSettings) -> Result<(), Error> {
        stored.write(&self.installation.settings.state_dir)?;
        *self.stored.lock() = stored;
        Ok(())
    }

    /// Saves the settings, and only logs a failure: a full disk must not keep PostgreSQL from starting.
    fn store_or_warn(&self, stored: StoredSettings) {
        if let Err(error) = stored.write(&self.installation.settings.state_dir) {
            warn!(%error, "the state of the group's settings could not be saved");
        }
        *self.stored.lock() = stored;
    }

    /// The settings that must be raised for this instance to run as a standby.
    pub(crate) fn limits_to_raise(&self, control: &ControlFile) -> Vec<RaisedLimit> {
        let mut values = self.installation.layer().map(|layer| layer.settings.clone()).unwrap_or_default();
        values.extend(self.tuned_values());
        let connections = self.installation.max_connections().to_string();
        values.entry("max_connections".to_owned()).or_insert(connections);
        values.extend(self.installation.altered_settings());
        control.limits_above(&values)
    }

    /// Waits for a request to restart the primary in place.
    pub(crate) async fn take_in_place_request(&self) {
        let request = &self.in_place_request;
        // The sender lives as long as `self`.
        let _ = request.subscribe().wait_for(|is_requested| *is_requested).await;
        request.send_replace(false);
    }
}

fn read_from(path: &Path, offset: u64) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    // If the file is shorter than the offset, it was rotated meanwhile.
    if offset <= file.metadata()?.len() {
        file.seek(SeekFrom::Start(offset))?;
    }
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
