//! Tests servers that lose WAL: a host that is reverted to a snapshot, and a former primary that cannot rewind.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::backups::fixture::{GROUP, Hospitals, moment, small_fleet, switch_wal};
use crate::backups::point_in_time::restore;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reverted_host_refuses_tenant_connections_until_an_operator_resumes_the_group() -> Result<()> {
    let fleet = small_fleet().start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.open_window("hue").await?;
    let (host, snapshot) = (fleet.agent(GROUP)?.dir(), app.file("snapshot"));
    let at_snapshot = app.digest("hue").await?;
    fleet.lose_host(GROUP)?;
    copy(host, Path::new(&snapshot))?;
    fleet.restore_host(GROUP)?;

    // The host has crashed but has not been reverted yet, so the server must still accept the tenant's connections.
    app.admit("hue", 1).await?;
    // PostgreSQL takes connections before the agent's first heartbeat.
    fleet.wait_all_ready().await?;
    app.onboard("vn", &["vinh"]).await?;
    app.expect("secret rotate hue --leaked", 0, &[])?;
    let (time, archived) = moment(&app).await?;
    app.wait_archived(&switch_wal(&app).await?).await?;
    let revert = async || {
        fleet.lose_host(GROUP)?;
        fs::remove_dir_all(host)?;
        copy(Path::new(&snapshot), host)?;
        fleet.restore_host(GROUP)?;
        app.eventually(&format!("group get {GROUP}"), |group| group["replication"]["reverted"] == true)
            .await?;
        let rules = fs::read_to_string(fleet.postgres(GROUP)?.data_dir().join("pg_hba.conf"))?;
        ensure!(!rules.contains(&app.database("hue")?), "the server admits a tenant:\n{rules}");
        anyhow::Ok(())
    };

    revert().await?;
    app.expect(&format!("group get {GROUP}"), 0, &["went back in time", "--replay or --from-here"])?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("ServerReverted")).await?;
    app.eventually(&format!("group get {GROUP}"), |group| group["members"][0]["state"] == "closed").await?;
    app.expect(&format!("group resume {GROUP} --replay --confirm {GROUP}"), 0, &[])?;
    app.expect_digest("hue", &archived).await?;
    app.admit("hue", 1).await?;
    app.admit("vinh", 1).await?;
    app.open_window("hue").await?;

    revert().await?;
    app.expect(&format!("group resume {GROUP} --from-here --confirm {GROUP}"), 0, &[])?;
    app.expect_digest("hue", &at_snapshot).await?;
    // The host's snapshot has the old password of `hue`, but `hue` must still be able to log in. The snapshot has no
    // database for `vinh`, which must raise an alert.
    app.admit("hue", 1).await?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("TenantsNotReady")).await?;
    app.open_window("hue").await?;
    app.expect(&restore("hue", &time), 0, &[])?;
    app.expect_digest("hue", &archived).await?;
    drop(app);
    fleet.shutdown().await
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    ensure!(Command::new("cp").arg("-a").args([from, to]).status()?.success());
    Ok(())
}
