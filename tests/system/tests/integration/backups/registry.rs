//! Checks that the registry backs itself up into a backup store by default.

use std::fs;

use anyhow::{Result, ensure};
use reeve_local::until;
use serde_json::Value;

use crate::backups::fixture::{Hospitals, TIMEOUT, small_fleet};
use crate::backups::mounts::Unmounted;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_registry_backs_itself_up_into_the_first_store_and_its_copy() -> Result<()> {
    let fleet = small_fleet().registry_backups().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let add = |name: &str, flags: &str| {
        let folder = fleet.backup_dir(name);
        fs::create_dir_all(&folder)?;
        app.expect(
            &format!("backup store add {} --region vn --name {name} {flags}", folder.display()),
            0,
            &[],
        )
    };
    let has_backup_with = async |store: &str, tenants: u64| {
        let (folder, key) = (fleet.backup_dir(store), fleet.dir().join("root.key"));
        let verify = format!(
            "cluster snapshot verify file://{}/registry --root-key {}",
            folder.display(),
            key.display()
        );
        until(&format!("a backup with {tenants} tenants in {store}"), TIMEOUT, async || {
            let report: Value = serde_json::from_slice(&app.admin.run(&format!("{verify} -o json"))?.stdout)?;
            ensure!(report["inside"]["tenants"] == tenants, "{report}");
            Ok(Some(()))
        })
        .await
    };

    add("vn", "--pitr-days 0 --no-registry-backups")?;
    app.eventually("status", |status| status.to_string().contains("no backup store is allowed")).await?;
    ensure!(!fleet.backup_dir("vn").join("registry").exists());
    add("vn", "--registry-backups")?;
    add("far", "--copy-of vn")?;
    has_backup_with("vn", 1).await?;
    app.back_up("hue").await?;
    app.onboard("vn", &["vinh"]).await?;
    has_backup_with("vn", 2).await?;
    has_backup_with("far", 2).await?;
    app.expect("backup store ls", 0, &["vn gets the registry's backups; the newest is"])?;
    app.expect("backup store rm far", 4, &["holds: the registry's backups", "--force"])?;

    // While the store `vn` is not mounted, `status` reports that backups to it fail. Its copy, the store `far`, still
    // receives the registry's backups.
    let store = Unmounted::begin(&fleet, "vn")?;
    app.onboard("vn", &["hanoi"]).await?;
    app.eventually("status", |status| status.to_string().contains("cannot store backups (folder)")).await?;
    has_backup_with("far", 3).await?;
    store.end()?;
    has_backup_with("vn", 3).await?;
    drop(app);
    fleet.shutdown().await
}
