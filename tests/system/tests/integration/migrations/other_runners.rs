//! Tests that a migration runs once, also if Prisma or a person runs it.

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};
use sqlx::AssertSqlSafe;

use super::fixture::{Channel, TIMEOUT};

const PRISMA_LOCK: u32 = 72_707_369;
const AMOUNT: &str = "SELECT amount FROM fee";
const DOUBLE: &str = "UPDATE fee SET amount = amount * 2;";

pub async fn a_file_runs_once(fleet: &Fleet) -> Result<()> {
    let first = [("1_fee/migration.sql", "CREATE TABLE fee AS SELECT 1 AS amount;")];
    let app = Channel::new(fleet, "fees", &first).await?;
    app.onboard("vn", &["ca-mau"]).await?;
    prisma_and_reeve_wait_for_each_other(&app).await.context("the lock")?;
    an_index_build_lets_a_waiting_prisma_through(&app).await.context("an index build")?;
    an_operator_resolves_what_is_in_doubt(&app).await.context("by hand")?;
    a_stated_version_follows_the_history(&app).await.context("a stated version")?;
    a_tenant_of_0_4_gets_the_rows_that_it_lacks(&app).await.context("a tenant of 0.4")
}

async fn prisma_and_reeve_wait_for_each_other(app: &Channel<'_>) -> Result<()> {
    let pool = app.pool("ca-mau").await?;
    app.push(&[("2_slow/migration.sql", "SELECT pg_advisory_xact_lock(1);")])?;
    let mut gate = pool.begin().await?;
    sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&mut *gate).await?;
    let operation = start(app, "--lock-timeout 10m")?;
    app.wait_blocked("ca-mau").await?;
    app.expect_sql("ca-mau", &format!("SELECT pg_try_advisory_lock({PRISMA_LOCK})"), "f").await?;
    gate.commit().await?;
    app.expect(&format!("op wait {operation}"), 0, &["applied version 2_slow"])?;

    app.push(&[("3_double/migration.sql", DOUBLE)])?;
    let mut prisma = pool.begin().await?;
    let lock = format!("SELECT pg_advisory_xact_lock({PRISMA_LOCK})");
    sqlx::query(AssertSqlSafe(lock)).execute(&mut *prisma).await?;
    let operation = start(app, "")?;
    let waits = "waiting for prisma's migration lock";
    app.eventually(&format!("op get {operation}"), |found| found.to_string().contains(waits)).await?;
    app.sql("ca-mau", &format!("{DOUBLE} {}", row("3_double", "", "now()"))).await?;
    prisma.commit().await?;
    app.expect(&format!("op wait {operation}"), 0, &["found version 3_double applied"])?;
    app.expect_sql("ca-mau", AMOUNT, "2").await
}

/// Prisma waits for its lock with a snapshot, and the index build waits for that snapshot.
async fn an_index_build_lets_a_waiting_prisma_through(app: &Channel<'_>) -> Result<()> {
    let pool = app.pool("ca-mau").await?;
    let file = "SELECT pg_advisory_xact_lock(1); CREATE INDEX CONCURRENTLY ON fee (amount);";
    app.push(&[("4_index/migration.sql", file)])?;
    let mut gate = pool.begin().await?;
    sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&mut *gate).await?;
    let operation = start(app, "--lock-timeout 10m")?;
    app.wait_blocked("ca-mau").await?;
    let state = "SELECT finished_at IS NULL FROM _prisma_migrations WHERE migration_name = '4_index'";
    app.expect_sql("ca-mau", state, "t").await?;
    let lock = format!("SELECT pg_advisory_xact_lock({PRISMA_LOCK})");
    let open_gate = async {
        let waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
        until("Prisma to wait", TIMEOUT, async || app.expect_sql("ca-mau", waiting, "2").await.map(Some))
            .await?;
        anyhow::Ok(gate.commit().await?)
    };
    tokio::try_join!(app.sql("ca-mau", &lock), open_gate)?;
    let output = app.expect(&format!("op wait {operation}"), 0, &["applied version 4_index"])?;
    ensure!(!output.contains("lock timeouts"), "the build has met a deadlock: {output}");
    app.expect_sql("ca-mau", state, "f").await
}

