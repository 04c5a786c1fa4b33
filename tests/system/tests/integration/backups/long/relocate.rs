//! Kills processes during an offline move.

use anyhow::{Result, ensure};
use reeve_local::until;

use crate::backups::fixture::{Failpoints, GROUP, Hospitals, TIMEOUT, small_fleet};
use crate::backups::point_in_time::restore;
use crate::backups::relocate::{TARGET, start_move, under_load};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_survives_kills_and_leaves_earlier_times_restorable() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let audit = toml::toml! {
        [isolation]
        every_s = 1
    };
    let builder = small_fleet().regions(["vn", "eu"]).agent_settings(audit);
    let fleet = failpoints.enable(builder).start().await?;
    let app = Hospitals::new(&fleet, &[]).await?;
    fleet.add_backup_stores(7).await?;
    app.onboard_movable("hue").await?;
    app.open_window("hue").await?;
    let (time, digest) = (app.now().await?, app.digest("hue").await?);

    // After the move is cancelled, writes resume even while the target is down.
    failpoints.set("load_database forward midway")?;
    let operation = start_move(&app, "hue", TARGET).await?;
    failpoints.reached().await?;
    fleet.lose_host(TARGET)?;
    failpoints.release()?;
    app.expect(&format!("op cancel {} --no-wait", operation.id), 0, &[])?;
    app.admit("hue", 1).await?;
    fleet.restore_host(TARGET)?;
    app.undone(operation, "CANCELLED", "").await?;

    let moments = [
        ("freeze_writes forward after", GROUP),
        ("take_backup forward midway", GROUP),
        ("swap_database forward after", TARGET),
        ("retire_database forward after", GROUP),
    ];
    let with_kills = async || {
        failpoints.set(moments[0].0)?;
        let operation = until("the target to accept the move", TIMEOUT, async || {
            start_move(&app, "hue", TARGET).await.map(Some)
        })
        .await?;
        for (index, (_, member)) in moments.into_iter().enumerate() {
            failpoints.reached().await?;
            fleet.lose_host(member)?;
            failpoints.release()?;
            failpoints.set(moments.get(index + 1).map_or("nowhere", |(moment, _)| moment))?;
            fleet.restore_host(member)?;
        }
        app.done(operation).await.map(drop)
    };
    under_load(&app, with_kills).await?;

    app.expect(&restore("hue", &time), 0, &[])?;
    app.expect_digest("hue", &digest).await?;
    let findings = app.admin.json("isolation report --closed", 0)?;
    ensure!(findings["findings"] == serde_json::json!([]), "{findings}");
    drop(app);
    fleet.shutdown().await
}
