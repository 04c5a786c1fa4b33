//! Tests change streams when the sink, the agent or the primary is killed, and when a stream loses its replication
//! slot for another reason.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::v1::ListBackupsRequest;
use reeve_local::consumer::Behaviour;
use reeve_local::{Fleet, ProxyMode, until};

use crate::backups::fixture::{GROUP, small_fleet};
use crate::fleet::cdc_failover::{OWN_SLOTS, SLOTS, Streamed};
use crate::migrations::fixture::TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consumer_catches_up_after_the_sink_the_agent_or_the_primary_is_killed() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).members(3).start().await?;
    let it = Streamed::new(&fleet, &["vn"]).await?;
    it.converge().await?;

    kill_sink(&it).await?;
    nothing_is_sent_before_a_standby_has_it(&it).await?;
    hand_over(&it).await?;
    kill_agent_and_primary(&it).await?;
    drop(it);
    fleet.shutdown().await
}

async fn kill_sink(it: &Streamed<'_>) -> Result<()> {
    let crash = async {
        it.consumer.set(Behaviour::StoreAndCrash);
        until("a repeated request", TIMEOUT, async || {
            Ok((it.consumer.replica(&it.tenant).duplicates > 0).then_some(()))
        })
        .await?;
        it.consumer.set(Behaviour::Store);
        Ok(())
    };
    ensure!(it.under_load(crash).await? == 0, "a crash of the sink caused a gap");
    Ok(())
}

async fn nothing_is_sent_before_a_standby_has_it(it: &Streamed<'_>) -> Result<()> {
    let fleet = it.app.fleet;
    fleet.set_replication_links(ProxyMode::Freeze);
    let insert = "SET synchronous_commit = local; INSERT INTO visit (note) VALUES ('unreplicated')";
    it.app.sql("hue", insert).await?;
    let lsn = it.app.sql("hue", "SELECT pg_current_wal_flush_lsn()").await?;
    let decoded = format!(
        "SELECT sent_lsn >= '{lsn}' FROM pg_stat_replication WHERE application_name LIKE 'reeve-cdc %'"
    );
    until("the agent to receive the row", TIMEOUT, async || {
        it.app.expect_sql("hue", &decoded, "t").await.map(Some)
    })
    .await?;
    // The agent must hold the row back until a standby has it. Allow enough time for a faulty agent to send the row.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let rows = it.consumer.replica(&it.tenant).rows("public.visit");
    ensure!(rows.iter().all(|row| row["note"] != "unreplicated"), "the row was sent before a standby had it");
    fleet.set_replication_links(ProxyMode::Pass);
    it.converge().await
}

async fn hand_over(it: &Streamed<'_>) -> Result<()> {
    let fleet = it.app.fleet;
    for command in ["group switchover vn-1", "group restart vn-1"] {
        fleet.wait_replicated(GROUP).await?;
        let gaps = it.under_load(async { it.app.expect(command, 0, &[]).map(drop) });
        ensure!(gaps.await? == 0, "{command} caused a gap");
    }
    let old = fleet.wait_replicated(GROUP).await?;
    ensure!(it.under_load(old.stop()).await? == 0, "stopping the agent caused a gap");
    fleet.restore_host(old.name())?;

    it.wait_until_standbys_are_ready().await?;
    let with_dead_sink = async {
        it.consumer.set(Behaviour::Refuse);
        let failing = it.app.eventually("cdc status hue", |found| found["state"] == "failing");
        failing.await?;
        it.app.expect("group switchover vn-1", 0, &[])?;
        it.consumer.set(Behaviour::Store);
        Ok(())
    };
    let gaps = it.under_load(with_dead_sink).await?;
    ensure!((gaps > 0) == it.loses_slots().await?, "{gaps} gaps with a dead sink");
    Ok(())
}

