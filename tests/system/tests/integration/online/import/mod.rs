//! Tests of `reeve tenant import --follow`, which imports a database from a server that Reeve does not run.

mod long;
pub(super) mod old_server;
mod writes;

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};
use sqlx::{Connection, PgConnection};

use self::old_server::{DATABASE, OldServer, Running, SCHEMA};
use super::TIMEOUT;
use crate::backups::fixture::small_fleet;
use crate::migrations::fixture::Channel;

const LOGICAL: &str = "wal_level = logical";
const CLOSED: &str = "f|{default_transaction_read_only=on}";
const CONTENTS: &str = "SELECT (SELECT md5(convert_to(string_agg(i::text, ',' ORDER BY id), 'UTF8')) FROM invoice i), \
    (SELECT md5(convert_to(string_agg(e::text, ',' ORDER BY invoice), 'UTF8')) FROM event e), \
    (SELECT count(*) FROM cache), (SELECT count FROM total), (SELECT last_value FROM invoice_id_seq)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_is_imported_while_it_takes_writes() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let app = channel(&fleet).await?;
    let old = OldServer::start("")?;
    old.create_customer("")?;
    needs_are_listed_with_their_remedies(&app, &old).await.context("needs")?;
    a_rehearsal_keeps_the_tables_own_identities(&app, &old).await.context("rehearsal")?;
    writes::a_repeated_import_notices_later_writes(&app, &old).context("repeated")?;
    no_write_is_lost(&app, &old, import(&app, "acme", &old.url(), "--switch manual")).await?;
    app.expect("isolation scan --all", 0, &[])?;
    app.expect("schema drift app --tenant acme", 0, &[])?;
    drop(app);
    fleet.shutdown().await
}

async fn channel(fleet: &Fleet) -> Result<Channel<'_>> {
    Channel::new(fleet, "app", &[("1_init.sql", SCHEMA)]).await
}

fn import(app: &Channel<'_>, slug: &str, url: &str, flags: &str) -> Command {
    let words = format!(
        "tenant import {slug} --region vn --channel app --domain {slug}.example --schema-version 1 --from {url} \
         --follow {flags}"
    );
    app.admin.command(words.trim_end())
}

async fn needs_are_listed_with_their_remedies(app: &Channel<'_>, old: &OldServer) -> Result<()> {
    let obstacles = "ALTER ROLE app NOREPLICATION; CREATE ROLE billing LOGIN; ALTER TABLE event OWNER TO billing; \
        ALTER TABLE invoice ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY";
    old.sql(DATABASE, obstacles)?;
    let other_url =
        format!("postgresql:///{DATABASE}?host={}&port={}&user=billing", old.folder().display(), old.port);
    let other = PgConnection::connect(&other_url).await?;
    let remedies = [
        "ALTER ROLE app REPLICATION",
        "GRANT billing TO app",
        "ALTER ROLE app BYPASSRLS",
        "ALTER SYSTEM SET wal_level = logical",
    ];
    let refused = Running::start(&mut import(app, "acme", &old.url(), ""))?;
    let output = refused.expect(4, &remedies).await?;
    ensure!(output.contains("pg_signal_backend TO app") && output.contains("public.invoice"));
    old.expect_untouched()?;
    other.close().await?;

    for remedy in remedies {
        old.sql("postgres", remedy)?;
    }
    old.run("")?;
    old.sql(DATABASE, "CREATE POLICY positive ON invoice USING (amount >= 0)")?;
    old.sql(DATABASE, "SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')")?;
    let listed = [
        "debezium (needs --accept-data-loss)",
        "✓ wal_level",
        "REPLICA IDENTITY FULL",
        "public.event",
        "loaded into a scratch database",
        "nothing was changed",
    ];
    let dry_run = Running::start(&mut import(app, "acme", &old.url(), "--dry-run"))?;
    dry_run.expect(0, &listed).await?;
    let refused = Running::start(&mut import(app, "acme", &old.url(), ""))?;
    refused.expect(4, &["debezium (--accept-data-loss)"]).await?;
    old.sql(DATABASE, "SELECT pg_drop_replication_slot('debezium')")?;
    let as_in_the_channel = "DROP POLICY positive ON invoice; \
        ALTER TABLE invoice DISABLE ROW LEVEL SECURITY, NO FORCE ROW LEVEL SECURITY";
    old.sql(DATABASE, as_in_the_channel)?;
    old.expect_untouched()
}

