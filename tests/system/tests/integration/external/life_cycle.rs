//! Tests a tenant's life cycle on an external server: maintenance, suspension, migrations, password rotation, personal
//! logins and deletion.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reeve_local::until;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, PgConnection};

use crate::external::{Channel, External, GROUP, Options, TIMEOUT};
use crate::migrations::canary;
use crate::migrations::fixture::pool;

pub(super) const NO_CONNECT: &str = "42501";

/// Returns a copy of a tenant's current connection options. Tests use the copy to imitate a service that keeps old
/// credentials and never asks the registry again.
pub(super) async fn kept_login(app: &Channel<'_>, slug: &str) -> Result<PgConnectOptions> {
    Ok((*app.pool(slug).await?.connect_options()).clone())
}

/// Points a kept login directly at another server, instead of at the client's relay.
pub(super) fn at_port(login: PgConnectOptions, port: u16) -> PgConnectOptions {
    login.port(port).ssl_mode(PgSslMode::Require)
}

/// Waits until PostgreSQL refuses the login with this SQLSTATE.
pub(super) async fn is_refused(login: &PgConnectOptions, sqlstate: &str) -> Result<()> {
    until("a refused login", TIMEOUT, async || match login.connect().await {
        Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(sqlstate) => Ok(Some(())),
        other => bail!("{:?}", other.map(drop)),
    })
    .await
}

pub(super) async fn is_ended(session: &mut PgConnection) -> Result<()> {
    until("the end of a session", TIMEOUT, async || {
        Ok(sqlx::raw_sql("SELECT 1").execute(&mut *session).await.err().map(drop))
    })
    .await
}

/// Inserts a row as the tenant's service, and retries until that succeeds.
pub(super) async fn write(app: &Channel<'_>, slug: &str, name: &str) -> Result<()> {
    until("a write", TIMEOUT, async || {
        let insert = sqlx::query("INSERT INTO patient (name) VALUES ($1)").bind(name);
        insert.execute(&pool(&app.service, slug).await?).await?;
        Ok(Some(()))
    })
    .await
}

