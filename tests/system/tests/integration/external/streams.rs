//! Tests change streams (CDC) on an external server. The agent's account has REPLICATION, but cannot create event
//! triggers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::consumer::Consumer;
use reeve_local::until;
use serde_json::Value;

use crate::external::{AGENT, Channel, External, GROUP, Options, REGION, SPARE, TIMEOUT};

const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('calm');
    CREATE TABLE visit (id int PRIMARY KEY, n int NOT NULL DEFAULT 0);
    CREATE TABLE ward (id int PRIMARY KEY, beds int, mood mood);
    CREATE TABLE scratch (id int PRIMARY KEY);
    CREATE TABLE note (id int PRIMARY KEY, n int);
    CREATE TABLE person (id int PRIMARY KEY, city text, secret text);
    CREATE TABLE log (day int PRIMARY KEY) PARTITION BY LIST (day);
    CREATE TABLE log_0 PARTITION OF log FOR VALUES IN (0);
    CREATE FUNCTION add_day(day int) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = public AS $$
    BEGIN
        EXECUTE format('CREATE TABLE log_%s PARTITION OF log FOR VALUES IN (%s)', day, day);
        INSERT INTO log VALUES (day);
    END $$;
    INSERT INTO visit VALUES (1), (2);
    INSERT INTO ward VALUES (1, 10, 'calm');
    INSERT INTO note VALUES (1, 1);
    INSERT INTO person VALUES (1, 'Hue', 'classified-1');";
const MIGRATIONS: [(&str, &str); 3] = [
    (
        "2_add.sql",
        "ALTER TABLE visit ADD COLUMN room text; UPDATE visit SET room = 'A' || id;
         CREATE TABLE bill (id int PRIMARY KEY); INSERT INTO bill VALUES (1), (2);
         ALTER TABLE ward ALTER beds TYPE int USING beds * 2;",
    ),
    (
        "3_keys.sql",
        "ALTER TABLE scratch SET UNLOGGED;
         ALTER TABLE note DROP CONSTRAINT note_pkey; UPDATE note SET n = 2; ALTER TABLE note ADD PRIMARY KEY (id, n);
         ALTER TABLE bill DROP CONSTRAINT bill_pkey; DELETE FROM bill WHERE id = 1;",
    ),
    ("4_enum.sql", "ALTER TYPE mood RENAME VALUE 'calm' TO 'quiet';"),
];
const WHILE_PAUSED: [&str; 6] = [
    "INSERT INTO note VALUES (2, 2); ALTER TABLE note RENAME TO memo; DELETE FROM memo WHERE id = 1",
    "ALTER TABLE visit RENAME n TO m; INSERT INTO visit VALUES (3, 3)",
    "ALTER TABLE visit RENAME m TO n; DELETE FROM visit WHERE id = 1",
    "TRUNCATE ward; INSERT INTO ward VALUES (2, 5)",
    "ALTER TABLE ward ADD floor int; UPDATE ward SET floor = 1",
    "DROP TABLE log_0",
];
/// SQL that moves the secret values of the table `person` into the unmasked column `city`. Afterwards the table has
/// the same column names, in the same order, as before.
const SWAP: &str = "ALTER TABLE person DROP city; ALTER TABLE person RENAME secret TO city; \
    ALTER TABLE person ADD secret text; INSERT INTO person VALUES (3, 'classified-3')";
const RULES: &str =
    "[tables.\"public.person\"]\nid = \"keep\"\ncity = \"keep\"\nsecret = { constant = \"withheld\" }";
