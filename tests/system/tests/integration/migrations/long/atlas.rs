//! Tests pushing migration folders in Atlas's layout. The real `atlas` program hashes the folders, and checks the
//! migration history in the tenants' databases.

use std::process::Command;

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use crate::migrations::fixture::{Channel, conda};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn atlas_finds_nothing_pending_with_or_without_a_checkpoint() -> Result<()> {
    let Some(bin) = conda(&["atlas", "atlasgo"])? else {
        return Ok(reeve_support::skip("install micromamba")?);
    };
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    let app = Channel::unpushed(&fleet, "atlas").await?;
    let atlas = |args: &[&str]| {
        let mut command = Command::new(format!("{bin}/atlas"));
        command.envs([("ATLAS_NO_UPDATE_NOTIFIER", "1"), ("ATLAS_NO_ANON_TELEMETRY", "true")]);
        let output =
            command.arg("migrate").args(args).arg(format!("--dir=file://{}", app.folder())).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    app.write(&[
        ("20260101000000_a.sql", "CREATE TABLE t (a int);\n"),
        ("20260102000000.sql", "ALTER TABLE t ADD b int;\n"),
    ])?;
    atlas(&["hash"])?;
    app.push_with(&[], "", 0, &["layout atlas"])?;
    app.onboard("vn", &["early"]).await?;
    let before_checkpoint = app.export("early")?;

    let later = [
        ("20260103000000_checkpoint.sql", "-- atlas:checkpoint\n\nCREATE TABLE t (a int, b int);\n"),
        ("20260104000000_c.sql", "-- atlas:txmode none\n\nCREATE INDEX CONCURRENTLY ON t (b);\n"),
    ];
    app.push_with(&later, "", 2, &["atlas.sum does not list"])?;
    atlas(&["hash"])?;
    app.push_with(&[], "--new-tenants at-once", 0, &["baseline 20260103000000_checkpoint"])?;
    app.onboard("vn", &["late"]).await?;
    app.expect(&format!("tenant import early-copy {before_checkpoint}"), 0, &[])?;
    app.expect(&format!("tenant import late-copy {}", app.export("late")?), 0, &[])?;
    app.expect("rollout start atlas --wait", 0, &[])?;
    app.expect("schema drift atlas", 0, &[])?;
    for slug in ["early-copy", "late-copy"] {
        let url = app.admin.run(&format!("url {slug} --read-write --reason test"))?;
        let status = atlas(&["status", "--url", String::from_utf8(url.stdout)?.trim()])?;
        ensure!(status.contains("Migration Status: OK"), "{status}");
    }
    fleet.shutdown().await
}
