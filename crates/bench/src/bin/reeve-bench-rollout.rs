//! Measures three things:
//!
//! - the rollout of a migration to all tenants, compared with running `psql` in a loop over the same databases
//! - a rollout in which every tenant is already up to date
//! - the creation of a tenant with a long migration history, compared with `createdb` and `psql`

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use futures::{StreamExt, TryStreamExt, stream};
use reeve_client::v1::operation::State;
use reeve_local::{Fleet, fake_agent, program, tenants};
use serde_json::Value;
use tokio::process::Command;

const CHANNEL: &str = "app";
const REGION: &str = "vn";
const CONCURRENCY: usize = 4;
const ROUNDS: usize = 5;
const TENANTS_PER_FAKE_AGENT: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Parser)]
struct Args {
    /// Number of tenants with a real database.
    ///
    /// The rollout is measured first with a tenth of this number, and then with all tenants. Each tenant takes 8 MB of
    /// disk.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(10..))]
    tenants: u16,
    /// Number of tenants in the rollout that has nothing to do.
    ///
    /// These tenants have no real databases.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1..))]
    idle_tenants: u16,
    /// Number of migration files that are applied to a new tenant
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(1..=5_000))]
    history_files: u16,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("1.sql"), "CREATE TABLE patient (name text);")?;
    measure_idle(dir.path(), args.idle_tenants.into()).await?;
    measure_beside_psql(dir.path(), args.tenants.into()).await?;
    measure_new_tenant(args.history_files.into()).await
}

/// Times the creation of a tenant. The baseline is one `psql` process that runs each file in a transaction. Any
/// migration tool has to do at least that much work.
async fn measure_new_tenant(files: usize) -> Result<()> {
    let (dir, scripts) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let mut all = String::new();
    for number in 1..=files {
        let sql = history_file(number);
        std::fs::write(dir.path().join(format!("{number}.sql")), &sql)?;
        all += &format!("BEGIN;\n{sql}COMMIT;\n");
    }
    let fleet = Fleet::builder().regions([REGION]).direct().start().await?;
    let postgres = fleet.postgres("vn-1")?;
    push(&fleet, dir.path()).await?;
    let (mut tenants, mut peers) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let began = Instant::now();
        let tenant = onboard(&fleet, round..round + 1, 1).await?.concat();
        tenants.push(began.elapsed());

        let (database, script) = (format!("by_psql_{round}"), scripts.path().join("all.sql"));
        std::fs::write(&script, format!("\\connect {database}\n{all}"))?;
        let mut psql = Command::new("sh");
        psql.arg("-c").arg(format!("{} -Xq -v ON_ERROR_STOP=1", postgres.psql_hint()));
        psql.stdin(std::fs::File::open(&script)?).current_dir("/");
        let began = Instant::now();
        postgres.ask("postgres", &format!("CREATE DATABASE {database}")).await?;
        ensure!(psql.status().await?.success(), "psql failed");
        peers.push(began.elapsed());

        let relations = "SELECT count(*) FROM pg_class WHERE relnamespace = 'public'::regnamespace";
        let (ours, theirs) =
            (postgres.ask(&tenant, relations).await?, postgres.ask(&database, relations).await?);
        ensure!(ours == theirs, "the tenant has {ours} relations, and psql made {theirs}");
        // Drop the database, or the isolation check would report it as unknown and block the next tenant's creation.
        postgres.ask("postgres", &format!("DROP DATABASE {database}")).await?;
    }
    let (ours, peer) = (median_seconds(tenants), median_seconds(peers));
    println!(
        "a new tenant with {files} files: {ours:.2} s, createdb and psql {peer:.2} s, ratio {:.2}",
        ours / peer
    );
    fleet.shutdown().await
}

/// Returns the SQL of a migration file. Every fifth file creates a table, and the next four files alter that table.
fn history_file(number: usize) -> String {
    let table = format!("table_{}", (number - 1) / 5);
    match number % 5 {
        1 => format!(
            "CREATE TABLE {table} (id bigserial PRIMARY KEY, name text NOT NULL, created timestamptz DEFAULT now());\n\
             CREATE INDEX ON {table} (name);\n"
        ),
        2 => {
            format!("ALTER TABLE {table} ADD note text;\nALTER TABLE {table} ADD amount numeric DEFAULT 0;\n")
        }
        3 => format!(
            "ALTER TABLE {table} ADD owner bigint;\nALTER TABLE {table} ADD FOREIGN KEY (owner) REFERENCES table_0;\n\
             CREATE INDEX ON {table} (owner);\n"
        ),
        4 => format!(
            "UPDATE {table} SET note = '' WHERE note IS NULL;\nALTER TABLE {table} ALTER note SET NOT NULL;\n"
        ),
        _ => format!("ALTER TABLE {table} RENAME name TO title;\n"),
    }
}

