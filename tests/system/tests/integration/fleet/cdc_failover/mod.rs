//! Tests change streams in replicated groups. A consumer that applies a stream's events must end up with the same rows
//! as the database.

mod long;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_local::consumer::Consumer;
use reeve_local::{Agent, Fleet, tenants, until};
use serde_json::Value;
use tokio::task::JoinSet;

use super::cdc::Sink;
use crate::backups::fixture::{GROUP, small_fleet};
use crate::migrations::fixture::{Channel, TIMEOUT, pool};

const SCHEMA: &str = "CREATE TABLE visit (id serial PRIMARY KEY, edits int NOT NULL DEFAULT 0, note text);";
/// The transaction that each background writer repeats. A tenth of the notes are large enough for TOAST. The UPDATE
/// does not touch `note`, so the stream must also handle updates with an unchanged TOAST value.
const WRITE: &str = "INSERT INTO visit (note) SELECT string_agg(md5(random()::text), '') \
        FROM generate_series(1, CASE WHEN random() < 0.1 THEN 200 ELSE 1 END); \
    UPDATE visit SET edits = edits + 1 WHERE id = currval('visit_id_seq') - 5; \
    DELETE FROM visit WHERE id = currval('visit_id_seq') - 20 AND id % 3 = 0";
const ROWS: &str = "SELECT coalesce(json_agg(visit ORDER BY id), '[]') FROM visit";
const SLOTS: &str = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'";
/// Counts the logical slots, except those that a standby syncs from its primary (PostgreSQL 17 and later).
const OWN_SLOTS: &str = "SELECT count(*) FROM pg_replication_slots s \
    WHERE slot_type = 'logical' AND NOT to_jsonb(s) @> '{\"synced\": true}'";
const WRITERS: usize = 2;
/// The number of commits to wait for before a fault, and again after it.
const COMMITS_AROUND: u64 = 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_under_load_loses_nothing_and_causes_no_gap() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).members(2).start().await?;
    let it = Streamed::new(&fleet, &["vn"]).await?;
    it.converge().await?;

    let old = fleet.wait_replicated(GROUP).await?;
    let switchover = async { it.app.expect("group switchover vn-1", 0, &[]).map(drop) };
    ensure!(it.under_load(switchover).await? == 0, "the switchover caused a gap");
    ensure!(fleet.wait_replicated(GROUP).await?.name() != old.name());
    ensure!(old.postgres().ask("postgres", OWN_SLOTS).await? == "0");

    let webhook = Sink::listen().await?;
    let address = webhook.url.rsplit('@').next().context("no address")?;
    it.app.expect(&format!("webhook add all --url http://{address}"), 0, &[])?;
    ensure!(it.under_load(it.restart("logical")).await? == 0, "the restart caused a gap");
    webhook.receives("reeve.group.switchover", 1).await?;
    ensure!(webhook.count("reeve.group.failover") == 0);

    it.app.expect("isolation scan hue", 0, &[])?;
    let strays = "SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')";
    it.app.sql("hue", strays).await?;
    it.app.sql("hue", "CREATE PUBLICATION reeve_cdc_other").await?;
    // The scan must report the slot and the publication that were just created by hand. It must not report the
    // stream's own slot or publications.
    let found = ["F13: replication slot debezium", ", and 1 more"];
    it.app.expect("isolation scan hue", 10, &found)?;
    drop(it);
    fleet.shutdown().await
}

/// The tenant `hue`, with a stream of all its tables.
struct Streamed<'a> {
    app: Channel<'a>,
    consumer: Consumer,
    tenant: String,
}