/// Waits until the tenant's service reads exactly these names.
pub(super) async fn expect_names(app: &Channel<'_>, slug: &str, expected: &str) -> Result<()> {
    until("the tenant's rows", TIMEOUT / 4, async || {
        let names = sqlx::query_scalar("SELECT coalesce(string_agg(name, ' ' ORDER BY id), '') FROM patient");
        let names: String = names.fetch_one(&pool(&app.service, slug).await?).await?;
        ensure!(names == expected, "{slug} has {names:?}, expected {expected:?}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_created_suspended_migrated_deleted_and_erased() -> Result<()> {
    let external = External::start(Options::default()).await?;
    let app = external.app(&["hue", "vinh"]).await?;
    is_maintained_without_a_superuser(&app).context("maintenance")?;
    write(&app, "hue", "An").await?;
    is_blocked_and_admitted_again(&external, &app).await.context("admission")?;
    migrates(&external, &app).await.context("migrations")?;
    canary::is_watched_in_the_servers_counters(&external.fleet).await.context("the canary")?;
    has_personal_logins(&app).context("personal logins")?;

    let id = external.id("hue")?;
    app.expect("tenant delete hue --confirm hue", 0, &[])?;
    app.expect("tenant undelete hue", 0, &[])?;
    expect_names(&app, "hue", "An").await?;
    let ids = format!("^({id}|{})", external.id("hue")?);
    app.expect("tenant delete hue --no-backup --confirm hue", 0, &[])?;
    app.expect("tenant erase hue --confirm hue", 0, &[])?;
    let left = format!(
        "SELECT datname FROM pg_database WHERE datname ~ '{ids}' UNION SELECT rolname FROM pg_roles WHERE rolname ~ '{ids}'"
    );
    let left = external.provider.sql("postgres", &left).await?;
    ensure!(left.is_empty(), "{left}");
    write(&app, "vinh", "Binh").await?;
    external.expect_foreign_unchanged().await?;
    drop(app);
    external.fleet.shutdown().await
}

fn is_maintained_without_a_superuser(app: &Channel<'_>) -> Result<()> {
    app.expect("maintain vacuum vinh --freeze --analyze", 0, &["vacuumed", "left to autovacuum"])?;
    app.expect("maintain reindex vinh --table patient", 0, &["rebuilt 1 of 1"])?;
    app.expect("maintain check vinh", 2, &["external group"])?;
    Ok(())
}

async fn is_blocked_and_admitted_again(external: &External, app: &Channel<'_>) -> Result<()> {
    let (login, other) = (kept_login(app, "hue").await?, kept_login(app, "vinh").await?);
    is_refused(&login.clone().database(&external.id("vinh")?), NO_CONNECT).await?;

    let (mut session, mut others) = (login.connect().await?, other.connect().await?);
    app.expect("tenant suspend hue", 0, &[])?;
    is_refused(&login, NO_CONNECT).await?;
    is_ended(&mut session).await?;
    sqlx::raw_sql("SELECT 1").execute(&mut others).await?;
    let id = external.id("hue")?;
    external.provider.sql("postgres", &format!("GRANT CONNECT ON DATABASE {id} TO {id}")).await?;
    is_refused(&login, NO_CONNECT).await.context("after a grant by hand")?;
    app.expect("tenant resume hue", 0, &[])?;
    expect_names(app, "hue", "An").await?;

    app.expect(&format!("group fence {GROUP} --confirm {GROUP}"), 0, &[])?;
    is_refused(&other, NO_CONNECT).await?;
    is_ended(&mut others).await?;
    app.expect(&format!("group unfence {GROUP}"), 0, &[])?;
    expect_names(app, "vinh", "").await
}

async fn migrates(external: &External, app: &Channel<'_>) -> Result<()> {
    app.roll_out(&[("2_ward.sql", "CREATE TABLE ward (id int PRIMARY KEY);")], "", 0, &[])?;
    app.expect_versions("hue=2 vinh=2")?;
    app.expect("schema drift app", 0, &[])?;
    external.sql("vinh", "ALTER TABLE ward ADD by_hand text").await?;
    let (code, output) = app.admin.code_and_output("schema drift app")?;
    ensure!(code != Some(0) && output.contains("by_hand"), "{output}");

    // `rollout exec` runs psql, which reaches PostgreSQL through the agent's local relay. PostgreSQL offers SCRAM
    // channel binding, but psql's connection to the relay has no TLS, so libpq would fail on that offer. This checks
    // that the relay does not pass the offer on.
    let mut exec = app.admin.command("rollout exec code --timeout 120s --name 1.0");
    let ran = exec.args(["--", "psql", "-Xc", "CREATE TABLE made_by_a_tool (id int)"]).output()?;
    ensure!(ran.status.success(), "{ran:?}");
    app.expect("tenant create coded --region vn --channel code", 0, &[])?;
    ensure!(external.sql("coded", "SELECT count(*) FROM made_by_a_tool").await? == "0");
    Ok(())
}

fn has_personal_logins(app: &Channel<'_>) -> Result<()> {
    for (access, sql, succeeds, text) in [
        ("--read-only", "SELECT name FROM patient", true, "An"),
        (
            "--read-only",
            "SET default_transaction_read_only = off; COMMIT; DELETE FROM patient",
            false,
            "permission denied",
        ),
        ("--read-write", "UPDATE patient SET name = name", true, "UPDATE 1"),
    ] {
        let mut psql = app.admin.command(&format!("psql hue {access} --reason test"));
        let ran = psql.args(["--", "-XAtc", sql]).output()?;
        let output = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
        ensure!(ran.status.success() == succeeds && output.contains(text), "{sql}: {output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_causes_no_failed_transaction_and_also_applies_to_the_replica() -> Result<()> {
    let options = Options { reader: true, ..Options::default() };
    let external = External::start(options).await?;
    let app = external.app(&["hue"]).await?;
    let has_reader = async |wanted: bool| {
        until("the reader endpoint", TIMEOUT, async || {
            let server = external.fleet.group(GROUP).await?.external.context("not external")?;
            Ok((server.readers.is_empty() != wanted).then_some(()))
        })
        .await
    };
    has_reader(true).await?;
    let reader_port = external.provider.replica().context("no replica")?.port();
    let first = kept_login(&app, "hue").await?;
    let mut reading = at_port(first.clone(), reader_port).connect().await?;

    let create = "SELECT lo_from_bytea(n, 'scan') FROM generate_series(1, 1500) AS n";
    sqlx::raw_sql(create).execute(&app.pool("hue").await?).await?;

    let is_done = AtomicBool::new(false);
    let load = async {
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            let mut transaction = pool(&app.service, "hue").await?.begin().await?;
            sqlx::raw_sql("INSERT INTO patient (name) VALUES ('load')").execute(&mut *transaction).await?;
            tokio::time::sleep(Duration::from_millis(10)).await;
            transaction.commit().await?;
            count += 1;
        }
        anyhow::Ok(count)
    };
    let rotations = async {
        for _ in 0..2 {
            let rotate = app.admin.command("secret rotate hue --timeout 120s");
            let ran = tokio::process::Command::from(rotate).output().await?;
            ensure!(ran.status.success(), "{ran:?}");
        }
        is_done.store(true, Ordering::Relaxed);
        Ok(())
    };
    let (count, ()) = tokio::try_join!(load, rotations)?;
    ensure!(count > 0 && external.sql("hue", "SELECT count(*) FROM patient").await? == count.to_string());
    is_refused(&first, "28P01").await?;
    is_ended(&mut reading).await?;

    let current = at_port(kept_login(&app, "hue").await?, reader_port);
    let mut reading = current.connect().await?;
    app.expect("tenant suspend hue", 0, &[])?;
    is_ended(&mut reading).await?;
    is_refused(&current, NO_CONNECT).await?;
    app.expect("secret rotate hue --leaked", 0, &[])?;
    app.expect("isolation test hue", 10, &["hue UNPROVED", "the tenant is blocked"])?;
    app.expect("tenant resume hue", 0, &[])?;
    write(&app, "hue", "An").await?;
    let read = sqlx::query_scalar("SELECT count(lo_get(oid)) FROM pg_largeobject_metadata");
    let read: i64 = read.fetch_one(&app.pool("hue").await?).await?;
    ensure!(
        read == 1500,
        "after the rotations, the current login can read {read} large objects instead of 1500"
    );

    let replica = external.provider.replica().context("no replica")?;
    replica.ask("postgres", "SELECT pg_promote()").await?;
    has_reader(false).await.context("a promoted replica")?;
    drop(app);
    external.fleet.shutdown().await
}
