//! Takes twenty databases with Prisma and Flyway histories through adoption, a rollout, a restore, a move and a
//! release, while one shared login writes to them.
//!
//! Prisma's own engine migrates its databases. Flyway does not run here: `flyway` writes the table that it would.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions, Connection};
use tokio::process::Command;
use tokio::task::JoinHandle;

use crate::external::adoption::team::{APP, PASSWORD, Team};
use crate::external::life_cycle::{NO_CONNECT, is_refused, write};
use crate::external::{Channel, External, OWN_GROUP, Options, PATIENT};
use crate::migrations::fixture::interop_libraries;

const PER_TOOL: usize = 10;
const MIGRATIONS: [(&str, &str); 3] = [
    ("init", PATIENT),
    ("phone", "ALTER TABLE patient ADD phone text; CREATE INDEX ON patient (phone);"),
    ("ward", "CREATE TYPE wing AS ENUM ('east'); CREATE TABLE ward (id serial PRIMARY KEY, wing wing);"),
];
const FLYWAY_HISTORY: &str = "CREATE TABLE flyway_schema_history (installed_rank int NOT NULL, version varchar(50), \
        description varchar(200) NOT NULL, type varchar(20) NOT NULL, script varchar(1000) NOT NULL, checksum integer, \
        installed_by varchar(100) NOT NULL, installed_on timestamp NOT NULL DEFAULT now(), \
        execution_time integer NOT NULL, success boolean NOT NULL); \
    ALTER TABLE flyway_schema_history ADD CONSTRAINT flyway_schema_history_pk PRIMARY KEY (installed_rank); \
    CREATE INDEX flyway_schema_history_s_idx ON flyway_schema_history (success);";
const RESTORED: &str = "prisma_0";
const MOVED: [&str; 2] = ["prisma_1", "flyway_1"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_databases_lose_no_row_and_fail_no_request_from_adoption_to_release() -> Result<()> {
    let external = External::start(Options { own_group: true, ..Options::default() }).await?;
    let team = Team(&external.provider);
    team.create_owner(APP).await?;
    let channels = [prisma(&external, team).await?, flyway(&external, team).await?];
    let app = &channels[0];
    app.expect("backup policy --every off", 0, &[])?;
    let mut writers = BTreeMap::new();
    for database in channels.iter().flat_map(|channel| databases(channel.name)) {
        writers.insert(database.clone(), Writer::start(team.login(APP, &database), 0));
    }

    for channel in &channels {
        let name = channel.name;
        let versions = |version: fn(usize) -> usize| {
            let each: Vec<String> = (0..PER_TOOL).map(|at| format!("{name}-{at}={}", version(at))).collect();
            each.join(" ")
        };
        let flags = "--domain-template {slug}.example --allow-region eu";
        app.expect(
            &format!("tenant adopt --databases {name}_* --channel {name} {flags}"),
            0,
            &["10 adopted"],
        )?;
        channel.expect_versions(&versions(first_version))?;
        app.expect(&format!("rollout start {name} --wait"), 0, &[])?;
        channel.expect_versions(&versions(|_| MIGRATIONS.len()))?;
        app.expect(&format!("schema drift {name}"), 0, &["0 drifted"])?;
        for database in databases(name) {
            team.run(APP, &database, "INSERT INTO ward (wing) VALUES ('east')").await?;
        }
    }

    // A restore discards what was written after the backup, so this database's writer pauses.
    let written = writers.remove(RESTORED).context(RESTORED)?.stop().await?;
    let slug = slug_of(RESTORED);
    app.expect(&format!("backup create {slug}"), 0, &[])?;
    team.run(APP, RESTORED, "DELETE FROM patient").await?;
    app.expect(&format!("restore {slug} --backup latest --confirm {slug}"), 0, &[])?;
    writers.insert(RESTORED.to_owned(), Writer::start(team.login(APP, RESTORED), written));
    app.expect(&format!("restore discard {slug} --confirm {slug}"), 0, &[])?;

    for database in MOVED {
        let (slug, written) = (slug_of(database), writers.remove(database).context(database)?.stop().await?);
        let moving = format!("tenant move {slug} --to {OWN_GROUP} --offline");
        app.expect(&moving, 4, &["seal"])?;
        app.expect(&format!("tenant seal {slug} --force"), 0, &["1 sealed"])?;
        is_refused(&team.login(APP, database), NO_CONNECT).await?;
        write(app, &slug, "sealed").await?;
        app.expect(&moving, 0, &[])?;
        write(app, &slug, "moved").await?;
        app.expect_sql(&slug, "SELECT count(*) FROM patient", &(written + 2).to_string()).await?;
    }

    app.expect("tenant release --all", 0, &["18 released"])?;
    let mut counts = Vec::new();
    for (database, writer) in writers {
        counts.push((writer.stop().await.context(database.clone())?, database));
    }
    for (written, database) in counts {
        team.expect(APP, &database, "SELECT count(*) FROM patient", &written.to_string()).await?;
        let (tool, _) = database.split_once('_').context("a name without its tool")?;
        team.expect_same_schema(&database, &format!("expected_{tool}")).await?;
    }
    let history = "SELECT string_agg(script, ' ' ORDER BY installed_rank) FROM flyway_schema_history";
    team.expect(APP, "flyway_0", history, "V1__init.sql V2__phone.sql V3__ward.sql").await?;
    app.write(&[("20260104_beds/migration.sql", "ALTER TABLE ward ADD beds int;")])?;
    let output = deploy(app, team, 4, &[RESTORED.to_owned()]).await?;
    ensure!(output.trim() == "applied [20260104_beds]", "{output}");
    drop(channels);
    external.fleet.shutdown().await
}

fn databases(tool: &str) -> Vec<String> {
    (0..PER_TOOL).map(|at| format!("{tool}_{at}")).collect()
}

fn slug_of(database: &str) -> String {
    database.replace('_', "-")
}

/// The version at which a tool's database number `at` is adopted.
fn first_version(at: usize) -> usize {
    at % MIGRATIONS.len() + 1
}

/// The databases of a tool, each with its version. `expected_TOOL` has every migration, and is never adopted.
fn with_versions(tool: &str) -> Vec<(String, usize)> {
    let adopted = databases(tool).into_iter().enumerate().map(|(at, name)| (name, first_version(at)));
    adopted.chain([(format!("expected_{tool}"), MIGRATIONS.len())]).collect()
}

async fn prisma<'a>(external: &'a External, team: Team<'_>) -> Result<Channel<'a>> {
    let channel = Channel::unpushed(&external.fleet, "prisma").await?;
    for (at, (name, sql)) in MIGRATIONS.into_iter().enumerate() {
        channel.write(&[(format!("2026010{}_{name}/migration.sql", at + 1).as_str(), sql)])?;
    }
    channel.push(&[])?;
    let mut by_version: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for (database, version) in with_versions("prisma") {
        team.create_database(&database, APP, "SELECT").await?;
        by_version.entry(version).or_default().push(database);
    }
    for (version, databases) in by_version {
        deploy(&channel, team, version, &databases).await?;
    }
    Ok(channel)
}

/// Has Prisma's engine apply the first `count` migrations of the channel's folder, and returns its output.
async fn deploy(channel: &Channel<'_>, team: Team<'_>, count: usize, databases: &[String]) -> Result<String> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/interop/migrations/prisma/deploy.cjs");
    let port = team.0.postgres().port();
    let url = |database: &String| {
        format!("postgres://{APP}:{PASSWORD}@127.0.0.1:{port}/{database}?sslmode=no-verify")
    };
    let mut node = Command::new("node");
    node.arg(script).arg(channel.folder()).arg(count.to_string()).args(databases.iter().map(url));
    let ran = node.env("NODE_PATH", format!("{}/node_modules", interop_libraries()?)).output().await?;
    ensure!(ran.status.success(), "{ran:?}");
    Ok(String::from_utf8(ran.stdout)?)
}

