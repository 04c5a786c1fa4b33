//! If the backup store or the database's disk is full, the operation fails and reports that cause. No data is lost.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::backups::fixture::{GROUP, Hospitals, small_fleet};

/// A file system in memory. Mounting it needs root.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    pub fn mount(dir: PathBuf, megabytes: u32) -> Result<SmallDisk> {
        fs::create_dir_all(&dir)?;
        let options = format!("size={megabytes}m,mode=0755");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&dir).status()?;
        ensure!(mount.success(), "mounting needs root");
        Ok(SmallDisk(dir))
    }

    /// Fills the file system until only `megabytes` are free.
    pub fn fill(&self, megabytes: u64) -> Result<()> {
        let mut file = File::create(self.0.join("filler"))?;
        while rustix::fs::statvfs(&self.0).map(|disk| disk.f_bavail * disk.f_frsize)? > megabytes << 20 {
            file.write_all(&[7; 64 << 10])?;
        }
        Ok(())
    }

    pub fn clear(&self) -> Result<()> {
        Ok(fs::remove_file(self.0.join("filler"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_fails_a_backup_or_a_restore_and_loses_nothing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    let host = SmallDisk::mount(dir.path().join(GROUP), 1_000)?;
    let fleet = small_fleet().dir(dir.path()).start().await?;
    let store = SmallDisk::mount(fleet.backup_dir("vn"), 64)?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue", "vinh"]).await?;
    app.add_scans("hue", 12).await?;
    let (before, backup) = (app.digest("hue").await?, app.back_up("hue").await?);
    app.admit("hue", 1).await?;
    let live = app.digest("hue").await?;

    store.fill(6)?;
    app.undone(app.start_backup("hue").await?, "BACKUP_STORE", "No space left").await?;
    ensure!(app.list("hue").await?.backups == [backup]);
    // The smaller backup of `vinh` fits, because the failed backup has deleted its partial files.
    app.back_up("vinh").await?;

    // A restore stops loading when less than 50 MB are free.
    host.fill(48)?;
    app.undone(app.start_restore("hue", "latest").await?, "NO_SPACE", "MiB free").await?;
    app.expect_digest("hue", &live).await?;
    app.expect_side_databases(0, 0).await?;
    app.admit("vinh", 1).await?;

    host.clear()?;
    app.done(app.start_restore("hue", "latest").await?).await?;
    app.expect_digest("hue", &before).await?;
    drop(app);
    fleet.shutdown().await
}