impl<'a> Streamed<'a> {
    async fn new(fleet: &'a Fleet, regions: &[&str]) -> Result<Streamed<'a>> {
        let it = Streamed::without_stream(fleet, regions).await?;
        let create = format!("cdc create hue --region vn --to {}", it.consumer.url());
        it.app.expect(&create, 0, &[])?;
        Ok(it)
    }

    async fn without_stream(fleet: &'a Fleet, regions: &[&str]) -> Result<Streamed<'a>> {
        let app = Channel::new(fleet, "app", &[("1_init.sql", SCHEMA)]).await?;
        let mut order = tenants::order("hue", "hue.example", "vn", "app");
        order.region_policy.get_or_insert_default().allowed =
            regions.iter().map(ToString::to_string).collect();
        let operation = tenants::create(fleet.api(), order).await?;
        let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == State::Done, "{ended:?}");
        let tenant = app.admin.json("tenant get hue", 0)?;
        let tenant = tenant["id"].as_str().context("no id")?.to_owned();
        app.sql("hue", "INSERT INTO visit (note) VALUES ('before')").await?;

        let consumer = Consumer::start().await?;
        Ok(Streamed { app, consumer, tenant })
    }

    /// Restarts the group, and checks every member's `wal_level`.
    async fn restart(&self, wal_level: &str) -> Result<()> {
        self.app.expect("group restart vn-1", 0, &[])?;
        self.app.fleet.wait_replicated(GROUP).await?;
        for member in self.app.fleet.members(GROUP) {
            let found = member.postgres().ask("postgres", "SHOW wal_level").await?;
            ensure!(found == wal_level, "{} has wal_level {found}", member.name());
        }
        Ok(())
    }

    /// Runs `fault` while the tenant's service is writing, then waits until the consumer has caught up. Returns the
    /// number of new gaps.
    async fn under_load(&self, fault: impl Future<Output = Result<()>>) -> Result<usize> {
        let (before, commits) = (self.gaps().len(), Arc::new(AtomicU64::new(0)));
        let mut writers = JoinSet::new();
        for _ in 0..WRITERS {
            writers.spawn(write(self.app.service.clone(), commits.clone()));
        }
        wait_for_commits(&commits).await?;
        fault.await?;
        wait_for_commits(&commits).await?;
        writers.shutdown().await;
        self.converge().await?;
        Ok(self.gaps().len() - before)
    }

    /// Waits until the consumer has exactly the database's rows, and the registry knows that the snapshot is complete.
    async fn converge(&self) -> Result<()> {
        let count = until("the database's rows at the consumer", TIMEOUT, async || {
            let expected: Vec<Value> = serde_json::from_str(&self.app.sql("hue", ROWS).await?)?;
            let replica = self.consumer.replica(&self.tenant);
            let mut rows = replica.rows("public.visit");
            rows.sort_by_key(|row| row["id"].as_i64());
            ensure!(
                replica.is_complete && rows == expected,
                "the consumer has {} rows and the database {}; {}",
                rows.len(),
                expected.len(),
                self.app.admin.code_and_output("cdc status hue")?.1
            );
            Ok(Some(rows.len()))
        })
        .await?;
        let replica = self.consumer.replica(&self.tenant);
        println!("{count} rows, {} duplicates, gaps: {:?}", replica.duplicates, self.gaps());
        ensure!(replica.errors.is_empty(), "{:?}", replica.errors);
        let is_streaming = |found: &Value| found["state"] == "streaming" && found["position"] != "";
        self.app.eventually("cdc status hue", is_streaming).await
    }

    async fn wait_for_detail(&self, text: &str) -> Result<()> {
        let has_it = |found: &Value| found["detail"].as_str().is_some_and(|detail| detail.contains(text));
        self.app.eventually("cdc status hue", has_it).await
    }

    /// Waits until the stream's status has no warning about a standby, and returns the primary.
    async fn wait_until_standbys_are_ready(&self) -> Result<&'a Agent> {
        let primary = self.app.fleet.wait_replicated(GROUP).await?;
        self.converge().await?;
        let is_ready = |found: &Value| found["state"] == "streaming" && found["detail"] == "";
        self.app.eventually("cdc status hue", is_ready).await?;
        Ok(primary)
    }

    /// Whether the group's PostgreSQL is too old for failover slots.
    async fn loses_slots(&self) -> Result<bool> {
        let is_old = "SELECT current_setting('server_version_num')::int < 170000";
        Ok(self.app.sql("hue", is_old).await? == "t")
    }

    /// Returns the reason of each `gap` event received so far. A `gap` event warns the consumer of missed changes.
    fn gaps(&self) -> Vec<String> {
        let replica = self.consumer.replica(&self.tenant);
        let gaps = replica.announced("gap");
        gaps.iter().map(|gap| gap["reason"].to_string()).collect()
    }
}

async fn write(service: reeve_client::Fleet, commits: Arc<AtomicU64>) {
    loop {
        // Use a timeout, because a write to a lost host would hang.
        let written = tokio::time::timeout(Duration::from_secs(3), write_once(&service)).await;
        let is_committed = matches!(written, Ok(Ok(())));
        commits.fetch_add(u64::from(is_committed), Ordering::SeqCst);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn write_once(service: &reeve_client::Fleet) -> Result<()> {
    let pool = pool(service, "hue").await?;
    sqlx::raw_sql(WRITE).execute(&pool).await?;
    Ok(())
}

async fn wait_for_commits(commits: &AtomicU64) -> Result<()> {
    let wanted = commits.load(Ordering::SeqCst) + COMMITS_AROUND;
    until("commits", TIMEOUT, async || Ok((commits.load(Ordering::SeqCst) >= wanted).then_some(()))).await
}