/// Imports `acme` while a client writes to the source. Then runs `tenant switch`, and compares the tenant's data with
/// the source's.
async fn no_write_is_lost(app: &Channel<'_>, old: &OldServer, mut command: Command) -> Result<()> {
    let is_switching = AtomicBool::new(false);
    let mut session = PgConnection::connect(&old.url()).await?;
    let write = async {
        let statement = "WITH new AS (INSERT INTO invoice (name) VALUES ('grün') RETURNING id), \
            keyless AS (UPDATE event SET note = md5(note) || 'é' WHERE invoice = 1), \
            unlogged AS (INSERT INTO cache VALUES ('k')) SELECT id FROM new";
        let mut acknowledged = 0;
        loop {
            match sqlx::query_scalar::<_, i32>(statement).fetch_one(&mut session).await {
                Ok(id) => acknowledged = id,
                Err(_) if is_switching.load(Ordering::Relaxed) => return Ok(acknowledged),
                Err(error) => return Err(error).context("a write failed before the switch"),
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    let follow = async {
        let mut running = Running::start(&mut command)?;
        let id = running.ready(app).await?;
        until("applied rows", TIMEOUT, async || {
            let status = super::operation(app, &id).await?.move_status.unwrap_or_default();
            Ok(status.progress.filter(|progress| progress.applied_rows > 0))
        })
        .await?;
        ensure!(old.state()? == "t|" && old.leftovers()? == "1|1|1", "{}", old.leftovers()?);
        old.sql(DATABASE, "REFRESH MATERIALIZED VIEW total")?;
        old.sql(DATABASE, "SELECT pg_create_logical_replication_slot('late', 'pgoutput')")?;
        app.expect("tenant switch acme --no-wait", 0, &[])?;
        until("the switch to wait for the other slot", TIMEOUT, async || {
            let status = super::operation(app, &id).await?.move_status.unwrap_or_default();
            Ok(status.progress.filter(|progress| progress.waiting_for.contains("replication slot late")))
        })
        .await?;
        is_switching.store(true, Ordering::Relaxed);
        old.sql(DATABASE, "SELECT pg_drop_replication_slot('late')")?;
        running.expect(0, &["refuses new sessions"]).await
    };
    let (acknowledged, output) = tokio::try_join!(write, follow)?;

    ensure!(old.state()? == CLOSED, "{}", old.state()?);
    let reopen = output.lines().find(|line| line.contains("ALLOW_CONNECTIONS true"));
    old.sql("postgres", reopen.context("no statement that reopens the source")?)?;
    old.expect_untouched()?;
    app.expect_sql("acme", CONTENTS, &old.sql(DATABASE, CONTENTS)?).await?;
    let found = format!("SELECT count(*) FROM invoice WHERE id <= {acknowledged}");
    app.expect_sql("acme", &found, &acknowledged.to_string()).await?;
    let changed = "SELECT count(*) FROM pg_class WHERE relreplident = 'f'";
    app.expect_sql("acme", changed, "0").await?;
    let next = sqlx::raw_sql("INSERT INTO invoice (name) VALUES ('new')");
    next.execute(&app.pool("acme").await?).await?;
    Ok(())
}

/// Rehearses an import while another import has set `REPLICA IDENTITY FULL` on the source.
async fn a_rehearsal_keeps_the_tables_own_identities(app: &Channel<'_>, old: &OldServer) -> Result<()> {
    let mut following = Running::start(&mut import(app, "waiting", &old.url(), "--switch manual"))?;
    let id = following.ready(app).await?;
    let words = format!(
        "tenant import acme-test --region vn --channel app --schema-version 1 --from {} --rehearse",
        old.url()
    );
    Running::start(&mut app.admin.command(&words))?.expect(0, &["is a copy"]).await?;
    app.expect(&words, 4, &["CLAIM_TAKEN", "delete the earlier rehearsal"])?;
    app.expect("tenant get acme-test -o json", 0, &["source-id"])?;
    app.expect_sql("acme-test", "SELECT count(*) FROM pg_class WHERE relreplident = 'f'", "0").await?;
    app.expect(&format!("op cancel {id}"), 0, &[])?;
    following.expect(8, &["CANCELLED"]).await?;
    old.expect_untouched()
}
