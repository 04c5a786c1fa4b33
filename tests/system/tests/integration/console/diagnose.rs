//! Checks that a tenant's page shows the sessions that block others, and lets an operator end a blocking session.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use reeve_local::console::{self, Console};
use reeve_local::{Fleet, until};
use sqlx::PgPool;
use tokio::task::JoinHandle;

use crate::console::chromium;
use crate::console::person::{Person, find, text};
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

const PAGE: &str = "/tenants/cho-ray?tab=sessions";
const LOCK: &str = "SELECT pg_backend_pid() FROM patient WHERE name = 'Secret' FOR UPDATE";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_tenant_is_found_and_freed_in_four_clicks() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    let app = clinic(&fleet).await?;
    app.expect("tenant set cho-ray --display-name Chợ-Rẫy", 0, &[])?;
    let pool = app.pool("cho-ray").await?;
    let mut idle = pool.begin().await?;
    let blocker: i32 = sqlx::query_scalar(LOCK).fetch_one(&mut *idle).await?;
    // The first update waits for the idle transaction, and the second update waits for the first update.
    let mut waiters = vec![update(&pool), update(&pool)];
    wait_for_waiters(&app, 2).await?;

    let node = fleet.node(1)?;
    chromium::run("diagnose.js", async |request: &str| {
        if let Some(command) = request.strip_prefix("reeve ") {
            return app.expect(command, 0, &[]).map(|_| String::new());
        }
        Ok(match request {
            "sign-in link" => node.web_url() + &console::sign_in_path(node, fleet.admin()).await?,
            "blocker" => blocker.to_string(),
            "is blocked" => waiters.iter().all(|one| !one.is_finished()).to_string(),
            "wait until freed" => {
                for waiter in waiters.drain(..) {
                    ensure!(tokio::time::timeout(TIMEOUT, waiter).await??? == 1);
                }
                String::new()
            }
            other => bail!("unknown request {other}"),
        })
    })
    .await?;
    ensure!(waiters.is_empty() && idle.commit().await.is_err());
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_shown_statement_is_cancelled_and_the_page_does_not_wait_for_a_hung_agent() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    let app = clinic(&fleet).await?;
    let admin = Person { console: Console::sign_in(fleet.node(1)?, fleet.admin()).await?, app: &app };
    cancels_a_statement(&admin).await.context("cancel")?;
    ends_a_personal_login(&admin).await.context("personal login")?;

    let agent = fleet.primary("vn-1").await?;
    agent.pause();
    let silent = ["not checked vn-1: its agent does not report"];
    until("the missing-agent warning", TIMEOUT, async || admin.sees(PAGE, 200, &silent).await.map(Some))
        .await?;
    let asked = Instant::now();
    let page = admin.sees(PAGE, 200, &silent).await?;
    let took = asked.elapsed();
    agent.resume();
    // If the page waited for the paused agent, it would take over 3.5 s to load.
    ensure!(took < Duration::from_secs(3), "{took:?}");
    ensure!(!page.contains("No session is open"), "{}", text(&page));
    drop(admin);
    drop(app);
    fleet.shutdown().await
}

async fn cancels_a_statement(admin: &Person<'_>) -> Result<()> {
    let app = admin.app;
    let pool = app.pool("cho-ray").await?;
    let mut idle = pool.begin().await?;
    sqlx::query(LOCK).execute(&mut *idle).await?;
    let waiter = update(&pool);
    wait_for_waiters(app, 1).await?;
    let slowest = ["INSERT INTO patient (name) VALUES ($1)", "public.patient"];
    let performance = admin.sees("/tenants/cho-ray?tab=performance", 200, &slowest).await?;
    let page = admin.sees(PAGE, 200, &["blocks 1 other session", "UPDATE patient SET name = ?"]).await?;
    ensure!(!page.contains("Secret") && !performance.contains("Secret"), "{page}{performance}");
    app.expect("tenant activity cho-ray", 0, &["Largest tables", "public.patient"])?;

    // Submit the forms `end-session` and `cancel-statement` with an old start time. Each form then refers to an
    // earlier session or statement that had the same pid, so the console must refuse it.
    let cancel = find(&page, "href=\"([^\"]*cancel-statement[^\"]*)")?;
    let end = cancel.replace("cancel-statement", "end-session");
    for (form, field) in [(&end, "session_start"), (&cancel, "statement_start")] {
        let earlier = [("step", "run"), (field, "1700000000000000")];
        admin.is_refused(form, &earlier, "has already ended").await?;
    }
    ensure!(!waiter.is_finished());

    admin.changes(&cancel, &[], "", &["UPDATE patient SET name = ?"]).await?;
    let error = waiter.await?.err().context("the statement was not cancelled")?;
    let code = error.as_database_error().and_then(|error| error.code());
    ensure!(code.as_deref() == Some("57014"), "{error}");
    Ok(idle.commit().await?)
}

/// Ends a session that a person opened with `reeve psql`. Such sessions are a common source of idle transactions.
async fn ends_a_personal_login(admin: &Person<'_>) -> Result<()> {
    let app = admin.app;
    let mut psql = app
        .admin
        .command("psql cho-ray --read-write --reason ticket")
        .args(["--", "-c", "BEGIN; LOCK patient IN SHARE MODE", "-f", "-"])
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::null())
        .spawn()?;
    let locked =
        "SELECT count(*) FROM pg_locks WHERE relation = 'public.patient'::regclass AND mode = 'ShareLock'";
    until("the person's lock", TIMEOUT, async || app.expect_sql("cho-ray", locked, "1").await.map(Some))
        .await?;
    let waiter = update(&app.pool("cho-ray").await?);
    wait_for_waiters(app, 1).await?;
    let page = admin.sees(PAGE, 200, &["blocks 1 other session"]).await?;
    let end = find(&page, "href=\"([^\"]*end-session[^\"]*)")?;
    admin.changes(&end, &[], "", &["idle in transaction", "_rw"]).await?;
    ensure!(tokio::time::timeout(TIMEOUT, waiter).await??? == 1);
    // `wait` closes psql's stdin, so psql exits.
    psql.wait()?;
    Ok(())
}

/// Creates the tenant `cho-ray` with one patient.
async fn clinic(fleet: &Fleet) -> Result<Channel<'_>> {
    let app = Channel::new(fleet, "clinic", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["cho-ray"]).await?;
    let insert = sqlx::query("INSERT INTO patient (name) VALUES ('Secret')");
    insert.execute(&app.pool("cho-ray").await?).await?;
    Ok(app)
}

/// Starts an update of all patients in the background. The task returns the number of changed rows.
fn update(pool: &PgPool) -> JoinHandle<sqlx::Result<u64>> {
    let pool = pool.clone();
    tokio::spawn(async move {
        let done = sqlx::query("UPDATE patient SET name = 'Secret'").execute(&pool).await?;
        Ok(done.rows_affected())
    })
}

async fn wait_for_waiters(app: &Channel<'_>, count: usize) -> Result<()> {
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
    until("sessions to wait for a lock", TIMEOUT, async || {
        app.expect_sql("cho-ray", waiting, &count.to_string()).await.map(Some)
    })
    .await
}
