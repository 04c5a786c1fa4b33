//! Replaces the data directory of a group's only member with a restored one.

use std::path::Path;
use std::{fs, io};

use reeve_database::Error;
use reeve_storage::files::rename;
use tracing::{info, warn};

use crate::disk::read_if_there;
use crate::handle::Host;
use crate::installation::auto_conf::AUTO_CONF;
use crate::installation::logs::is_log_name;

/// Stops PostgreSQL, moves its data directory to the work folder, and moves `restored` into its place. The former data
/// directory is kept because it may hold roles or settings that an operator created.
///
/// If the agent dies between the two moves, it creates an empty data directory when it restarts. The retried step then
/// replaces that directory.
pub(super) async fn replace_data_dir(host: &Host, restored: &Path) -> Result<(), Error> {
    let _lifecycle = host.supervisor().lifecycle_lock.lock().await;
    host.postmaster().shut_down().await?;
    // `shut_down` returns when the pid file is gone, but the postmaster may run a moment longer. Make sure that no
    // process is left.
    host.postmaster().kill().await?;
    let _files = host.config_files().lock().await;
    let data_dir = host.installation().real_data_dir();
    // The backup may come from a server that an earlier release created. Such servers ran with `wal_level = logical`,
    // so keep that level.
    host.tuning().keep_logical_wal(restored)?;
    if host.installation().has_data() {
        let own_settings = read_if_there(&data_dir.join(AUTO_CONF))?.unwrap_or_default();
        host.installation().write_owned(&restored.join(AUTO_CONF), &own_settings)?;
        if let Err(error) = link_logs(host, &data_dir.join("log"), &restored.join("log")) {
            warn!(%error, "PostgreSQL's log stays in the former data directory, and the audit log may have a gap");
        }
        let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        let kept = host.installation().work_folder().join(format!("before-recovery-{now}"));
        rename(&data_dir, &kept).map_err(|error| {
            let why = format!("{} cannot be renamed", data_dir.display());
            Error::from(error).of(why + " (on a mount point, use a subdirectory)")
        })?;
        info!(folder = %kept.display(), "the former data directory is kept");
    }
    rename(restored, &data_dir)?;
    host.forget_identity();
    host.server().close_idle_sessions();
    host.postmaster().forget_start_failures();
    host.config_files().configure()
}

/// Links PostgreSQL's log files into the new data directory. The agent collects audit records from these files, and
/// may not have finished reading them.
fn link_logs(host: &Host, from: &Path, to: &Path) -> io::Result<()> {
    host.installation().make_owned_folder(to, 0o700)?;
    for file in fs::read_dir(from)? {
        let name = file?.file_name();
        if name.to_str().is_some_and(is_log_name) && !to.join(&name).exists() {
            fs::hard_link(from.join(&name), to.join(&name))?;
        }
    }
    Ok(())
}

/// Starts PostgreSQL on a data directory that belonged to another agent. Safe to repeat.
pub(super) async fn start_replaced(host: &Host) -> Result<(), Error> {
    {
        let _files = host.config_files().lock().await;
        host.config_files().configure()?;
    }
    host.supervisor().ensure_running().await?;
    host.make_control_roles().await
}
