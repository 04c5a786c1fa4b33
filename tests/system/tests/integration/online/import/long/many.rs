//! Imports of many databases from one server, with a rehearsal before and a way back afterwards.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use rustix::process::Signal;
use sqlx::{Connection, PgConnection};

use crate::backups::fixture::small_fleet;
use crate::migrations::fixture::Channel;
use crate::online::import::old_server::{ENCODED_PASSWORD, OldServer, Running, SCHEMA};
use crate::online::import::{LOGICAL, channel};

const DATABASES: usize = 20;
const ZONE: &str = "Asia/Tokyo";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_written_databases_are_imported_from_a_default_server_with_one_command() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let app = channel(&fleet).await?;
    let old = with_databases(DATABASES)?;
    // Eight jobs would need sixteen WAL senders, and the server has ten.
    let command = format!("{} --follow --jobs 8", import_all(&old));

    let writers = try_join_all((0..DATABASES).map(|number| write_until_closed(&old, number)));
    let import = async {
        let running = Running::start(&mut app.admin.command(&command))?;
        running.prints("queued for the server's WAL senders").await?;
        running.signal(Signal::HUP)?;
        for number in 0..DATABASES {
            running.prints(&format!("shop-{number}: imported, paused")).await?;
        }
        running.expect(0, &["PAUSED"]).await
    };
    let (acknowledged, _) = tokio::try_join!(writers, import)?;

    for (number, last) in acknowledged.into_iter().enumerate() {
        let found = format!("SELECT count(*) FROM invoice WHERE id <= {last}");
        app.expect_sql(&format!("shop-{number}"), &found, &last.to_string()).await?;
    }
    app.expect("tenant get shop-0", 0, &[ZONE])?;
    let log = std::fs::read_to_string(old.folder().join("log"))?;
    ensure!(!log.contains("max_wal_senders"), "{log}");
    let left = "SELECT (SELECT count(*) FROM pg_replication_slots), \
        (SELECT count(*) FROM pg_database WHERE datname ~ '^shop' AND datallowconn)";
    ensure!(old.sql("postgres", left)? == "0|0");
    let repeated = app.expect(&command, 0, &[])?;
    ensure!(repeated.contains("shop_19 shop-19 imported earlier"), "{repeated}");
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rehearsal_is_a_copy_and_only_an_unwritten_tenant_goes_back() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let app = channel(&fleet).await?;
    app.push(&[("2_paid.sql", "ALTER TABLE invoice ADD paid date")])?;
    let old = with_databases(2)?;
    let import = import_all(&old);
    app.expect(&format!("{import} --rehearse"), 0, &[])?;
    app.expect("tenant copies", 0, &["shop-0-test", "shop-1-test"])?;

    app.expect(&format!("{import} --follow --migrate"), 0, &["--go-back can no longer check"])?;
    app.expect_sql("shop-0", "SELECT count(*), count(paid) FROM invoice", "1|0").await?;
    let rehearsal = format!("tenant import shop-0-test --from {}/shop_0 --go-back", server_url(&old));
    app.expect(&rehearsal, 4, &["a copy or a rehearsal"])?;
    for (write, code, text) in [
        ("UPDATE invoice SET paid = now()", 4, "public.invoice.paid"),
        ("UPDATE invoice SET paid = NULL; DELETE FROM cache", 4, "public.cache"),
    ] {
        sqlx::raw_sql(write).execute(&app.pool("shop-1").await?).await?;
        go_back(&app, &old, 1, code, text)?;
        expect_live(&app, &old, 1, "active", "f")?;
    }
    go_back(&app, &old, 1, 4, "a migration since the import may be the cause")?;
    // In both cases, the tenant has no value that its source lacks.
    for (change, text) in [
        ("ALTER TABLE cache RENAME TO jobs", "public.cache (only in the source)"),
        (
            "ALTER TABLE jobs RENAME TO cache; INSERT INTO cache VALUES ('k'); ALTER TABLE invoice DROP amount",
            "public.invoice.amount (only in the source)",
        ),
    ] {
        app.sql("shop-1", change).await?;
        go_back(&app, &old, 1, 4, text)?;
    }
    go_back(&app, &old, 0, 0, "were the same")?;
    expect_live(&app, &old, 0, "suspended", "t")?;
    old.sql("shop_0", "INSERT INTO invoice (name) VALUES ('back')")?;
    go_back(&app, &old, 0, 0, "is live")?;
    // The reopened source names no import, and this address is not the tenant's label. Only the id matches.
    let alias = server_url(&old).replace("127.0.0.1", "localhost");
    app.expect(&format!("tenant import shop-0 --from {alias}/shop_0 --go-back"), 0, &["is live"])?;
    drop(app);
    fleet.shutdown().await
}

/// A server with PostgreSQL's default limits, and the databases `shop_0`, `shop_1` and so on.
fn with_databases(count: usize) -> Result<OldServer> {
    let old = OldServer::start(&format!("{LOGICAL}\ntimezone = '{ZONE}'"))?;
    old.create_customer("")?;
    for number in 0..count {
        old.sql("postgres", &format!("CREATE DATABASE shop_{number} OWNER app"))?;
        let rows = "INSERT INTO invoice (name) VALUES ('first'); INSERT INTO cache VALUES ('k')";
        old.sql(&format!("shop_{number}"), &format!("SET ROLE app; {SCHEMA} {rows}"))?;
    }
    Ok(old)
}

fn server_url(old: &OldServer) -> String {
    format!("postgresql://app:{ENCODED_PASSWORD}@127.0.0.1:{}", old.port)
}

fn import_all(old: &OldServer) -> String {
    format!(
        "tenant import --from {} --databases shop_* --domain-template {{slug}}.example \
         --region vn --channel app --schema-version 1",
        server_url(old)
    )
}

/// Inserts rows until the import closes the database. Returns the id of the last row whose commit was acknowledged.
async fn write_until_closed(old: &OldServer, number: usize) -> Result<i32> {
    let mut session = PgConnection::connect(&format!("{}/shop_{number}", server_url(old))).await?;
    let mut acknowledged = None;
    let insert = "INSERT INTO invoice (name) VALUES ('grün') RETURNING id";
    while let Ok(ids) = sqlx::query_scalar::<_, i32>(insert).fetch_all(&mut session).await {
        acknowledged = ids.first().copied();
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    acknowledged.context("no write succeeded")
}

fn go_back(app: &Channel<'_>, old: &OldServer, number: usize, code: i32, text: &str) -> Result<()> {
    let command = format!("tenant import shop-{number} --from {}/shop_{number} --go-back", server_url(old));
    app.expect(&command, code, &[text]).map(drop)
}

fn expect_live(
    app: &Channel<'_>,
    old: &OldServer,
    number: usize,
    state: &str,
    source_is_open: &str,
) -> Result<()> {
    let tenant = app.admin.json(&format!("tenant get shop-{number}"), 0)?;
    ensure!(tenant["state"] == state, "{tenant}");
    let query = format!("SELECT datallowconn FROM pg_database WHERE datname = 'shop_{number}'");
    ensure!(old.sql("postgres", &query)? == source_is_open);
    Ok(())
}
