//! Tests offline moves between groups, while an application is using the tenant.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{self, Operation};
use reeve_local::{Fleet, until};
use sqlx::{Connection, PgConnection};

use crate::backups::fixture::{Failpoints, GROUP, Hospitals, TIMEOUT, small_fleet};
use crate::migrations::fixture::pool;

pub(super) const TARGET: &str = "eu-1";
const READ_ONLY: &str = "25006";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_loses_no_row_and_a_failed_one_changes_nothing() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let fleet = failpoints.enable(small_fleet().regions(["vn", "eu"])).start().await?;
    let app = Hospitals::new(&fleet, &["local"]).await?;
    app.onboard_movable("hue").await?;
    app.expect("tenant move hue --to eu", 3, &["store"])?;
    fleet.add_backup_stores(0).await?;
    app.expect("tenant move local --to eu", 2, &["does not allow region eu"])?;
    app.expect("tenant move local --to eu-1", 2, &["does not allow"])?;
    app.expect("tenant move hue --to vn", 2, &["no other group"])?;
    app.expect("tenant move hue --to mars", 2, &["no group or region mars"])?;
    app.expect(
        "tenant move hue --to eu --offline --dry-run",
        0,
        &["from vn-1 to eu-1", "refuses its writes for about"],
    )?;

    failpoints.set("load_database forward midway")?;
    let before = app.digest("hue").await?;
    let operation = start_move(&app, "hue", TARGET).await?;
    failpoints.reached().await?;
    only_reads(&app).await.context("frozen")?;
    // Change a row in the database that the move is loading on the target. The row count stays the same, but the move
    // must still detect the difference.
    let staged = on(&fleet, TARGET, "SELECT datname FROM pg_database WHERE datname ~ '_new_'").await?;
    fleet.postgres(TARGET)?.ask(&staged, "UPDATE patient SET sex = 'male' WHERE id = 1").await?;
    failpoints.release()?;
    app.undone(operation, "RESTORE_DIFFERS", "rows that differ").await?;
    app.expect_digest("hue", &before).await?;
    app.admit("hue", 1).await?;
    expect_left(&fleet, TARGET, "0|0").await?;

    under_load(&app, async || {
        app.expect("tenant move hue --to eu --offline", 0, &["refuses its writes"]).map(drop)
    })
    .await?;
    ensure!(app.admin.json("tenant get hue", 0)?["group"] == TARGET);
    // The source server has two databases left: the database of `local`, and the old database of `hue`, which the
    // move keeps. The five roles belong to `local`.
    expect_left(&fleet, GROUP, "2|5").await?;
    let before = app.digest("hue").await?;
    app.expect(&format!("group drain {GROUP} --to eu"), 2, &["local", "does not allow"])?;
    app.expect(&format!("group drain {TARGET} --to vn --offline"), 0, &["hue vn-1", "yes"])?;
    app.expect_digest("hue", &before).await?;
    app.admit("hue", 1).await?;
    app.expect("isolation scan --all", 0, &[])?;
    app.expect("restore discard hue --confirm hue", 0, &[])?;
    drop(app);
    fleet.shutdown().await
}

/// Starts an offline move.
pub async fn start_move(app: &Hospitals<'_>, slug: &str, to: &str) -> Result<Operation> {
    let request = v1::MoveTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: slug.to_owned(),
        to: to.to_owned(),
        options: Some(v1::MoveOptions { offline: true, ..Default::default() }),
        ..Default::default()
    };
    let response = app.fleet.api().backups().move_tenant(request).await?;
    response.into_inner().operation.context("no operation")
}

async fn only_reads(app: &Hospitals<'_>) -> Result<()> {
    let mut session = until("a session", TIMEOUT, async || {
        let mut session: PgConnection = app.pool("hue").await?.acquire().await?.detach();
        sqlx::query("SELECT count(*) FROM patient").execute(&mut session).await?;
        Ok(Some(session))
    })
    .await?;
    for write in [
        "INSERT INTO patient (name) VALUES ('late')",
        "SELECT nextval('patient_id_seq')",
        "BEGIN READ WRITE; DELETE FROM patient",
        "BEGIN READ WRITE; DELETE FROM ward.visit_rest",
    ] {
        let error = sqlx::raw_sql(write).execute(&mut session).await.err().context(write)?;
        let code = error.as_database_error().and_then(|error| error.code());
        ensure!(code.as_deref() == Some(READ_ONLY), "{write}: {error}");
        sqlx::raw_sql("ROLLBACK").execute(&mut session).await?;
    }
    Ok(session.close().await?)
}

/// Inserts rows for as long as `work` runs. Then checks that every acknowledged row exists exactly once, with the id
/// that its insert returned.
pub(super) async fn under_load(app: &Hospitals<'_>, work: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
    let is_over = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(write(app.service.clone(), is_over.clone()));
    work().await?;
    is_over.store(true, SeqCst);
    let written = tokio::time::timeout(TIMEOUT, writer).await??;
    ensure!(written.is_sorted_by(|a, b| a.0 < b.0), "the sequence went back: {written:?}");
    let rows = app.sql("hue", "SELECT id || ' ' || name FROM patient WHERE name LIKE 'load %'").await?;
    for (id, name) in &written {
        let found: Vec<&str> = rows.lines().filter(|row| row.ends_with(&format!(" {name}"))).collect();
        ensure!(found == [format!("{id} {name}")], "{id} {name}: {found:?}");
    }
    Ok(())
}

/// Inserts rows until `is_over` is set and one more insert succeeds. Uses `BEGIN READ WRITE`, as some drivers do.
async fn write(service: reeve_client::Fleet, is_over: Arc<AtomicBool>) -> Vec<(i64, String)> {
    let mut written = Vec::new();
    for attempt in 0.. {
        let (is_last, name) = (is_over.load(SeqCst), format!("load {attempt}"));
        let insert = async {
            let mut transaction = pool(&service, "hue").await?.begin_with("BEGIN READ WRITE").await?;
            let insert = sqlx::query_scalar("INSERT INTO patient (name) VALUES ($1) RETURNING id");
            let id: i64 = insert.bind(&name).fetch_one(&mut *transaction).await?;
            transaction.commit().await?;
            anyhow::Ok(id)
        };
        if let Ok(id) = insert.await {
            written.push((id, name));
            if is_last {
                break;
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    written
}

async fn on(fleet: &Fleet, member: &str, sql: &str) -> Result<String> {
    fleet.postgres(member)?.ask("postgres", sql).await
}

/// Checks how many tenant databases and tenant roles a server has.
async fn expect_left(fleet: &Fleet, member: &str, expected: &str) -> Result<()> {
    let count = "SELECT count(*), (SELECT count(*) FROM pg_roles WHERE rolname ~ '^t_') FROM pg_database WHERE datname ~ '^t_'";
    let found = on(fleet, member, count).await?;
    ensure!(found == expected, "{member} has {found}, expected {expected}");
    Ok(())
}
