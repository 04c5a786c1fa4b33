//! Applies the group's settings, restarts PostgreSQL on request, and reverts values that prevent a start.
//!
//! ```text
//! new value ─► Reeve allows it? ─► `postgres -C` accepts it? ─► accepted ─► postgresql.conf ─► reload
//! a start fails ─► revert some changes and retry ─ … ─► last good values; the reverted values are rejected
//! ```

mod restart;
pub mod status;
pub mod task;

use std::io;
use std::sync::atomic::Ordering;

use reeve_database::Error;
use reeve_domain::Revision;
use reeve_domain::group::config::Config;
use reeve_domain::group::config::protected::check_setting;
use tracing::info;

use self::restart::end_postmaster_on_request;
use crate::handle::Host;
use crate::mode::Mode;
use crate::tuning::fallback;

const RESTART_ONLY: &str = "SELECT lower(name) FROM pg_settings WHERE context = 'postmaster'";
/// Tries a value in a session. The value lasts only until the end of this statement.
const TRY_IN_SESSION: &str =
    "SELECT set_config(name, $2, true) FROM pg_settings WHERE lower(name) = $1 AND context = 'user'";

/// Makes PostgreSQL use `desired`, which the registry sent at `read_revision`. Also restarts PostgreSQL if `desired`
/// requests a restart. Safe to repeat.
pub async fn apply_config(host: &Host, desired: &Config, read_revision: Revision) -> Result<(), Error> {
    let _guard = host.supervisor().lifecycle_lock.lock().await;
    let tuning = host.tuning();
    let held = tuning.stored.lock().clone();
    // A registry node that lags behind the others may send an older version of the settings.
    if read_revision < held.read_revision || host.postmaster().stopping.load(Ordering::SeqCst) {
        return Ok(());
    }
    if desired.revision != held.desired.revision {
        accept(host, desired, read_revision).await?;
    }
    if tuning.is_reload_due.load(Ordering::SeqCst) {
        let _files = host.hba().update_lock.lock().await;
        host.config_files().write_conf()?;
        host.hba().check_and_reload().await?;
        tuning.is_reload_due.store(false, Ordering::SeqCst);
        info!(revision = desired.revision.0, "PostgreSQL reloaded the group's settings");
    }
    if desired.restart_revision > held.restart_done {
        restart_once(host, desired.restart_revision).await?;
    }
    Ok(())
}

/// Asks PostgreSQL to check each new value, and stores the result.
async fn accept(host: &Host, desired: &Config, read_revision: Revision) -> Result<(), Error> {
    let restart_only: Vec<String> = sqlx::query_scalar(RESTART_ONLY).fetch_all(host.server()).await?;
    host.tuning().settle_start();
    let mut stored = host.tuning().stored.lock().clone();
    stored.read_revision = read_revision;
    stored.restart_only = restart_only.into_iter().collect();
    for (name, value) in stored.desire(desired.clone()) {
        match objection(host, &name, &value).await? {
            Some(message) => stored.reject(name, message),
            None => drop(stored.accepted.insert(name, value)),
        }
    }
    // Hold the lock from storing the settings until the file is written. Otherwise the periodic isolation check could
    // find that the file differs from the stored settings.
    let _files = host.hba().update_lock.lock().await;
    if stored.accepted.contains_key("wal_level") {
        // A standby that joins later gets the group's settings only after its first start. So record the WAL level in
        // the data directory, which the standby clones.
        host.tuning().keep_logical_wal(&host.installation().settings.data_dir)?;
    }
    host.tuning().store(stored)?;
    host.tuning().is_reload_due.store(true, Ordering::SeqCst);
    host.config_files().write_conf()
}

/// Returns the reason why a value cannot be used, if any. The check runs `postgres -C`, which parses its options,
/// prints one setting and exits without starting a server.
async fn objection(host: &Host, name: &str, value: &str) -> Result<Option<String>, Error> {
    if let Err(refused) = check_setting(name, value) {
        return Ok(Some(refused.to_string()));
    }
    let mut command = host.installation().command("postgres");
    // -C comes first, so that nothing after it can start a server.
    command.args(["-C", "port", "-D"]).arg(&host.installation().settings.data_dir);
    // Ignore the instance's own files, which may have errors unrelated to this value.
    command.args(["-c", "config_file=/dev/null", "-c", &format!("{name}={value}")]);
    let output = command.output().await?;
    if output.status.success() {
        return objection_of_session(host, name, value).await;
    }
    match fallback::error_message(&String::from_utf8_lossy(&output.stderr)) {
        Some(message) => Ok(Some(message)),
        None => Err(io::Error::other(format!("`postgres -C` failed: {}", output.status)).into()),
    }
}

/// Tries the value in a session. Only a session can check a value that names a catalog object, such as a text search
/// configuration.
async fn objection_of_session(host: &Host, name: &str, value: &str) -> Result<Option<String>, Error> {
    let Err(error) = sqlx::query(TRY_IN_SESSION).bind(name).bind(value).execute(host.server()).await else {
        return Ok(None);
    };
    let message = error.as_database_error().map(|error| error.message().to_owned());
    match Error::from(error) {
        error if error.is_permanent() => Ok(message),
        error => Err(error),
    }
}

/// Restarts PostgreSQL once for this request, even if the agent itself restarts meanwhile.
async fn restart_once(host: &Host, request: Revision) -> Result<(), Error> {
    let running = host.postmaster().identity();
    let mut stored = host.tuning().stored.lock().clone();
    if stored.restarting.as_ref().is_none_or(|(begun, _)| *begun != request) {
        stored.restarting = Some((request, running.clone()));
        host.tuning().store(stored.clone())?;
    }
    if stored.restarting == Some((request, running)) {
        if host.mode() == Mode::Closed {
            return Err(Error::retry(
                "BUSY",
                "the restart waits until this member is a primary or a standby",
            ));
        }
        info!(request = request.0, "restarting PostgreSQL on request");
        end_postmaster_on_request(host).await?;
    }
    host.supervisor().bring_up().await?;
    let mut stored = host.tuning().stored.lock().clone();
    (stored.restart_done, stored.restarting) = (request, None);
    host.tuning().store(stored)
}
