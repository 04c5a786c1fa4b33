//! Compares the speed of Reeve's backup against `pg_dump -Fc`, and of Reeve's restore against `pg_restore`. It also
//! compares how long writes pause during a restore and during a switchover.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use reeve_bench::{gap, process_stats};
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_client::v1::{self, Operation, operation, restore_source};
use reeve_client::{Access, Selector, request_id};
use reeve_local::{Fleet, Postgres, tenants};
use tokio::process::Command;
use tokio::time::sleep;

const GROUP: &str = "vn-1";
const SLUG: &str = "bench";
const DOMAIN: &str = "bench.example";
const SCHEMA: &str =
    "CREATE TABLE note (id bigserial PRIMARY KEY, patient int, written timestamptz DEFAULT now(), body text);
    CREATE INDEX ON note (patient);";
/// Inserts about 20 MB of rows, which compress to a quarter of that size.
const FILL: &str = "INSERT INTO note (patient, body) SELECT random() * 1e6, \
    'Seen on the ward; stable, to be reviewed tomorrow. ' || repeat(md5(random()::text) || ' ', 2) || md5(n::text) \
    FROM generate_series(1, 85000) n";
const PAUSE: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(3_600);

#[derive(Parser)]
struct Args {
    /// Database sizes to measure, in ascending order.
    ///
    /// The run needs five times the largest size in free disk space.
    #[arg(long, value_delimiter = ',', default_value = "200,2000")]
    megabytes: Vec<u64>,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("1_note.sql"), SCHEMA)?;
    let (fleet, database) = start(dir.path(), 1).await?;
    for megabytes in &args.megabytes {
        measure_speed(&fleet, &database, *megabytes, args.rounds).await?;
    }
    fleet.shutdown().await?;
    let (fleet, _) = start(dir.path(), 3).await?;
    measure_pauses(&fleet, args.rounds).await?;
    fleet.shutdown().await
}

/// Returns a fleet with one tenant, and the name of that tenant's database.
async fn start(schema: &Path, members: usize) -> Result<(Fleet, String)> {
    let fleet = Fleet::builder().members(members).schema("app", schema).direct().start().await?;
    fleet.add_backup_stores(0).await?;
    // Turn scheduled backups off. Otherwise a backup would start after each restore, and run during the next
    // measurement.
    let no_schedule = v1::UpdatePolicyRequest {
        request_id: request_id(),
        policy: Some(v1::BackupPolicy { every: Some(Default::default()), ..Default::default() }),
        ..Default::default()
    };
    fleet.api().backups().update_policy(no_schedule).await?;
    let onboarding = tenants::create(fleet.api(), tenants::order(SLUG, DOMAIN, "vn", "app")).await?;
    let database = onboarding.tenant_id.clone();
    finish(&fleet, Some(onboarding)).await?;
    Ok((fleet, database))
}

async fn measure_speed(fleet: &Fleet, database: &str, megabytes: u64, rounds: u8) -> Result<()> {
    let (agent, postgres) = (fleet.agent(GROUP)?, fleet.postgres(GROUP)?);
    let size = "SELECT pg_database_size(current_database()) / 1000000";
    while postgres.ask(database, size).await?.parse::<u64>()? < megabytes {
        postgres.ask(database, FILL).await?;
    }
    postgres.ask(database, "VACUUM").await?;
    let file = fleet.dir().join("plain.dump").display().to_string();
    let compressed = format!("{file}.zst");
    run(postgres, "pg_dump", &["-Fc", "-Z0", "-f", &file, database]).await?;
    let [mut dumps, mut backups, mut loads, mut restores] = [const { Vec::new() }; 4];
    for _ in 0..rounds {
        dumps.push(seconds(postgres, dump_with_zstd(postgres, database, &compressed)).await?);
        backups.push(seconds(postgres, back_up(fleet)).await?);
        postgres.ask("postgres", "CREATE DATABASE plain").await?;
        let load = async {
            run(postgres, "pg_restore", &["-Ox", "-j2", "-d", "plain", &file]).await?;
            postgres.ask("plain", "ANALYZE").await.map(drop)
        };
        loads.push(seconds(postgres, load).await?);
        postgres.ask("postgres", "DROP DATABASE plain WITH (FORCE)").await?;
        restores.push(seconds(postgres, restore(fleet)).await?);
        discard(fleet).await?;
    }
    for (what, ours, program, peer) in [
        ("backup", backups, "pg_dump -Fc with zstd", dumps),
        ("restore", restores, "pg_restore -j2 and ANALYZE", loads),
    ] {
        let (ours, peer) = (median(&ours), median(&peer));
        println!("{megabytes} MB: {what} {ours:.1} s, {program} {peer:.1} s, ratio {:.2}", ours / peer);
    }
    let peak = process_stats::peak_resident(agent.pid().context("the agent has stopped")?)?;
    println!("{megabytes} MB: the agent's peak memory so far is {} MiB", peak >> 20);
    Ok(())
}

