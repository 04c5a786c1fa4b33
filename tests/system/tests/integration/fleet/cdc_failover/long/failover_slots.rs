//! On PostgreSQL 18, standbys keep a copy of a change stream's replication slot. Only a forced failover causes a gap
//! in the stream.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use reeve_local::consumer::Behaviour;
use reeve_local::{Builder, Fleet, until};

use crate::backups::fixture::GROUP;
use crate::fleet::cdc_failover::{SLOTS, Streamed};
use crate::migrations::fixture::TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loss_of_the_primary_under_load_causes_no_gap() -> Result<()> {
    let Some(builder) = on_postgres_18()? else {
        return Ok(());
    };
    let fleet = builder.members(3).start().await?;
    let it = Streamed::new(&fleet, &["vn"]).await?;
    it.converge().await?;

    // The sink refuses events until the failover is over, so the new primary must send rows that the old primary
    // could not deliver.
    let old = it.wait_until_standbys_are_ready().await?;
    let lose = async {
        it.consumer.set(Behaviour::Refuse);
        it.app.sql("hue", "INSERT INTO visit (note) VALUES ('unsent')").await?;
        fleet.lose_host(old.name())?;
        wait_for_successor(&fleet, old.name()).await?;
        it.consumer.set(Behaviour::Store);
        Ok(())
    };
    ensure!(it.under_load(lose).await? == 0, "a lost host caused a gap");
    it.wait_for_detail(&format!("a failover to {} would cause a gap", old.name())).await?;
    fleet.restore_host(old.name())?;

    // Fail over a second time, by freezing the new primary's host. This covers two more cases: the primary's slot is
    // itself a synced copy, and the standbys' slot sync workers hang on the frozen host.
    let old = it.wait_until_standbys_are_ready().await?;
    let freeze = async {
        fleet.freeze_host(old.name())?;
        wait_for_successor(&fleet, old.name()).await?;
        fleet.restore_host(old.name())
    };
    ensure!(it.under_load(freeze).await? == 0, "a frozen host caused a gap");

    it.wait_until_standbys_are_ready().await?;
    let switchover = async { it.app.expect("group switchover vn-1", 0, &[]).map(drop) };
    ensure!(it.under_load(switchover).await? == 0, "a switchover caused a gap");
    ensure!(it.consumer.replica(&it.tenant).announced("snapshot_begin").len() == 1);
    it.wait_until_standbys_are_ready().await?;
    it.app.expect("isolation scan hue", 0, &[])?;

    it.app.expect("cdc rm hue", 0, &[])?;
    let is_idle = format!(
        "SELECT ({SLOTS}) = 0 AND NOT current_setting('sync_replication_slots')::bool \
         AND NOT current_setting('hot_standby_feedback')::bool"
    );
    for member in fleet.members(GROUP) {
        until("slot synchronization to stop", TIMEOUT, async || {
            Ok((member.postgres().ask("postgres", &is_idle).await? == "t").then_some(()))
        })
        .await?;
    }
    drop(it);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_failover_discards_the_synced_slots_and_causes_a_gap() -> Result<()> {
    let Some(builder) = on_postgres_18()? else {
        return Ok(());
    };
    let fleet = builder.members(3).start().await?;
    let it = Streamed::new(&fleet, &["vn"]).await?;
    it.app.expect("group config set vn-1 hot_standby_feedback=off", 0, &[])?;
    it.converge().await?;
    it.app.expect("cdc resnapshot hue", 0, &[])?;
    it.wait_for_detail("while hot_standby_feedback is off").await?;
    it.app.expect("group config unset vn-1 hot_standby_feedback", 0, &[])?;
    it.wait_until_standbys_are_ready().await?;

    let forced = "group failover vn-1 --accept-data-loss --confirm vn-1";
    let gaps = it.under_load(async { it.app.expect(forced, 0, &[]).map(drop) });
    ensure!(gaps.await? == 1, "{:?}", it.gaps());
    let primary = it.wait_until_standbys_are_ready().await?;
    for member in fleet.members(GROUP) {
        ensure!(member.postgres().ask("postgres", SLOTS).await? == "1");
    }

    // Deleting the tenant must not crash a standby. PostgreSQL exits if it replays DROP DATABASE while it still has
    // a temporary synced slot in that database.
    it.app.expect("cdc resnapshot hue", 0, &[])?;
    let mut standbys = fleet.members(GROUP);
    standbys.retain(|member| member.name() != primary.name());
    let pids = || Vec::from_iter(standbys.iter().map(|member| member.postgres().pid()));
    let before = pids();
    until("a temporary synced slot", TIMEOUT, async || {
        let temporary = format!("{SLOTS} AND temporary");
        Ok((standbys[0].postgres().ask("postgres", &temporary).await? == "1").then_some(()))
    })
    .await?;
    it.app.expect("tenant delete hue --confirm hue --no-backup --accept-data-loss", 0, &[])?;
    let left = format!("SELECT count(*) FROM pg_database WHERE datname = '{}'", it.tenant);
    for standby in &standbys {
        until("the drop to be replayed", TIMEOUT, async || {
            Ok((standby.postgres().ask("postgres", &left).await? == "0").then_some(()))
        })
        .await?;
    }
    ensure!(pids() == before, "a standby exited");
    drop(it);
    fleet.shutdown().await
}

/// Returns `None`, and reports the test as skipped, if PostgreSQL 18 is not available.
fn on_postgres_18() -> Result<Option<Builder>> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/postgres.sh");
    let found = Command::new(script).output()?;
    if found.status.code() == Some(3) {
        reeve_support::skip("install postgresql-18 or micromamba")?;
        return Ok(None);
    }
    ensure!(found.status.success(), "{found:?}");
    let programs = String::from_utf8(found.stdout)?;
    let builder = Fleet::builder().nodes(1).regions(["vn"]);
    Ok(Some(builder.agent_env("REEVE_AGENT_POSTGRES__BIN_DIR", programs.trim())))
}

async fn wait_for_successor(fleet: &Fleet, old: &str) -> Result<()> {
    until("a new primary", TIMEOUT, async || Ok((fleet.primary(GROUP).await?.name() != old).then_some(())))
        .await
}
