//! Applies the group's settings, restarts PostgreSQL on request, and reverts values that prevent a start.
//!
//! ```text
//! desired ─► not protected? ─► `postgres -C` accepts it? ─► accepted ─► postgresql.conf ─► reload
//! any start: accepted ─ fails ─► fewer of the changes ─ … ─► last good; what was taken back is rejected
//! ```

mod fallback;
mod logical;
mod memory;
mod restart;
mod status;
mod stored;
pub(crate) mod task;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use reeve_domain::Revision;
use reeve_domain::group::config::Config;
use reeve_domain::group::protected::check_setting;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::postgres::process::programs::Programs;
use crate::postgres::{Error, Instance, InstanceSettings, Mode};
use fallback::Attempt;
use stored::StoredSettings;

/// Settings by name.
type Values = BTreeMap<String, String>;

const RESTART_ONLY: &str = "SELECT lower(name) FROM pg_settings WHERE context = 'postmaster'";
/// The value lasts until the end of this statement.
const TRY_IN_SESSION: &str =
    "SELECT set_config(name, $2, true) FROM pg_settings WHERE lower(name) = $1 AND context = 'user'";

/// The settings of one instance.
pub(crate) struct Tuning {
    defaults: Values,
    stored: Mutex<StoredSettings>,
    logical: logical::LogicalWal,
    /// `stored` has changed and PostgreSQL has not reloaded yet.
    is_reload_due: AtomicBool,
    /// Where the output of the latest postmaster begins in the startup log.
    output_offset: AtomicU64,
    pub(crate) programs: Mutex<Option<Programs>>,
    /// The primary of a group with standbys is to restart without an election.
    in_place_request: watch::Sender<bool>,
}

impl Tuning {
    pub(crate) fn open(settings: &InstanceSettings) -> io::Result<Tuning> {
        let memory_mb = match settings.memory_mb {
            0 => memory::available_mb(Path::new("/"))?,
            given => given,
        };
        Ok(Tuning {
            defaults: memory::defaults(memory_mb, settings.max_connections),
            stored: Mutex::new(StoredSettings::read(&settings.state_dir)?),
            logical: logical::LogicalWal::open(&settings.state_dir),
            is_reload_due: AtomicBool::new(false),
            output_offset: AtomicU64::new(0),
            programs: Mutex::default(),
            in_place_request: watch::Sender::new(false),
        })
    }

    /// The sized defaults, replaced by the group's settings where it has any.
    fn values(&self) -> Values {
        let mut values = self.defaults.clone();
        values.extend(self.stored.lock().values().clone());
        values
    }
}

impl Instance {
    /// Makes PostgreSQL use `desired`, which the registry sent at `read_revision`, and does the restart that it asks
    /// for. Safe to repeat.
    pub async fn apply_config(&self, desired: &Config, read_revision: Revision) -> Result<(), Error> {
        let _guard = self.inner.lifecycle_lock.lock().await;
        let tuning = &self.inner.tuning;
        let held = tuning.stored.lock().clone();
        // A node that is behind the others may send an older copy.
        if read_revision < held.read_revision || self.inner.stopping.load(Ordering::SeqCst) {
            return Ok(());
        }
        if desired.revision != held.desired.revision {
            self.accept(desired, read_revision).await?;
        }
        if tuning.is_reload_due.load(Ordering::SeqCst) {
            let _files = self.inner.hba_rules.update_lock.lock().await;
            self.write_conf()?;
            self.check_and_reload().await?;
            tuning.is_reload_due.store(false, Ordering::SeqCst);
            info!(
                revision = desired.revision.0,
                "PostgreSQL reloaded the group's settings"
            );
        }
        if desired.restart_revision > held.restart_done {
            self.restart_once(desired.restart_revision).await?;
        }
        Ok(())
    }

    /// Has PostgreSQL check each new value, and stores the result.
    async fn accept(&self, desired: &Config, read_revision: Revision) -> Result<(), Error> {
        let restart_only: Vec<String> = sqlx::query_scalar(RESTART_ONLY).fetch_all(self).await?;
        self.settle_start();
        let mut stored = self.inner.tuning.stored.lock().clone();
        stored.read_revision = read_revision;
        stored.restart_only = restart_only.into_iter().collect();
        for (name, value) in stored.desire(desired.clone()) {
            match self.objection(&name, &value).await? {
                Some(message) => stored.reject(name, message),
                None => drop(stored.accepted.insert(name, value)),
            }
        }
        // The isolation check must not compare the file with the settings in between.
        let _files = self.inner.hba_rules.update_lock.lock().await;
        if stored.accepted.contains_key("wal_level") {
            // A standby that joins later gets the group's settings only after its first start.
            self.keep_logical_wal(&self.inner.settings.data_dir)?;
        }
        self.store(stored)?;
        self.inner.tuning.is_reload_due.store(true, Ordering::SeqCst);
        self.write_conf()
    }

