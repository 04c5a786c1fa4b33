//! Tests the counts of a tenant's errors, their alert, and a rollout that watches them.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::Fleet;
use sqlx::{Executor, PgPool};

use crate::migrations::fixture::Channel;

const WARD: &str = "CREATE TABLE ward (id int PRIMARY KEY, beds int, phone text); \
                    INSERT INTO ward (id) VALUES (1), (2); \
                    CREATE TABLE bed (id serial PRIMARY KEY); INSERT INTO bed SELECT generate_series(1, 9000);";
const PLANTED: &str = "Planted Value";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_that_breaks_the_application_pauses_its_rollout_and_raises_an_alert() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    {
        let app = Channel::new(&fleet, "ward", &[("1_ward.sql", WARD)]).await?;
        app.onboard("vn", &["hue", "vinh"]).await?;
        let pool = app.pool("hue").await?;
        ordinary_errors_are_counted_without_values(&app, &pool).await?;
        a_timeout_names_its_statement(&app, &pool).await?;
        a_sequence_that_is_behind_is_noticed(&app, &pool).await?;
        a_dropped_column_is_noticed(&app, &pool).await?;
    }
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overflow_or_a_cancellation_that_fails_every_request_raises_an_alert() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    {
        let app = Channel::new(&fleet, "ward", &[("1_ward.sql", WARD)]).await?;
        app.onboard("vn", &["hue", "vinh"]).await?;
        let (hue, vinh) = (app.pool("hue").await?, app.pool("vinh").await?);
        // The pool's reset replaces a session's last statement, so the statement's text must come from a success.
        vinh.execute("SELECT pg_sleep(9) WHERE pg_cancel_backend(pg_backend_pid() * 0)").await?;
        let cancelled = "SELECT pg_sleep(9) WHERE pg_cancel_backend(pg_backend_pid() * 1)";
        let mut alerts = [String::new(), String::new()];
        for _ in 0..90 {
            for _ in 0..10 {
                ensure!(hue.execute("UPDATE ward SET beds = 2147483648").await.is_err());
                ensure!(vinh.execute(cancelled).await.is_err());
            }
            alerts[0] = app.admin.json("alert ls --tenant hue", 0)?.to_string();
            alerts[1] = app.admin.json("alert ls --tenant vinh", 0)?.to_string();
            if alerts.iter().all(|found| found.contains("ApplicationErrors")) {
                break;
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        ensure!(alerts[0].contains("22003 number out of range"), "{alerts:?}");
        ensure!(alerts[1].contains("57014 statement cancelled"), "{alerts:?}");
        // On a new server, the agent creates the view `pg_stat_statements` after a minute.
        app.eventually("tenant errors vinh", |found| found.to_string().contains("pg_cancel_backend")).await?;
    }
    fleet.shutdown().await
}

async fn ordinary_errors_are_counted_without_values(app: &Channel<'_>, pool: &PgPool) -> Result<()> {
    for _ in 0..30 {
        ensure!(pool.execute("INSERT INTO ward VALUES (1, 1, 'Planted Value')").await.is_err());
    }
    ensure!(pool.execute(r#"SELECT FROM ward WHERE phone = "Planted Value""#).await.is_err());

    let (mut one, mut other) = (pool.begin().await?, pool.begin().await?);
    one.execute("UPDATE ward SET beds = 1 WHERE id = 1").await?;
    other.execute("UPDATE ward SET beds = 1 WHERE id = 2").await?;
    let (first, second) = tokio::join!(
        one.execute("UPDATE ward SET phone = 'Planted Value' WHERE id = 2"),
        other.execute("DELETE FROM ward WHERE id = 1"),
    );
    ensure!(first.is_err() || second.is_err(), "PostgreSQL found no deadlock");
    one.rollback().await?;
    other.rollback().await?;

    app.eventually("tenant errors hue", |found| found.to_string().contains("40P01")).await?;
    let expected =
        ["30 23505 unique violation constraint ward_pkey", "UPDATE ward SET phone = ?", "DELETE FROM ward"];
    let shown = app.expect("tenant errors hue --since 15m", 0, &expected)?;
    ensure!(!shown.contains(PLANTED), "{shown}");
    // Reeve's own probes and isolation checks have run by now, and must not count.
    app.expect("tenant errors vinh", 0, &["no statement or login has failed"])?;
    app.eventually("tenant status hue", |status| status.to_string().contains("no error is serious")).await
}

async fn a_timeout_names_its_statement(app: &Channel<'_>, pool: &PgPool) -> Result<()> {
    // The statement never succeeds, so only this session has its text.
    let mut session = pool.acquire().await?;
    session.execute("SET statement_timeout = '1s'").await?;
    ensure!(session.execute("SELECT pg_sleep(9), 'Planted Value' FROM bed").await.is_err());
    app.eventually("tenant errors hue", |found| {
        let found = found.to_string();
        found.contains("FROM bed") && !found.contains(PLANTED)
    })
    .await?;
    session.execute("RESET statement_timeout").await?;
    Ok(())
}

async fn a_sequence_that_is_behind_is_noticed(app: &Channel<'_>, pool: &PgPool) -> Result<()> {
    for _ in 0..90 {
        for _ in 0..20 {
            ensure!(pool.execute("INSERT INTO bed DEFAULT VALUES").await.is_err());
        }
        if app.admin.json("alert ls", 0)?.to_string().contains("SequenceBehind") {
            return app.expect("tenant status hue", 0, &["setval('public.bed_id_seq'"]).map(drop);
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    anyhow::bail!("SequenceBehind was not raised")
}

async fn a_dropped_column_is_noticed(app: &Channel<'_>, pool: &PgPool) -> Result<()> {
    app.push(&[("2_drop.sql", "ALTER TABLE ward DROP phone;")])?;
    app.expect("rollout start ward --canary hue --max-errors 3 --soak 10m --no-wait", 0, &["running"])?;
    let mut failures = 0;
    for _ in 0..3_000 {
        failures += u32::from(pool.execute("SELECT phone FROM ward").await.is_err());
        if failures == 25 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let paused = ["new errors since its migration", "column phone", "reeve tenant errors hue"];
    app.expect("rollout status ward --wait", 9, &paused)?;
    app.expect_sql("vinh", "SELECT count(phone) FROM ward", "0").await?;
    app.eventually("rollout status ward", |rollout| rollout["errors"]["tenants"][0]["new"] == 25).await?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("ApplicationErrors")).await?;
    app.expect("alert ls", 0, &["42703"])?;
    app.eventually("tenant ls --health warning", |tenants| tenants.to_string().contains("hue")).await?;
    app.expect("rollout resume ward --wait", 0, &["2 of 2 done"]).map(drop)
}
