//! Checks that a host writes nothing to the empty mount point when a backup store's file system is not mounted.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use crate::backups::fixture::{Hospitals, small_fleet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_written_to_the_mount_point_of_an_unmounted_store() -> Result<()> {
    let fleet = small_fleet().start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let add = |name: &str| {
        let folder = fleet.backup_dir(name);
        format!("backup store add file://{} --name {name} --region vn --pitr-days 7", folder.display())
    };
    let shows = async |command: &str, text: &str| {
        app.eventually(command, |shown| shown.to_string().contains(text)).await
    };

    app.back_up("hue").await?;
    let store = Unmounted::begin(&fleet, "vn")?;
    app.expect(&format!("{} --no-check", add("vn")), 0, &[])?;
    shows("alert ls", "none of its backups").await?;
    store.end()?;
    app.open_window("hue").await?;

    // Repeat the check with a second store, which contains WAL but no tenant backup yet.
    let second = fleet.backup_dir("second");
    fs::create_dir(&second)?;
    app.expect(&add("second"), 0, &[])?;
    app.open_window("hue").await?;
    let store = Unmounted::begin(&fleet, "second")?;
    let backup = app.start_backup("hue").await?;
    app.undone(backup, "BACKUP_STORE", "none of its WAL archives").await?;
    app.expect("key rotate --wal --no-wait --allow-no-pitr", 0, &[])?;
    shows("key ls", "none of its WAL archives").await?;
    store.end()?;
    app.back_up("hue").await?;
    drop(app);
    fleet.shutdown().await
}

/// Simulates a lazy unmount by replacing a store with an empty directory. Files and directories that are already open
/// keep working.
pub struct Unmounted {
    mount_point: PathBuf,
    contents: PathBuf,
}

impl Unmounted {
    pub fn begin(fleet: &Fleet, store: &str) -> Result<Unmounted> {
        let (mount_point, contents) = (fleet.backup_dir(store), fleet.dir().join("unmounted"));
        fs::rename(&mount_point, &contents)?;
        fs::create_dir(&mount_point)?;
        Ok(Unmounted { mount_point, contents })
    }

    /// Puts the store back. Fails if anything was written to the mount point in the meantime.
    pub fn end(self) -> Result<()> {
        let written: Vec<_> = fs::read_dir(&self.mount_point)?.collect();
        ensure!(written.is_empty(), "the mount point has {written:?}");
        Ok(fs::rename(&self.contents, &self.mount_point)?)
    }
}