    /// Why a value cannot be used. `postgres -C` parses its options, prints one setting and exits, without a server.
    async fn objection(&self, name: &str, value: &str) -> Result<Option<String>, Error> {
        if let Err(refused) = check_setting(name, value) {
            return Ok(Some(refused.to_string()));
        }
        let mut command = self.command("postgres");
        // -C comes first, so that nothing after it can start a server.
        command
            .args(["-C", "port", "-D"])
            .arg(&self.inner.settings.data_dir);
        // The instance's own files may have errors that are not this value's.
        command.args(["-c", "config_file=/dev/null", "-c", &format!("{name}={value}")]);
        let output = command.output().await?;
        if output.status.success() {
            return self.objection_of_session(name, value).await;
        }
        match fallback::error_message(&String::from_utf8_lossy(&output.stderr)) {
            Some(message) => Ok(Some(message)),
            None => Err(io::Error::other(format!("`postgres -C` failed: {}", output.status)).into()),
        }
    }

    /// Only a session can check a value that names something in the catalog, such as a text search configuration.
    async fn objection_of_session(&self, name: &str, value: &str) -> Result<Option<String>, Error> {
        let Err(error) = sqlx::query(TRY_IN_SESSION)
            .bind(name)
            .bind(value)
            .execute(self)
            .await
        else {
            return Ok(None);
        };
        let message = error.as_database_error().map(|error| error.message().to_owned());
        match Error::from(error) {
            error if error.is_permanent() => Ok(message),
            error => Err(error),
        }
    }

    /// Replaces the postmaster that was running when this request was first seen, also by an earlier run of the agent.
    async fn restart_once(&self, request: Revision) -> Result<(), Error> {
        let running = self.postmaster_identity();
        let mut stored = self.inner.tuning.stored.lock().clone();
        if stored
            .restarting
            .as_ref()
            .is_none_or(|(begun, _)| *begun != request)
        {
            stored.restarting = Some((request, running.clone()));
            self.store(stored.clone())?;
        }
        if stored.restarting == Some((request, running)) {
            if self.mode() == Mode::Closed {
                return Err(Error::retry(
                    "BUSY",
                    "the restart waits until this member is a primary or a standby",
                ));
            }
            info!(request = request.0, "restarting PostgreSQL on request");
            self.end_postmaster_on_request().await?;
        }
        self.bring_up().await?;
        let mut stored = self.inner.tuning.stored.lock().clone();
        (stored.restart_done, stored.restarting) = (request, None);
        self.store(stored)
    }

    /// The process id and the start time, which are lines 1 and 3 of postmaster.pid.
    fn postmaster_identity(&self) -> Option<String> {
        let text = fs::read_to_string(self.inner.settings.data_dir.join("postmaster.pid")).ok()?;
        let mut lines = text.lines();
        Some(format!("{} {}", lines.next()?, lines.nth(1)?))
    }

    /// Call before each start of the postmaster. Records that it starts with values that are not proven yet.
    pub(crate) fn prepare_start(&self) {
        let tuning = &self.inner.tuning;
        let length = fs::metadata(self.startup_log()).map_or(0, |file| file.len());
        tuning.output_offset.store(length, Ordering::SeqCst);
        let mut stored = tuning.stored.lock().clone();
        if stored.attempt.is_none() && stored.accepted != stored.last_good {
            stored.attempt = Some(Attempt::first(&stored.accepted, &stored.last_good));
            self.store_or_warn(stored);
        }
    }

    /// Call when the postmaster has exited without ever answering. The next start is without the likeliest cause.
    pub(crate) async fn take_back_settings(&self) {
        let _files = self.inner.hba_rules.update_lock.lock().await;
        let tuning = &self.inner.tuning;
        let output = read_from(&self.startup_log(), tuning.output_offset.load(Ordering::SeqCst));
        let before = tuning.stored.lock().clone();
        let first = Attempt::first(&before.accepted, &before.last_good);
        let failed = before.attempt.clone().unwrap_or(first);
        let attempt = failed.next(&output.unwrap_or_default(), &before.restart_only);
        if attempt != before.attempt {
            self.store_or_warn(StoredSettings { attempt, ..before });
            if let Err(error) = self.write_conf() {
                warn!(%error, "postgresql.conf could not be written");
            }
        }
    }

    /// Call when PostgreSQL answers. The values that it started with become the last good ones.
    pub(crate) fn settle_start(&self) {
        let tuning = &self.inner.tuning;
        if tuning.stored.lock().attempt.is_none() {
            return;
        }
        let mut stored = tuning.stored.lock().clone();
        if let Some(attempt) = stored.attempt.take() {
            stored.accepted.clone_from(&attempt.values);
            stored.last_good = attempt.values;
            for (name, message) in attempt.blamed {
                stored.reject(name, format!("PostgreSQL did not start: {message}"));
            }
        }
        self.store_or_warn(stored);
    }

    fn store(&self, stored: StoredSettings) -> Result<(), Error> {
        stored.write(&self.inner.settings.state_dir)?;
        *self.inner.tuning.stored.lock() = stored;
        Ok(())
    }

    /// A full disk under the agent must not keep PostgreSQL from starting.
    fn store_or_warn(&self, stored: StoredSettings) {
        if let Err(error) = stored.write(&self.inner.settings.state_dir) {
            warn!(%error, "the state of the group's settings could not be saved");
        }
        *self.inner.tuning.stored.lock() = stored;
    }
}

fn read_from(path: &Path, offset: u64) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    // A shorter file was rotated in between.
    if offset <= file.metadata()?.len() {
        file.seek(SeekFrom::Start(offset))?;
    }
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