async fn flyway<'a>(external: &'a External, team: Team<'_>) -> Result<Channel<'a>> {
    let channel = Channel::unpushed(&external.fleet, "flyway").await?;
    let mut steps = vec![FLYWAY_HISTORY.to_owned()];
    for (at, (name, sql)) in MIGRATIONS.into_iter().enumerate() {
        let version = at + 1;
        let script = format!("V{version}__{name}.sql");
        channel.write(&[(script.as_str(), sql)])?;
        // Flyway's checksum is the CRC-32 of a file's lines, and each of these files has one line.
        let mut crc = flate2::Crc::new();
        crc.update(sql.as_bytes());
        steps.push(format!(
            "{sql} INSERT INTO flyway_schema_history \
             VALUES ({version}, '{version}', '{name}', 'SQL', '{script}', {}, current_user, now(), 1, true);",
            crc.sum() as i32
        ));
    }
    channel.push(&[])?;
    for (database, version) in with_versions("flyway") {
        team.create_database(&database, APP, &steps[..=version].concat()).await?;
    }
    Ok(channel)
}

/// An application that inserts rows through its old URL, and often reconnects. It gives up at its first error.
struct Writer {
    is_done: Arc<AtomicBool>,
    task: JoinHandle<Result<usize>>,
}

impl Writer {
    /// `written` is the number of rows that the table has.
    fn start(login: PgConnectOptions, written: usize) -> Writer {
        let is_done = Arc::new(AtomicBool::new(false));
        Writer { task: tokio::spawn(insert_rows(login, written, is_done.clone())), is_done }
    }

    /// Returns the number of acknowledged rows. Fails if a request has failed.
    async fn stop(self) -> Result<usize> {
        self.is_done.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

async fn insert_rows(login: PgConnectOptions, mut written: usize, is_done: Arc<AtomicBool>) -> Result<usize> {
    let mut session = login.connect().await.context("the first login")?;
    loop {
        let inserted = sqlx::query("INSERT INTO patient (name) VALUES ('old')").execute(&mut session).await;
        inserted.with_context(|| format!("the insert after {written} rows"))?;
        written += 1;
        if is_done.load(Ordering::Relaxed) {
            session.close().await?;
            return Ok(written);
        }
        if written.is_multiple_of(25) {
            session.close().await?;
            session = login.connect().await.with_context(|| format!("the login after {written} rows"))?;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
