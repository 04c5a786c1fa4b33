//! Tests online imports that fail or are interrupted. Normally the source database must end up unchanged. If the CLI
//! cannot find out whether the import succeeded, the source must stay closed to clients, and the CLI must print what
//! to check.

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_local::{tenants, until};
use rustix::process::Signal;
use sqlx::{Connection, PgConnection};

use crate::backups::fixture::small_fleet;
use crate::migrations::fixture::Channel;
use crate::online::import::old_server::{DATABASE, OldServer, Running};
use crate::online::import::{CLOSED, LOGICAL, channel, import};
use crate::online::{Failpoints, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_that_is_stopped_before_the_switch_is_fully_undone() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let app = channel(&fleet).await?;
    let old = OldServer::start(LOGICAL)?;
    old.create_customer("")?;
    for signal in [Signal::INT, Signal::TERM] {
        let (running, _) = follow(&app, &old, "").await?;
        running.signal(signal)?;
        running.expect(130, &["interrupted"]).await?;
        expect_undone(&app, &old)?;
    }
    let (running, id) = follow(&app, &old, "").await?;
    running.signal(Signal::HUP)?;
    app.expect(&format!("op cancel {id}"), 0, &[])?;
    running.expect(8, &["CANCELLED"]).await?;
    expect_undone(&app, &old)?;

    let wal = "SELECT pg_logical_emit_message(true, 'x', repeat('x', 25000000))";
    for (sql, flags, reason) in [
        ("ALTER TABLE invoice ADD late int", "", "SCHEMA_CHANGED_DURING_MOVE"),
        ("INSERT INTO flyway_schema_history VALUES (2)", "", "migration history"),
        (wal, "--max-retained-wal 20MB", "--max-retained-wal"),
    ] {
        let (running, id) = follow(&app, &old, flags).await?;
        // Keep a transaction open on the source, which makes the replication slot retain all later WAL. The
        // `--max-retained-wal` case needs this to exceed its limit.
        let mut open = PgConnection::connect(&old.url()).await?;
        sqlx::raw_sql("BEGIN; INSERT INTO event VALUES (0, '')").execute(&mut open).await?;
        old.sql(DATABASE, sql)?;
        running.prints("stopping the import").await?;
        open.close().await?;
        running.expect(8, &[reason]).await?;
        if sql.starts_with("ALTER") {
            let ended = tenants::ended(fleet.api(), &id, TIMEOUT).await?;
            ensure!(ended.detail.contains("table public.invoice was altered"), "{ended:?}");
        }
        expect_undone(&app, &old).context(sql)?;
    }
    leftovers_are_removed_only_after_a_kill(&app, &old).await?;
    drop(app);
    fleet.shutdown().await
}

async fn leftovers_are_removed_only_after_a_kill(app: &Channel<'_>, old: &OldServer) -> Result<()> {
    let clean_up = format!("tenant import --from {} --clean-up", old.url());
    for is_next_run in [false, true] {
        let (running, id) = follow(app, old, "").await?;
        app.expect(&clean_up, 4, &["is still running"])?;
        let second = Running::start(&mut import(app, "second", &old.url(), ""))?;
        second.expect(4, &["is still running"]).await?;
        ensure!(old.leftovers()? == "1|1|1");

        running.signal(Signal::KILL)?;
        let ended = tenants::ended(app.fleet.api(), &id, TIMEOUT).await?;
        ensure!(ended.state() == State::Undone && ended.reason == "IMPORT_INTERRUPTED", "{ended:?}");
        until("the slot to be dropped", TIMEOUT, async || Ok((old.leftovers()? == "1|1|0").then_some(())))
            .await?;
        if is_next_run {
            let next = Running::start(&mut import(app, "acme", &old.url(), ""))?;
            next.expect(0, &["removed the publication"]).await?;
            let reopen = format!(
                "ALTER DATABASE \"{DATABASE}\" ALLOW_CONNECTIONS true; ALTER DATABASE \"{DATABASE}\" RESET ALL"
            );
            old.sql("postgres", &reopen)?;
        } else {
            app.expect(&format!("{clean_up} --dry-run"), 0, &["would be removed"])?;
            ensure!(old.leftovers()? == "1|1|0");
            app.expect(&clean_up, 0, &["removed the publication"])?;
            app.expect(&clean_up, 0, &["nothing to remove"])?;
        }
        old.expect_untouched()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_source_is_reopened_only_if_the_import_is_undone() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let fleet = failpoints.enable(small_fleet().regions(["vn"])).start().await?;
    let app = channel(&fleet).await?;
    let old = OldServer::start(LOGICAL)?;
    old.create_customer("")?;

    // The import's role cannot terminate a superuser's session. The import therefore does not close the source while
    // a superuser is connected.
    let (running, id) = follow(&app, &old, "").await?;
    let url =
        format!("postgresql:///{DATABASE}?host={}&port={}&user=postgres", old.folder().display(), old.port);
    let superuser = PgConnection::connect(&url).await?;
    failpoints.set("finish_copy forward before")?;
    app.expect("tenant switch acme --no-wait", 0, &[])?;
    let waits = |found: &serde_json::Value| found.to_string().contains("of role postgres");
    app.eventually(&format!("op get {id}"), waits).await?;
    ensure!(old.state()? == "t|");
    superuser.close().await?;

    failpoints.reached().await?;
    ensure!(old.state()? == CLOSED);
    app.expect(&format!("op cancel {id} --no-wait"), 0, &[])?;
    failpoints.release()?;
    running.expect(8, &["reopened"]).await?;
    expect_undone(&app, &old)?;

    failpoints.set("finish_copy forward before")?;
    let running = Running::start(&mut import(&app, "acme", &old.url(), "--max-pause 5s"))?;
    failpoints.reached().await?;
    running.prints("not active within --max-pause").await?;
    until("an open source", TIMEOUT, async || Ok((old.state()? == "t|").then_some(()))).await?;
    failpoints.release()?;
    running.expect(8, &["PAUSE_TOO_LONG", "reopened"]).await?;
    expect_undone(&app, &old)?;

    failpoints.set("finish_copy forward before")?;
    let running = Running::start(&mut import(&app, "acme", &old.url(), ""))?;
    failpoints.reached().await?;
    let node = fleet.node(1)?;
    node.pause();
    running.signal(Signal::TERM)?;
    let ended = running.expect(9, &["stays closed", "reeve op get", "ALLOW_CONNECTIONS true"]).await;
    node.resume();
    ended?;
    ensure!(old.state()? == CLOSED);
    app.expect(&format!("tenant import --from {} --clean-up", old.url()), 4, &["is closed"])?;
    failpoints.release()?;
    old.sql("postgres", &format!("ALTER DATABASE \"{DATABASE}\" ALLOW_CONNECTIONS true"))?;
    ensure!(old.leftovers()? == "0|0|0");
    drop(app);
    fleet.shutdown().await
}

/// Starts an import with `--switch manual`, and waits until the import is ready to switch.
async fn follow(app: &Channel<'_>, old: &OldServer, flags: &str) -> Result<(Running, String)> {
    let mut running =
        Running::start(&mut import(app, "acme", &old.url(), &format!("--switch manual {flags}")))?;
    let id = running.ready(app).await?;
    Ok((running, id))
}

fn expect_undone(app: &Channel<'_>, old: &OldServer) -> Result<()> {
    app.expect("tenant get acme", 3, &[])?;
    old.expect_untouched()
}