async fn measure_beside_psql(dir: &Path, count: usize) -> Result<()> {
    let fleet = Fleet::builder().regions([REGION]).direct().start().await?;
    let postgres = fleet.postgres("vn-1")?;
    push(&fleet, dir).await?;
    let start =
        format!("rollout start {CHANNEL} --canary 0 --waves 100% --per-instance {CONCURRENCY} --wait");
    let (mut databases, mut version) = (Vec::new(), 1);
    for count in [count / 10, count] {
        databases.extend(onboard(&fleet, databases.len()..count, CONCURRENCY).await?);
        postgres.ask("postgres", "CHECKPOINT").await?;
        let (mut rollouts, mut loops) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            version += 1;
            let add = |column: &str| format!("ALTER TABLE patient ADD {column}_{version} text;");
            std::fs::write(dir.join(format!("{version}.sql")), add("by_reeve"))?;
            push(&fleet, dir).await?;
            let began = Instant::now();
            let rollout = reeve(&fleet, start.split(' ')).await?;
            rollouts.push(began.elapsed());
            ensure!(rollout["done"] == count, "{rollout}");

            let (sql, began) = (add("by_psql"), Instant::now());
            let runs = stream::iter(&databases).map(|database| postgres.ask(database, &sql));
            runs.buffer_unordered(CONCURRENCY).try_collect::<Vec<_>>().await?;
            loops.push(began.elapsed());
        }
        let (ours, peer) = (median_seconds(rollouts), median_seconds(loops));
        println!(
            "{count} tenants, {CONCURRENCY} at once: rollout {ours:.2} s ({:.1} ms per tenant), psql loop {peer:.2} s, \
             ratio {:.2}",
            ours * 1e3 / count as f64,
            ours / peer
        );
    }
    fleet.shutdown().await
}

/// Times a rollout in which every tenant is up to date, and checks that the rollout starts no operation. A rollout
/// reaches a database only through an operation, so this check also shows that it makes no database connection.
async fn measure_idle(dir: &Path, count: usize) -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().regions(no_regions).direct().start().await?;
    let agents = fake_agent::region(&fleet, REGION, count.div_ceil(TENANTS_PER_FAKE_AGENT)).await?;
    // Fake agents report schema version 1. That is the only version that is pushed, so every tenant is up to date.
    onboard(&fleet, 0..count, 256).await?;
    push(&fleet, dir).await?;
    let newest_operation = async || {
        let listed = reeve(&fleet, ["op", "ls", "--limit", "1"]).await?;
        anyhow::Ok(listed["operations"][0]["id"].clone())
    };
    let (before, began) = (newest_operation().await?, Instant::now());
    let rollout = reeve(&fleet, ["rollout", "start", CHANNEL, "--wait"]).await?;
    let took = began.elapsed().as_secs_f64();
    ensure!(rollout["total"] == 0, "{rollout}");
    ensure!(before.is_string() && newest_operation().await? == before, "the rollout opened an operation");
    println!("{count} tenants that are up to date: rollout {took:.2} s, no operation opened");
    drop(agents);
    fleet.shutdown().await
}

/// Returns the tenants' ids, which are also the names of their databases.
async fn onboard(fleet: &Fleet, numbers: Range<usize>, at_once: usize) -> Result<Vec<String>> {
    let one = async |number| {
        let slug = format!("bench-{number}");
        let order = tenants::order(&slug, &format!("{slug}.example"), REGION, CHANNEL);
        let operation = tenants::create(fleet.api(), order).await?;
        let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == State::Done, "onboarding failed: {ended:?}");
        Ok(ended.tenant_id)
    };
    let all = stream::iter(numbers).map(one).buffer_unordered(at_once);
    all.try_collect().await
}

async fn push(fleet: &Fleet, dir: &Path) -> Result<Value> {
    // Skip the trial migration, which fake agents cannot run.
    reeve(fleet, ["schema", "push", "--no-trial", CHANNEL, &dir.to_string_lossy()]).await
}

/// Runs the `reeve` CLI as the fleet's admin, and returns its JSON output.
async fn reeve(fleet: &Fleet, args: impl IntoIterator<Item = &str>) -> Result<Value> {
    let files = fleet.admin_files();
    let mut command = Command::new(program("reeve")?);
    command.args(args);
    command.args(["-o", "json", "--nodes", &fleet.addresses().join(",")]);
    for (flag, path) in [("--ca", files.ca), ("--cert", files.cert), ("--key", files.key)] {
        command.arg(flag).arg(path);
    }
    command.env("REEVE_CONFIG", fleet.dir().join("no-contexts.toml"));
    let output = command.output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {errors}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn median_seconds(mut times: Vec<Duration>) -> f64 {
    times.sort();
    times[times.len() / 2].as_secs_f64()
}