async fn an_operator_resolves_what_is_in_doubt(app: &Channel<'_>) -> Result<()> {
    let add = "ALTER TABLE fee ADD note text;";
    app.push(&[("5_note/migration.sql", add), ("6_double/migration.sql", DOUBLE)])?;
    app.sql("ca-mau", add).await?;
    let mark = "tenant migrate ca-mau --mark-applied --to 5_note";
    app.expect("tenant migrate ca-mau", 8, &["already exists", mark])?;
    app.expect("tenant migrate ca-mau --mark-applied", 4, &["add --to"])?;
    app.expect("tenant migrate ca-mau --mark-applied --to 6_double", 4, &["5_note comes first"])?;
    app.expect(&format!("{mark} --dry-run"), 0, &["would be recorded"])?;
    app.expect_versions("ca-mau=4")?;
    app.expect(mark, 0, &[])?;
    app.expect_versions("ca-mau=5")?;
    let listed = "SELECT count(finished_at) FROM _prisma_migrations WHERE migration_name = '5_note'";
    app.expect_sql("ca-mau", listed, "1").await?;

    let forget = "DELETE FROM _prisma_migrations WHERE migration_name";
    let other_text = "0".repeat(64);
    for (checksum, finished, refusal) in
        [("", "NULL", "6_double as failed"), (other_text.as_str(), "now()", "another name or text")]
    {
        app.sql("ca-mau", &row("6_double", checksum, finished)).await?;
        app.expect("tenant migrate ca-mau", 8, &[refusal])?;
        app.sql("ca-mau", &format!("{forget} = '6_double'")).await?;
    }
    app.sql("ca-mau", &format!("ALTER TABLE fee DROP note; {forget} = '5_note'")).await?;
    let undo = "tenant migrate ca-mau --mark-undone --to 4_index";
    app.expect("tenant migrate ca-mau", 8, &[undo])?;
    app.expect(undo, 0, &[])?;
    app.expect("tenant migrate ca-mau", 0, &[])?;
    app.expect_sql("ca-mau", "SELECT amount FROM fee WHERE note IS NULL", "4").await
}

/// The copy's history lacks the stated version, and has one that the channel gets only later.
async fn a_stated_version_follows_the_history(app: &Channel<'_>) -> Result<()> {
    let forget = "DELETE FROM _prisma_migrations WHERE migration_name = '6_double'";
    app.sql("ca-mau", &format!("{forget}; {DOUBLE} {}", row("7_double", "", "now()"))).await?;
    app.expect(&format!("tenant import stated --schema-version 6_double {}", app.export("ca-mau")?), 0, &[])?;
    app.push(&[("7_double/migration.sql", DOUBLE)])?;
    app.expect("tenant migrate stated", 0, &[])?;
    app.expect_versions("ca-mau=6 stated=7")?;
    app.expect_sql("stated", "SELECT amount, (SELECT count(*) FROM _prisma_migrations) FROM fee", "8|7").await
}

/// Release 0.4 kept no trace of a stated version, and never compared the records.
async fn a_tenant_of_0_4_gets_the_rows_that_it_lacks(app: &Channel<'_>) -> Result<()> {
    let forget = "DELETE FROM _prisma_migrations WHERE migration_name > '5'";
    let as_in_0_4 = "DELETE FROM _reeve.schema_migrations WHERE kind = 'compared'";
    app.sql("stated", &format!("{forget}; {as_in_0_4}; {}", row("7_double", "", "NULL"))).await?;
    app.push(&[("8_double/migration.sql", DOUBLE)])?;
    app.expect("tenant migrate stated", 0, &[])?;
    let counts = "SELECT (SELECT amount FROM fee), count(*), count(finished_at) FROM _prisma_migrations";
    app.expect_sql("stated", counts, "16|8|8").await?;
    app.sql("stated", forget).await?;
    app.expect("tenant migrate stated", 8, &["no longer lists it"]).map(drop)
}

/// Starts a migration, and returns its operation.
fn start(app: &Channel<'_>, flags: &str) -> Result<String> {
    let started = app.admin.json(format!("tenant migrate ca-mau --no-wait {flags}").trim_end(), 0)?;
    Ok(started["id"].as_str().context("no id")?.to_owned())
}

/// SQL that adds a row to Prisma's history.
fn row(name: &str, checksum: &str, finished: &str) -> String {
    format!(
        "INSERT INTO _prisma_migrations (id, checksum, migration_name, finished_at) \
         VALUES (gen_random_uuid(), '{checksum}', '{name}', {finished})"
    )
}