async fn kill_agent_and_primary(it: &Streamed<'_>) -> Result<()> {
    let (fleet, loses_slots) = (it.app.fleet, it.loses_slots().await?);
    let old = it.wait_until_standbys_are_ready().await?;
    let gaps = it.under_load(async { old.kill9().and_then(|()| old.start()) }).await?;
    // If the agent's lease expires before the agent has restarted, the group fails over.
    let has_failed_over = fleet.wait_replicated(GROUP).await?.name() != old.name();
    ensure!((gaps > 0) == (has_failed_over && loses_slots), "{gaps} gaps after a kill of the agent");

    let old = it.wait_until_standbys_are_ready().await?;
    let gaps = it.under_load(async { old.postgres().kill9() }).await?;
    let has_failed_over = fleet.wait_replicated(GROUP).await?.name() != old.name();
    ensure!((gaps > 0) == (has_failed_over && loses_slots), "{gaps} gaps after a kill of PostgreSQL");

    // A frozen agent still has events in memory when it resumes. It must not send them, because they would arrive
    // after newer events from the new primary.
    let old = it.wait_until_standbys_are_ready().await?;
    let gaps = it.under_load(async { fleet.freeze_host(old.name()) }).await?;
    ensure!((gaps > 0) == loses_slots, "{gaps} gaps after a failover");
    let thaw = async {
        fleet.restore_host(old.name())?;
        fleet.wait_replicated(GROUP).await.map(drop)
    };
    ensure!(it.under_load(thaw).await? == 0, "the old primary's return caused a gap");
    ensure!(old.postgres().ask("postgres", OWN_SLOTS).await? == "0");

    it.app.expect("cdc rm hue", 0, &[])?;
    until("the slot to be dropped", TIMEOUT, async || it.app.expect_sql("hue", SLOTS, "0").await.map(Some))
        .await?;
    it.restart("logical").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_slot_and_a_restore_cause_a_gap_but_a_move_does_not() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    fleet.add_backup_stores(0).await?;
    let it = Streamed::new(&fleet, &["vn", "eu"]).await?;
    let (app, postgres) = (&it.app, fleet.postgres(GROUP)?);
    it.converge().await?;

    // A sink that refuses events does not delay PostgreSQL's shutdown, and the stream continues after the restart.
    let restart = async {
        it.consumer.set(Behaviour::Refuse);
        let large = "INSERT INTO visit (note) SELECT repeat('x', 1000) FROM generate_series(1, 5000)";
        app.sql("hue", large).await?;
        it.restart("logical").await?;
        it.consumer.set(Behaviour::Store);
        Ok(())
    };
    ensure!(it.under_load(restart).await? == 0, "a restart caused a gap");
    app.sql("hue", "TRUNCATE visit").await?;

    app.expect("cdc pause hue", 0, &[])?;
    postgres.ask("postgres", "ALTER SYSTEM SET max_slot_wal_keep_size = '16MB'").await?;
    postgres.ask("postgres", "SELECT pg_reload_conf()").await?;
    until("the slot to lose WAL", TIMEOUT, async || {
        let switch = "SELECT pg_logical_emit_message(true, 'test', ''); SELECT pg_switch_wal(); CHECKPOINT";
        postgres.ask("postgres", switch).await?;
        let status = postgres.ask("postgres", "SELECT wal_status FROM pg_replication_slots");
        Ok((status.await? == "lost").then_some(()))
    })
    .await?;
    postgres.ask("postgres", "ALTER SYSTEM RESET max_slot_wal_keep_size").await?;
    postgres.ask("postgres", "SELECT pg_reload_conf()").await?;
    expect_gap(&it, "cdc resume hue", "fell behind").await?;

    app.expect("backup create hue", 0, &[])?;
    expect_gap(&it, "restore hue --backup latest --confirm hue", "restore").await?;
    app.expect("isolation scan hue", 0, &[])?;
    let before = it.gaps().len();
    it.under_load(async { app.expect("tenant move hue --to eu --accept-backup-loss", 0, &[]).map(drop) })
        .await?;
    ensure!(it.gaps().len() == before, "the move caused a gap: {:?}", it.gaps());
    ensure!(postgres.ask("postgres", SLOTS).await? == "0");
    drop(it);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_async_group_has_a_gap_only_when_a_failover_is_forced() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).members(2).start().await?;
    let it = Streamed::new(&fleet, &["vn"]).await?;
    it.app.expect("group durability vn-1 async", 0, &[])?;
    it.converge().await?;
    let switchover = async { it.app.expect("group switchover vn-1", 0, &[]).map(drop) };
    ensure!(it.under_load(switchover).await? == 0, "the switchover caused a gap");
    fleet.wait_replicated(GROUP).await?;
    let forced = "group failover vn-1 --accept-data-loss --confirm vn-1";
    expect_gap(&it, forced, "failover").await?;
    drop(it);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_recovery_of_a_lost_group_causes_a_gap() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    let it = Streamed::new(&fleet, &["vn", "eu"]).await?;
    it.converge().await?;
    // Adding a backup store triggers a base backup. Do this after the stream is created, so that the backup contains
    // the stream's publications.
    fleet.add_backup_stores(7).await?;
    until("a restore window", TIMEOUT, async || {
        let request = ListBackupsRequest { tenant: "hue".to_owned(), ..Default::default() };
        let list = fleet.api().backups().list_backups(request).await?.into_inner();
        let window = list.summary.and_then(|summary| summary.window);
        Ok(window.filter(|window| window.closed_reason.is_empty() && !window.ranges.is_empty()))
    })
    .await?;
    // Write more rows, and let the consumer receive them. The WAL for these rows is probably not archived yet, so the
    // recovered database will lack rows that the consumer has.
    it.under_load(async { Ok(()) }).await?;

    fleet.lose_host(GROUP)?;
    for command in ["group fence vn-1 --confirm vn-1", "group recover vn-1 --to eu-1 --confirm vn-1"] {
        it.app.expect(command, 0, &[])?;
    }
    it.under_load(async { Ok(()) }).await?;
    ensure!(!it.gaps().is_empty(), "the recovery caused no gap");
    it.app.expect("isolation scan hue", 0, &[])?;
    drop(it);
    fleet.shutdown().await
}

async fn expect_gap(it: &Streamed<'_>, command: &str, reason: &str) -> Result<()> {
    let before = it.gaps().len();
    it.under_load(async { it.app.expect(command, 0, &[]).map(drop) }).await?;
    let gaps = it.gaps().split_off(before);
    ensure!(gaps.iter().any(|gap| gap.contains(reason)), "{command}: {gaps:?}");
    Ok(())
}