const SLOTS: &str = "SELECT slot_name FROM pg_replication_slots WHERE starts_with(database, 't_')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_stays_in_sync_with_the_tenant_during_migrations() -> Result<()> {
    let it = start(false).await?;
    let app = onboard(&it).await?;
    let (all, masked, files) = (Consumer::start().await?, Consumer::start().await?, tempfile::tempdir()?);
    let rules = files.path().join("rules.toml");
    std::fs::write(&rules, RULES)?;
    let (id, pool) = (it.id("hue")?, app.pool("hue").await?);
    let create = |options: String| -> Result<String> {
        let created = app.expect(&format!("cdc create hue --to {options}"), 0, &[])?;
        let start = created.find("cdc_").context("no stream is named")?;
        Ok(created[start..start + 16].to_owned())
    };
    let stream = create(all.url().to_owned())?;
    let masked_stream = create(format!("{} --tables person --mask {}", masked.url(), rules.display()))?;
    let mut tables = vec!["log_0", "note", "person", "scratch", "visit", "ward"];
    converge(&it, &all, &tables).await?;

    let is_done = AtomicBool::new(false);
    let write = async {
        while !is_done.load(Ordering::SeqCst) {
            sqlx::raw_sql("UPDATE visit SET n = n + 1; UPDATE note SET id = id").execute(&pool).await?;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(())
    };
    let runtime = tokio::runtime::Handle::current();
    let (migrated, written) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| runtime.block_on(write));
        let migrated = app.roll_out(&MIGRATIONS, "", 0, &[]);
        is_done.store(true, Ordering::SeqCst);
        (migrated, writer.join().unwrap())
    });
    migrated.and(written)?;
    // An application can emit a logical decoding message with Reeve's prefix, `reeve_cdc`. The stream must ignore
    // such a forged message.
    let as_application = "SELECT add_day(1); UPDATE bill SET id = 3; \
        SELECT pg_logical_emit_message(true, 'reeve_cdc', 'visit'::regclass::oid::text)";
    sqlx::raw_sql(as_application).execute(&pool).await?;
    tables = vec!["log_0", "log_1", "note", "person", "visit", "ward"];
    converge(&it, &all, &tables).await?;
    let replica = all.replica(&id);
    let mut resent = replica.announced("table_snapshot_begin").into_iter();
    ensure!(
        !resent.any(|event| event["table"]["table"] == "visit"),
        "adding a column must not resend the table"
    );
    let has_room =
        |event: &Value| event["table"]["columns"][2]["name"] == "room" || event["after"]["room"].is_string();
    let first = replica.events.iter().find(|event| has_room(event));
    ensure!(first.is_some_and(|event| event["event"] == "schema_change"), "{first:?}");
    let names_both =
        |status: &Value| ["bill", "scratch"].iter().all(|name| status.to_string().contains(name));
    app.eventually(&format!("cdc status {stream}"), names_both).await?;

    app.expect("isolation scan hue", 0, &[])?;
    app.expect("schema drift app", 0, &[])?;
    let dump = files.path().join("hue.dump");
    app.expect(&format!("tenant export hue {}", dump.display()), 0, &[])?;
    let dump = String::from_utf8_lossy(&std::fs::read(dump)?).into_owned();
    ensure!(dump.contains("CREATE TABLE") && !dump.contains("reeve_cdc"));

    sqlx::raw_sql("INSERT INTO person VALUES (2, 'Vinh', 'classified-2')").execute(&pool).await?;
    let has_two = async || Ok((masked.replica(&id).rows("public.person").len() == 2).then_some(()));
    until("the masked rows", TIMEOUT, has_two).await?;
    // Pause both streams during the schema changes below. When the agent later decodes the first change, PostgreSQL's
    // catalog already shows the result of the last change.
    for stream in [&stream, &masked_stream] {
        app.expect(&format!("cdc pause {stream}"), 0, &[])?;
    }
    until("the streams to pause", TIMEOUT, async || {
        Ok(it.sql("hue", &format!("{SLOTS} AND active")).await?.is_empty().then_some(()))
    })
    .await?;
    for statements in WHILE_PAUSED.into_iter().chain([SWAP]) {
        it.sql("hue", statements).await?;
    }
    for stream in [&stream, &masked_stream] {
        app.expect(&format!("cdc resume {stream}"), 0, &[])?;
    }
    tables = vec!["log_1", "memo", "person", "visit", "ward"];
    until("the masked stream to stop", TIMEOUT, async || {
        let status = app.expect(&format!("cdc status {masked_stream}"), 10, &["would show its values"]);
        status.map(|_| Some(()))
    })
    .await?;
    let events = Value::from(masked.replica(&id).events).to_string();
    ensure!(events.contains("withheld") && !events.contains("classified"), "{events}");
    converge(&it, &all, &tables).await?;
    ensure!(all.replica(&id).announced("gap").is_empty());

    for stream in [stream, masked_stream] {
        app.expect(&format!("cdc rm {stream}"), 0, &[])?;
    }
    until("the streams' objects to be dropped", TIMEOUT, async || {
        let left = format!("{SLOTS} UNION ALL SELECT pubname FROM pg_publication");
        Ok(it.sql("hue", &left).await?.is_empty().then_some(()))
    })
    .await?;
    it.expect_foreign_unchanged().await?;
    drop(app);
    it.fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_resumes_from_its_slot_and_reports_a_gap_if_the_slot_is_lost() -> Result<()> {
    let it = start(true).await?;
    let app = onboard(&it).await?;
    let (id, consumer) = (it.id("hue")?, Consumer::start().await?);
    let create = format!("cdc create hue --to {} --tables visit", consumer.url());
    let provider = |sql: &'static str| it.provider.sql("postgres", sql);

    // Create a slot that seems to belong to another Reeve cluster. Then fill all but one of the remaining slots.
    let foreign = "SELECT pg_create_logical_replication_slot('reeve_cdc_000000000001_1', 'pgoutput')";
    provider(foreign).await?;
    provider("SELECT pg_create_physical_replication_slot('other_' || n) FROM generate_series(1, 8) AS n")
        .await?;
    app.expect(&create, 4, &["raise max_replication_slots"])?;
    provider("SELECT pg_drop_replication_slot('other_' || n) FROM generate_series(1, 8) AS n").await?;
    app.expect(&create, 0, &[])?;

    let write_and_count_gaps = async || {
        it.sql("hue", "UPDATE visit SET n = n + 1").await?;
        converge(&it, &consumer, &["visit"]).await?;
        let replica = consumer.replica(&id);
        let reasons = replica.announced("gap").into_iter();
        anyhow::Ok(reasons.map(|gap| gap["reason"].to_string()).collect::<Vec<_>>())
    };
    ensure!(write_and_count_gaps().await?.is_empty());
    app.eventually("cdc status hue", |status| status["position"] != "").await?;

    it.fleet.agent(AGENT)?.stop().await?;
    ensure!(write_and_count_gaps().await?.is_empty());
    ensure!(it.fleet.acting_agent(GROUP).await?.name() == SPARE);

    // Archive recovery starts a new timeline, as a promotion does, but keeps the slot.
    provider("ALTER SYSTEM SET restore_command = 'false'").await?;
    it.provider.stop().await?;
    std::fs::write(it.provider.postgres().data_dir().join("recovery.signal"), "")?;
    it.provider.restart().await?;
    until("the promotion", TIMEOUT, async || {
        Ok((provider("SELECT pg_is_in_recovery()").await? == "f").then_some(()))
    })
    .await?;
    let is_15 = provider("SHOW server_version_num").await?.starts_with("15");
    let gaps = write_and_count_gaps().await?;
    ensure!(gaps.len() == usize::from(is_15), "{gaps:?}");
    ensure!(gaps.iter().all(|why| why.contains("PostgreSQL 15")), "{gaps:?}");
    app.eventually("cdc status hue", |status| status["position"] != "").await?;

    let slot = it.provider.sql("postgres", SLOTS).await?;
    it.provider.stop().await?;
    std::fs::remove_dir_all(it.provider.postgres().data_dir().join("pg_replslot").join(slot))?;
    it.provider.restart().await?;
    let gaps = write_and_count_gaps().await?;
    ensure!(gaps.len() == usize::from(is_15) + 1, "{gaps:?}");
    ensure!(gaps[gaps.len() - 1].contains("without its replication slot"), "{gaps:?}");

    let foreign = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'reeve_cdc_000000000001_1'";
    ensure!(provider(foreign).await? == "1");
    drop(app);
    it.fleet.shutdown().await
}