async fn measure_pauses(fleet: &Fleet, rounds: u8) -> Result<()> {
    let service = fleet.service_client("bench", &[]).await?;
    tenants::wait_resolved(&service, DOMAIN).await?;
    back_up(fleet).await?;
    let (mut swaps, mut switchovers) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        swaps.push(write_gap(&service, restore(fleet)).await?);
        discard(fleet).await?;
        switchovers.push(write_gap(&service, switch_over(fleet)).await?);
    }
    println!(
        "longest pause of writes: restore {:.2} s, switchover {:.2} s",
        median(&swaps),
        median(&switchovers)
    );
    Ok(())
}

/// Keeps writing while `action` runs. Returns the longest time without an acknowledged write, in seconds.
async fn write_gap(service: &reeve_client::Fleet, action: impl Future<Output = Result<()>>) -> Result<f64> {
    let write = async || {
        let resolution = service.resolve(&Selector::domain(DOMAIN)?).await?;
        let pool = service.pool(&resolution, Access::Write).await?;
        sqlx::query("INSERT INTO note DEFAULT VALUES").execute(&pool).await?;
        anyhow::Ok(())
    };
    write().await?;
    let (began, mut acknowledged) = (Instant::now(), vec![Duration::ZERO]);
    let writing = async {
        loop {
            if write().await.is_ok() {
                acknowledged.push(began.elapsed());
            }
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        done = action => done?,
        () = writing => {}
    }
    reeve_local::until("a write", TIMEOUT, async || write().await.map(Some)).await?;
    acknowledged.push(began.elapsed());
    Ok(gap::longest(acknowledged).unwrap_or_default().as_secs_f64())
}

async fn back_up(fleet: &Fleet) -> Result<()> {
    let request =
        v1::CreateBackupRequest { request_id: request_id(), tenant: SLUG.to_owned(), ..Default::default() };
    let response = fleet.api().backups().create_backup(request).await?;
    finish(fleet, response.into_inner().operation).await
}

async fn restore(fleet: &Fleet) -> Result<()> {
    let request = v1::RestoreTenantRequest {
        request_id: request_id(),
        tenant: SLUG.to_owned(),
        source: Some(v1::RestoreSource { source: Some(restore_source::Source::Backup("latest".to_owned())) }),
        confirm: SLUG.to_owned(),
        ..Default::default()
    };
    let response = fleet.api().backups().restore_tenant(request).await?;
    finish(fleet, response.into_inner().operation).await
}

async fn discard(fleet: &Fleet) -> Result<()> {
    let request = v1::DiscardReplacedRequest {
        request_id: request_id(),
        tenant: SLUG.to_owned(),
        confirm: SLUG.to_owned(),
        ..Default::default()
    };
    let response = fleet.api().backups().discard_replaced(request).await?;
    finish(fleet, response.into_inner().operation).await
}

async fn switch_over(fleet: &Fleet) -> Result<()> {
    let old = fleet.wait_replicated(GROUP).await?.name();
    let request = v1::ManageReplicationRequest {
        request_id: request_id(),
        group: GROUP.to_owned(),
        action: Some(Action::Switchover(Switchover::default())),
        ..Default::default()
    };
    fleet.api().groups().manage_replication(request).await?;
    while fleet.wait_replicated(GROUP).await?.name() == old {
        sleep(PAUSE).await;
    }
    Ok(())
}

async fn finish(fleet: &Fleet, operation: Option<Operation>) -> Result<()> {
    let ended = tenants::ended(fleet.api(), &operation.context("no operation")?.id, TIMEOUT).await?;
    ensure!(ended.state() == operation::State::Done, "{ended:?}");
    Ok(())
}

/// Pipes the output of `pg_dump` into `zstd`, because `pg_dump` has no built-in zstd before PostgreSQL 16.
async fn dump_with_zstd(postgres: &Postgres, database: &str, file: &str) -> Result<()> {
    let script = r#"pg_dump -Fc -Z0 -U ctl_agent -h "$1" -p "$2" "$3" | zstd -qf -o "$4" && sync "$4""#;
    let mut command = Command::new("bash");
    command.args(["-o", "pipefail", "-c", script, "dump"]).arg(postgres.socket_dir());
    let status = command.args([&postgres.port().to_string(), database, file]).status().await?;
    ensure!(status.success(), "pg_dump or zstd failed");
    Ok(())
}

async fn run(postgres: &Postgres, program: &str, args: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(["-U", "ctl_agent", "-p", &postgres.port().to_string(), "-h"]);
    let status = command.arg(postgres.socket_dir()).args(args).status().await?;
    ensure!(status.success(), "{program} failed");
    Ok(())
}

/// Times `work`. A `CHECKPOINT` runs first, so that the time does not include flushing earlier writes.
async fn seconds(postgres: &Postgres, work: impl Future<Output = Result<()>>) -> Result<f64> {
    postgres.ask("postgres", "CHECKPOINT").await?;
    let began = Instant::now();
    work.await?;
    Ok(began.elapsed().as_secs_f64())
}

fn median(values: &[f64]) -> f64 {
    gap::quantile(values, 0.5).unwrap_or_default()
}
