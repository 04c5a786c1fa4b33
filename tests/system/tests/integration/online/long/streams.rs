//! Tests that a change stream loses no event when its tenant is created, imported or moved.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use reeve_client::v1::operation::State;
use reeve_local::consumer::{Behaviour, Consumer, Replica};
use reeve_local::{Fleet, tenants, until};
use sqlx::AssertSqlSafe;
use tokio::task::JoinSet;

use crate::external::{self, External};
use crate::migrations::fixture::{Channel, pool};
use crate::online::import::old_server::{DATABASE, OldServer, Running};
use crate::online::{SOURCE, TARGET, TIMEOUT, expect_group, operation, start_move, two_groups};

const OUTBOX: &str = "CREATE TABLE outbox (id bigint PRIMARY KEY);";

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_outbox_stream_delivers_every_committed_event_through_ten_moves() -> Result<()> {
    let options = external::Options { own_group: true, replication: true, ..Default::default() };
    let external = External::start_with(options, Fleet::builder().direct()).await?;
    let outbox = Outbox::create(&external.fleet).await?;
    let (app, writer) = (&outbox.app, Writer::start(&outbox.app));
    for number in 0..10 {
        let to = [external::OWN_GROUP, external::GROUP][number % 2];
        // The account may not set `session_replication_role`, so a move to the external group cannot be online.
        let flags = if number % 3 == 2 || to == external::GROUP { " --offline" } else { "" };
        writer.commits_more().await?;
        let started = start_move(app, &format!("hue --to {to}{flags}")).await?;
        let warnings = done(app, &started.id).await?;
        ensure!(!warnings.contains("change stream"), "move {number}: {warnings}");
        expect_group(app, "hue", to)?;
    }
    writer.commits_more().await?;
    outbox.expect_all(&writer.stop().await?).await?;
    // The state is unknown until the new group's agent has reported once.
    app.eventually("cdc status hue", |status| status["state"] == "streaming" && status["generation"] == 1)
        .await?;
    app.expect("isolation scan hue", 0, &[])?;
    drop(outbox);
    external.fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_sink_that_is_down_delays_the_switch_unless_the_switch_is_forced() -> Result<()> {
    let fleet = two_groups().start().await?;
    fleet.add_backup_stores(0).await?;
    let outbox = Outbox::create(&fleet).await?;
    let (app, writer) = (&outbox.app, Writer::start(&outbox.app));

    let id = outbox.start_delayed_move(TARGET).await?;
    writer.commits_more().await?;
    app.expect(&format!("op cancel {id}"), 0, &[])?;
    until("the undo", TIMEOUT, async || Ok(tenants::has_ended(&operation(app, &id).await?).then_some(())))
        .await?;
    expect_group(app, "hue", SOURCE)?;
    let slots = "SELECT slot_name FROM pg_replication_slots";
    ensure!(fleet.postgres(TARGET)?.ask("postgres", slots).await?.is_empty());

    let id = outbox.start_delayed_move(TARGET).await?;
    outbox.consumer.set(Behaviour::Store);
    let warnings = done(app, &id).await?;
    ensure!(!warnings.contains("change stream"), "{warnings}");
    writer.commits_more().await?;
    outbox.expect_all(&writer.stop().await?).await?;

    for (pause, resume) in
        [("cdc pause hue", "cdc resume hue"), ("tenant suspend hue --reason test", "tenant resume hue")]
    {
        app.expect(pause, 0, &[])?;
        app.expect(&format!("tenant move hue --to {SOURCE} --offline"), 4, &["reeve cdc resnapshot"])?;
        app.expect(resume, 0, &[])?;
    }
    app.eventually("cdc status hue", |status| status["state"] == "streaming").await?;

    outbox.consumer.set(Behaviour::Refuse);
    app.sql("hue", "INSERT INTO outbox VALUES (-1)").await?;
    let id = outbox.start_delayed_move(SOURCE).await?;
    app.expect("tenant switch hue --force --no-wait", 0, &[])?;
    let warnings = done(app, &id).await?;
    ensure!(warnings.contains("has a gap"), "{warnings}");
    outbox.consumer.set(Behaviour::Store);
    let replica = until("a gap and a snapshot", TIMEOUT, async || {
        Ok(Some(outbox.replica()).filter(|replica| replica.announced("snapshot_end").len() == 2))
    })
    .await?;
    let gaps = replica.announced("gap");
    ensure!(gaps.len() == 1 && gaps[0]["reason"] == "the tenant moved to another group", "{gaps:?}");
    drop(outbox);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_channels_stream_delivers_the_first_events_of_a_new_or_imported_tenant() -> Result<()> {
    let options = external::Options { own_group: true, replication: true, ..Default::default() };
    let external = External::start_with(options, Fleet::builder().direct()).await?;
    let (app, consumer) =
        (Channel::new(&external.fleet, "app", &[("1_outbox.sql", OUTBOX)]).await?, Consumer::start().await?);
    let old = OldServer::start("wal_level = logical")?;
    old.create_customer("")?;
    old.sql(DATABASE, &format!("DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION app; SET ROLE app; {OUTBOX} INSERT INTO outbox VALUES (-1)"))?;
    // A running stream gives the own group `wal_level = logical`.
    app.expect("tenant create first --region eu --channel app", 0, &[])?;
    app.expect(&format!("cdc create --channel app --to {} --region eu", consumer.url()), 0, &[])?;
    app.eventually("cdc status first", |status| status["state"] == "streaming").await?;

    for (slug, regions) in [("hue", "vn --allow-region eu"), ("kiel", "eu")] {
        let writer = Writer::start_for(&app, slug);
        let create = format!("tenant create {slug} --region {regions} --channel app --domain {slug}.example");
        app.expect(&create, 0, &[])?;
        expect_first_events(&app, &consumer, slug, writer).await?;
    }

    app.roll_out(&[("2_note.sql", "ALTER TABLE outbox ADD note text;")], "", 0, &[])?;
    let writer = Writer::start_for(&app, "acme");
    let import = format!(
        "tenant import acme --region eu --channel app --domain acme.example --schema-version 1 --from {} --follow --migrate",
        old.url()
    );
    let output = Running::start(&mut app.admin.command(&import))?.expect(0, &[]).await?;
    ensure!(!output.contains("never sends"), "{output}");
    let replica = expect_first_events(&app, &consumer, "acme", writer).await?;
    let first_row = replica.events.iter().find(|event| event["op"].is_string() && event["after"].is_object());
    ensure!(first_row.is_some_and(|event| event["op"] == "r" && event["after"]["id"] == -1), "{first_row:?}");
    app.expect("isolation scan --all", 0, &[])?;
    drop(app);
    external.fleet.shutdown().await
}

/// Checks that the sink gets every event of a writer that started before its tenant existed.
async fn expect_first_events(
    app: &Channel<'_>,
    consumer: &Consumer,
    slug: &str,
    writer: Writer,
) -> Result<Replica> {
    writer.commits_more().await?;
    let tenant = app.admin.json(&format!("tenant get {slug}"), 0)?;
    expect_events(consumer, tenant["id"].as_str().unwrap_or_default(), &writer.stop().await?).await
}

/// Checks that the sink gets each committed insert in order, and no gap, second snapshot or row of `trail`.
async fn expect_events(consumer: &Consumer, tenant_id: &str, committed: &[i64]) -> Result<Replica> {
    let replica = until("every committed event", TIMEOUT, async || {
        let replica = consumer.replica(tenant_id);
        let inserts = replica.events.iter().filter(|event| event["op"] == "c");
        let ids: Vec<i64> = inserts.filter_map(|event| event["after"]["id"].as_i64()).collect();
        ensure!(ids.is_sorted_by(|earlier, later| earlier < later), "the events are out of order");
        let missing = committed.iter().find(|id| ids.binary_search(id).is_err());
        ensure!(missing.is_none(), "event {missing:?} is missing");
        Ok(Some(replica))
    })
    .await?;
    ensure!(replica.errors.is_empty(), "{:?}", replica.errors.first());
    ensure!(replica.announced("gap").is_empty() && replica.announced("snapshot_begin").len() == 1);
    ensure!(replica.events.iter().all(|event| event["generation"] == 1));
    ensure!(replica.events.iter().all(|event| event["source"]["table"] != "trail"));
    Ok(replica)
}

/// The tenant `hue`, with a stream of all tables. The table `trail` has no key, so it is not streamed.
struct Outbox<'a> {
    app: Channel<'a>,
    consumer: Consumer,
    tenant_id: String,
}

impl<'a> Outbox<'a> {
    async fn create(fleet: &'a Fleet) -> Result<Outbox<'a>> {
        let schema = [("1_outbox.sql", OUTBOX)];
        let (app, consumer) = (Channel::new(fleet, "app", &schema).await?, Consumer::start().await?);
        let create = "tenant create hue --region vn --allow-region eu --channel app --domain hue.example";
        app.expect(create, 0, &[])?;
        app.expect(&format!("cdc create hue --to {} --region vn", consumer.url()), 0, &[])?;
        app.eventually("cdc status hue", |status| status["state"] == "streaming").await?;
        app.roll_out(&[("2_trail.sql", "CREATE TABLE trail (id bigint);")], "", 0, &[])?;
        app.pool("hue").await?;
        let tenant_id = app.admin.json("tenant get hue", 0)?["id"].as_str().unwrap_or_default().to_owned();
        Ok(Outbox { app, consumer, tenant_id })
    }

    fn replica(&self) -> Replica {
        self.consumer.replica(&self.tenant_id)
    }

    /// Lets the sink fail, and starts a move. Returns the move's id once it waits for the stream, without having
    /// paused the tenant.
    async fn start_delayed_move(&self, to: &str) -> Result<String> {
        self.consumer.set(Behaviour::Refuse);
        let id = start_move(&self.app, &format!("hue --to {to}")).await?.id;
        let attempts = until("a move that waits for the stream", TIMEOUT, async || {
            let progress = operation(&self.app, &id).await?.move_status.and_then(|status| status.progress);
            let waiting = progress.filter(|progress| progress.waiting_for.contains("reeve cdc status"));
            Ok(waiting.map(|progress| progress.switch_attempts))
        })
        .await?;
        ensure!(attempts == 0, "the move paused the tenant {attempts} times");
        Ok(id)
    }

    async fn expect_all(&self, committed: &[i64]) -> Result<()> {
        expect_events(&self.consumer, &self.tenant_id, committed).await.map(drop)
    }
}

/// Waits until the operation has succeeded, and returns its warnings.
async fn done(app: &Channel<'_>, id: &str) -> Result<String> {
    let ended = tenants::ended(app.fleet.api(), id, TIMEOUT).await?;
    ensure!(ended.state() == State::Done, "{ended:?}");
    Ok(ended.warnings.join("; "))
}

/// Inserts and deletes one row in each transaction, and remembers the ids whose commit was acknowledged.
struct Writer {
    committed: Arc<Mutex<Vec<i64>>>,
    is_stopped: Arc<AtomicBool>,
    task: JoinSet<()>,
}

impl Writer {
    /// Writes to `hue`, and also to its table `trail`.
    fn start(app: &Channel<'_>) -> Writer {
        Writer::spawn(app, "hue", "INSERT INTO trail VALUES (1)")
    }

    fn start_for(app: &Channel<'_>, slug: &'static str) -> Writer {
        Writer::spawn(app, slug, "")
    }

    fn spawn(app: &Channel<'_>, slug: &'static str, more: &'static str) -> Writer {
        let mut writer =
            Writer { committed: Arc::default(), is_stopped: Arc::default(), task: JoinSet::new() };
        let service = app.service.clone();
        let (committed, is_stopped) = (writer.committed.clone(), writer.is_stopped.clone());
        writer.task.spawn(async move {
            let mut id = 0_i64;
            while !is_stopped.load(Ordering::SeqCst) {
                id += 1;
                let write =
                    format!("INSERT INTO outbox VALUES ({id}); DELETE FROM outbox WHERE id = {id}; {more}");
                // Writes fail while a move pauses them, and until the tenant is active.
                if let Ok(pool) = pool(&service, slug).await
                    && sqlx::raw_sql(AssertSqlSafe(write)).execute(&pool).await.is_ok()
                {
                    committed.lock().push(id);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        writer
    }

    async fn commits_more(&self) -> Result<()> {
        let before = self.committed.lock().len();
        until("more commits", TIMEOUT, async || Ok((self.committed.lock().len() > before + 10).then_some(())))
            .await
    }

    async fn stop(mut self) -> Result<Vec<i64>> {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.task.join_next().await.transpose()?;
        Ok(self.committed.lock().clone())
    }
}
