//! Tests `reeve rollout exec` when the command is killed, when the primary is lost, and when a tenant is restored or
//! moved.

use anyhow::{Context, Result};
use reeve_local::Fleet;

use crate::migrations::exec::{FIRST, check, slow_change};
use crate::migrations::fixture::Channel;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_runner_pauses_the_rollout_and_restored_tenants_catch_up() -> Result<()> {
    let builder = Fleet::builder().nodes(1).regions(["vn", "eu"]);
    let fleet = builder.direct().start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Channel::unpushed(&fleet, "code").await?;
    app.exec_script("1.0", FIRST, 0, &[])?;
    app.onboard("vn", &["a-vn"]).await?;
    app.expect("tenant create b-vn --region vn --allow-region eu --schema code", 0, &[])?;
    app.expect("backup create b-vn", 0, &[])?;
    app.sql("a-vn", "INSERT INTO patient (name) VALUES ('slow')").await?;

    let (flags, script) = ("1.1 --canary 0 --jobs 1 --max-failures 5", slow_change("note"));
    app.expect("tenant pin b-vn", 0, &[])?;
    let mut running = app.exec_until_asleep(flags, &script, "a-vn").await?;
    app.expect("tenant unpin b-vn", 0, &[])?;
    running.kill()?;
    running.wait()?;
    app.wait_sleepers("a-vn", "0").await?;
    app.expect("rollout status code --wait", 9, &["`reeve rollout exec` is not running"])?;
    app.sql("a-vn", "DELETE FROM patient").await?;
    app.exec_script(flags, &script, 0, &["2 of 2 done"])?;

    let backups = app.admin.json("backup ls b-vn", 0)?;
    let oldest =
        backups["backups"].as_array().and_then(|all| all.iter().find(|one| one["schema_version"] == 1));
    let backup = oldest.and_then(|one| one["id"].as_str()).context(backups.to_string())?;
    let restore = format!("restore b-vn --backup {backup} --confirm b-vn");
    app.expect(&restore, 4, &["--keep-version", "reeve rollout exec code --name 1.1"])?;
    app.expect(&format!("{restore} --keep-version"), 0, &[])?;
    app.expect("tenant move b-vn --to eu-1 --accept-backup-loss", 0, &[])?;
    app.expect_versions("a-vn=2 b-vn=1")?;
    app.expect("schema drift code", 0, &[])?;
    app.exec_script("1.1", &script, 0, &["1 of 1 done"])?;
    app.expect_sql("b-vn", "SELECT count(note) FROM app.ward", "0").await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_failover_the_command_runs_on_the_new_primary() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).members(3).start().await?;
    let app = Channel::unpushed(&fleet, "code").await?;
    app.exec_script("1.0", FIRST, 0, &[])?;
    app.onboard("vn", &["a-vn"]).await?;
    app.sql("a-vn", "INSERT INTO patient (name) VALUES ('slow')").await?;
    let running = app.exec_until_asleep("1.1", &slow_change("note"), "a-vn").await?;
    app.sql("a-vn", "DELETE FROM patient").await?;
    let primary = fleet.wait_replicated("vn-1").await?;
    fleet.lose_host(primary.name())?;
    check(running.wait_with_output()?, 0, &["1 of 1 done"])?;
    app.expect_sql("a-vn", "SELECT count(note) FROM app.ward", "0").await?;
    app.onboard("vn", &["b-vn"]).await?;
    app.expect_versions("a-vn=2 b-vn=2")?;
    drop(app);
    fleet.shutdown().await
}