async fn start(spare: bool) -> Result<External> {
    let options = Options { replication: true, spare, ..Options::default() };
    External::start(options).await
}

async fn onboard(it: &External) -> Result<Channel<'_>> {
    let app = Channel::new(&it.fleet, "app", &[("1_init.sql", SCHEMA)]).await?;
    app.onboard(REGION, &["hue"]).await?;
    Ok(app)
}

/// Waits until the consumer has exactly these tables, with the same rows as the database. Then checks that the
/// consumer received no event out of order.
async fn converge(it: &External, consumer: &Consumer, tables: &[&str]) -> Result<()> {
    let (id, mut expected) = (it.id("hue")?, Vec::new());
    let sorted = |rows: Vec<Value>| {
        let text = |mut row: Value| {
            row.sort_all_objects();
            row.to_string()
        };
        let mut rows: Vec<String> = rows.into_iter().map(text).collect();
        rows.sort();
        rows
    };
    for table in tables {
        let rows = it.provider.sql(&id, &format!("SELECT to_jsonb(t) FROM {table} t")).await?;
        let rows = rows.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        expected.push((format!("public.{table}"), sorted(rows)));
    }
    until("the consumer to have the rows", TIMEOUT, async || {
        let replica = consumer.replica(&id);
        let names = replica.tables().into_iter();
        let found: Vec<_> = names.map(|name| (name.clone(), sorted(replica.rows(&name)))).collect();
        ensure!(found == expected, "the consumer has {found:?}, expected {expected:?}");
        Ok((replica.is_complete && replica.outdated.is_empty()).then_some(()))
    })
    .await?;
    let errors = consumer.replica(&id).errors;
    ensure!(errors.is_empty(), "{errors:?}");
    Ok(())
}
