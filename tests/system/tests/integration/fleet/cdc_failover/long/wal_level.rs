//! Tests change streams when `wal_level` is below `logical`. That happens in a group that release 0.2 created, and on
//! a standby that overrides the setting.

use anyhow::{Result, ensure};
use reeve_local::until;

use crate::backups::fixture::{GROUP, small_fleet};
use crate::fleet::cdc_failover::Streamed;
use crate::migrations::fixture::TIMEOUT;

const PENDING: &str = "SELECT count(*) FROM pg_settings WHERE pending_restart";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_stream_or_an_operator_raises_wal_level_in_a_group_from_release_0_2() -> Result<()> {
    let mut fleet = small_fleet().regions(["vn"]).members(2).start().await?;
    let it = Streamed::without_stream(&fleet, &["vn"]).await?;
    fleet.wait_replicated(GROUP).await?;
    // Imitate a group that release 0.2 created, by deleting the file `reeve_logical_wal` on each member. Without that
    // file, the agent uses wal_level = replica. Then change an unrelated setting, so that the agent rewrites
    // postgresql.conf.
    for member in fleet.members(GROUP) {
        std::fs::remove_file(member.postgres().data_dir().join("reeve_logical_wal"))?;
    }
    it.app.expect("group config set vn-1 work_mem=5MB", 0, &[])?;
    wait_until_lowered(&it).await?;
    it.restart("replica").await?;

    let create = format!("cdc create hue --region vn --to {}", it.consumer.url());
    it.app.expect(&format!("{create} --tables nothing"), 4, &[])?;
    let postgres = fleet.primary(GROUP).await?.postgres();
    ensure!(postgres.ask("postgres", PENDING).await? == "0", "a refused stream left a restart pending");
    it.app.expect(&create, 0, &["reeve group restart vn-1"])?;
    let waits = |found: &serde_json::Value| found["state"] == "awaiting_restart";
    it.app.eventually("cdc status hue", waits).await?;
    it.app.expect("group maintenance vn-1 --window 00:00-24:00", 0, &[])?;
    it.converge().await?;

    // While this slot exists, the agent must not lower wal_level, because PostgreSQL would refuse to start.
    let by_hand = "SELECT pg_create_logical_replication_slot('by_hand', 'pgoutput')";
    postgres.ask("postgres", by_hand).await?;
    it.app.expect("cdc rm hue", 0, &[])?;
    wait_until_lowered(&it).await?;
    it.app.expect("group restart vn-1", 0, &[])?;
    ensure!(postgres.ask("postgres", "SHOW wal_level").await? == "logical");
    let drop_slot = "SELECT pg_drop_replication_slot('by_hand')";
    postgres.ask("postgres", drop_slot).await?;
    it.restart("replica").await?;

    it.app.expect("group maintenance vn-1 --automatic-restarts off", 0, &[])?;
    it.app.expect("group config set vn-1 wal_level=minimal", 2, &[])?;
    let raise = "group config set vn-1 wal_level=logical";
    it.app.expect(raise, 0, &["pending restart"])?;
    it.restart("logical").await?;
    drop(it);
    let later = fleet.add_member(GROUP, "vn").await?;
    // Check the wal_level that the new standby first starts with. Read it as soon as the standby accepts connections,
    // because the earlier `group restart` also applies to a new member. That restart would hide a wrong initial
    // value.
    let first = until("the new standby to answer", TIMEOUT, async || {
        later.postgres().ask("postgres", "SHOW wal_level").await.map(Some)
    });
    ensure!(first.await? == "logical");
    fleet.wait_replicated(GROUP).await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_with_a_low_wal_level_is_reported_and_refused_as_a_switchover_target() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).members(2).start().await?;
    let it = Streamed::new(&fleet, &["vn"]).await?;
    it.converge().await?;
    fleet.wait_replicated(GROUP).await?;
    let standby = fleet.agent("vn-2")?;
    let lower = "ALTER SYSTEM SET wal_level = replica";
    standby.postgres().ask("postgres", lower).await?;
    standby.stop().await?;
    fleet.restore_host("vn-2")?;
    fleet.wait_replicated(GROUP).await?;

    let why = "it runs with wal_level = replica; ALTER SYSTEM sets it";
    it.wait_for_detail(&format!("standby vn-2 could not continue it: {why}")).await?;
    for command in ["group switchover vn-1 --dry-run", "group switchover vn-1"] {
        it.app.expect(command, 2, &["vn-2", why, "reeve group restart vn-1"])?;
    }
    let reset = "ALTER SYSTEM RESET wal_level";
    standby.postgres().ask("postgres", reset).await?;
    ensure!(it.under_load(it.restart("logical")).await? == 0);
    it.wait_until_standbys_are_ready().await?;
    drop(it);
    fleet.shutdown().await
}

/// Waits until every member of the group is configured to lower `wal_level` at its next restart.
async fn wait_until_lowered(it: &Streamed<'_>) -> Result<()> {
    let count = it.app.fleet.members(GROUP).len();
    until("a pending wal_level", TIMEOUT, async || {
        let (_, shown) = it.app.admin.code_and_output("group config get vn-1 -o json")?;
        ensure!(shown.matches("\"wal_level\"").count() == count, "{shown}");
        let file = "SELECT count(*) FROM pg_file_settings WHERE name = 'wal_level' AND setting = 'logical'";
        for member in it.app.fleet.members(GROUP) {
            ensure!(member.postgres().ask("postgres", file).await? == "0");
        }
        Ok(Some(()))
    })
    .await
}
