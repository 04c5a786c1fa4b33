//! Restores the registry from an outdated backup. After that backup was taken, one tenant was created and others were
//! deleted. `tenant reclaim` must register the new tenant again, and the deleted tenants must stay deleted.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use crate::backups::fixture::{GROUP, Hospitals, small_fleet};
use crate::backups::whole_server::PATIENTS;
use crate::fixtures::recovery::{RecoveryFixture, RestoredNode, reeve};

const TARGET: &str = "eu-1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_server_keeps_a_newer_tenant_and_deleted_tenants_stay_deleted() -> Result<()> {
    recovers("", TARGET).await
}

pub(super) async fn recovers(flags: &str, kept_in: &str) -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    let (app, recovery) = (Hospitals::new(&fleet, &[]).await?, RecoveryFixture::of(&fleet)?);
    fleet.add_backup_stores(7).await?;
    for slug in ["deleted", "erased", "hue"] {
        app.onboard_movable(slug).await?;
        app.back_up(slug).await?;
    }
    app.open_window("hue").await?;
    let (deleted, snapshot) = (app.database("deleted")?, save(&recovery)?);
    app.onboard_movable("late").await?;
    let late = app.database("late")?;
    app.expect("tenant delete deleted --confirm deleted --no-drill", 0, &[])?;
    app.expect("tenant delete erased --confirm erased --no-drill", 0, &[])?;
    app.expect("tenant erase erased --confirm erased", 0, &[])?;
    let segment = app.as_superuser("postgres", "SELECT pg_walfile_name(pg_switch_wal() - 1)").await?;
    app.wait_archived(&segment).await?;
    fleet.lose_host(GROUP)?;
    let _node = restore(&app, &fleet, &recovery, snapshot).await?;
    app.expect(&format!("group fence {GROUP} --confirm {GROUP}"), 0, &[])?;

    let recover = format!("group recover {GROUP} --to {TARGET} --confirm {GROUP}{flags}");
    let named = format!("{late} {kept_in} was late");
    app.expect(&recover, 0, &["hue yes", "deleted no", "erased no", &named])?;
    app.expect("tenant get deleted", 3, &[])?;
    app.expect("tenant get erased", 3, &[])?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("UnknownDatabase")).await?;

    let reclaim = format!("tenant reclaim {late} late --channel app --domain late.example");
    app.expect(&reclaim, 2, &["--allow-region eu"])?;
    app.expect(&format!("{reclaim} --allow-region eu"), 0, &[])?;
    ensure!(app.database("late")? == late);
    ensure!(fleet.postgres(TARGET)?.ask(&late, PATIENTS).await? == "100");
    app.admit("late", 1).await?;
    app.expect(&format!("tenant reclaim {deleted} deleted --channel app"), 4, &["tenant undelete"])?;
    drop(app);
    fleet.shutdown().await
}

pub(super) fn save(recovery: &RecoveryFixture) -> Result<PathBuf> {
    let file = recovery.dir().join("old.snapshot");
    reeve(recovery, "cluster snapshot save", &[&file])?;
    Ok(file)
}

/// Replaces the fleet's registry with one that is restored from `snapshot`.
pub(super) async fn restore(
    app: &Hospitals<'_>,
    fleet: &Fleet,
    recovery: &RecoveryFixture,
    snapshot: PathBuf,
) -> Result<RestoredNode> {
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    let arguments = [vec![snapshot], recovery.target(fleet, "new").owned()].concat();
    let node = recovery.start_restored(&reeve(recovery, "cluster snapshot restore", &arguments)?)?;
    app.eventually("group ls", |_| true).await?;
    Ok(node)
}
