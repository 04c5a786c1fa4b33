//! Puts a restored data directory in place of that of a group's only member.

use std::path::Path;

use reeve_storage::files::rename;
use tracing::info;

use super::auto_conf::AUTO_CONF;
use crate::disk::read_if_there;
use crate::postgres::{Error, Instance};

impl Instance {
    /// Stops PostgreSQL and swaps the directories. The former one is kept in the work folder, since an operator may have
    /// made roles or settings there.
    ///
    /// An agent that dies between the two renames creates an empty instance at its next start, and the step replaces that.
    pub(crate) async fn replace_data_dir(&self, restored: &Path) -> Result<(), Error> {
        let _lifecycle = self.inner.lifecycle_lock.lock().await;
        self.shut_down().await?;
        // A postmaster removes its pid file a moment before it exits.
        self.kill().await?;
        let _files = self.lock_files().await;
        let data_dir = self.real_data_dir();
        // The backup may be of a server that an earlier release created.
        self.keep_logical_wal(restored)?;
        if self.has_data() {
            let own_settings = read_if_there(&data_dir.join(AUTO_CONF))?.unwrap_or_default();
            self.write_owned(&restored.join(AUTO_CONF), &own_settings)?;
            let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
            let kept = self.work_folder().join(format!("before-recovery-{now}"));
            rename(&data_dir, &kept).map_err(|error| {
                let why = format!("{} cannot be renamed", data_dir.display());
                Error::from(error).of(why + " (on a mount point, use a subdirectory)")
            })?;
            info!(folder = %kept.display(), "the former data directory is kept");
        }
        rename(restored, &data_dir)?;
        *self.inner.facts.lock() = None;
        self.inner.admin_pool.close_all();
        self.forget_start_failures();
        self.configure()
    }

    /// Starts a data directory that another agent ran before. Safe to repeat.
    pub(crate) async fn start_replaced(&self) -> Result<(), Error> {
        {
            let _files = self.lock_files().await;
            self.configure()?;
        }
        self.ensure_running().await?;
        self.make_control_roles().await
    }
}
