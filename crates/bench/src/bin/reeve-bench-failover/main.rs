//! Compares the write gaps of Reeve and Patroni. The write gap is the longest time without an acknowledged write. Both
//! systems get the same faults and the same client.
//!
//! Each system has three PostgreSQL servers and three consensus nodes on this machine. The trials alternate between
//! the two systems.

mod patroni;
mod reeve;
mod writer;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, ValueEnum};
use comfy_table::{Table, presets};
use reeve_bench::gap;
use reeve_local::{Builder, Fleet};
use sqlx::postgres::PgConnectOptions;

use crate::patroni::Patroni;
use crate::reeve::Reeve;
use crate::writer::Writer;

const MEMBERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Parser)]
struct Args {
    /// The folder with `patroni` and `patronictl`
    #[arg(long)]
    patroni: PathBuf,
    /// The etcd binary
    #[arg(long)]
    etcd: PathBuf,
    /// Trials of each fault, for each system
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    /// Tenants in Reeve's group; each takes 25 MB of disk
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    tenants: u32,
    /// The faults to measure, separated by commas; by default all
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Grow the group to this many tenants, and compare Reeve's gaps before and after.
    ///
    /// This runs after the comparison with Patroni and after `--busy-minutes`.
    #[arg(long, value_name = "TENANTS")]
    grow_to: Option<u32>,
    /// Keep every core busy for this many minutes, and count Reeve's failovers.
    ///
    /// This runs after the comparison with Patroni.
    #[arg(long, default_value_t = 10)]
    busy_minutes: u64,
    /// Compare Reeve's gaps with and without this network delay.
    ///
    /// The delay applies in each direction between the agents and the registry. This comparison runs last.
    #[arg(long, default_value_t = 200)]
    registry_delay_ms: u64,
}

impl Args {
    fn selects(&self, fault: Fault) -> bool {
        self.faults.is_empty() || self.faults.contains(&fault)
    }
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Fault {
    /// All of the host's processes are stopped with SIGSTOP, so that its peers get neither data nor a reset.
    HostLost,
    /// Like `host-lost`, but Reeve's group has a lease of 1 s.
    HostLostShortLease,
    PostgresKilled,
    Switchover,
}

/// Each fault, its name, and the target ratio of Reeve's median gap to Patroni's median gap.
const FAULTS: [(Fault, &str, f64); 4] = [
    (Fault::HostLost, "Host lost", 0.2),
    (Fault::HostLostShortLease, "Host lost, 1 s lease", 0.1),
    (Fault::PostgresKilled, "PostgreSQL killed", 0.2),
    (Fault::Switchover, "Planned switchover", 0.2),
];
/// The target for `--grow-to`: adding the tenants may lengthen the median gap by at most this factor.
const GROWN_AIM: f64 = 1.25;
/// The target for `--registry-delay-ms`: the delay may lengthen the median gap by at most this factor.
const DISTANT_AIM: f64 = 2.0;

/// One fault, its name, and Reeve's write gap in each trial, in seconds.
type Measured = (Fault, &'static str, Vec<f64>);

/// A group of PostgreSQL servers that either Reeve or Patroni manages. Members are identified by their index.
trait Cluster {
    /// The connection options for each member.
    fn logins(&self) -> Vec<PgConnectOptions>;
    /// Waits until all standbys are streaming and one of them is synchronous. Returns the primary.
    async fn wait_healthy(&self) -> Result<usize>;
    async fn inject(&self, fault: Fault, primary: usize) -> Result<()>;
    /// Kills all processes on a member's host, and starts the member again.
    async fn reboot(&self, member: usize) -> Result<()>;
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    with_reeve(Fleet::builder().direct(), args.tenants, async |reeve| {
        let measured = compare(&args, reeve).await?;
        saturate(reeve, args.busy_minutes).await?;
        match args.grow_to {
            Some(tenants) => compare_grown(&args, reeve, tenants, &measured).await,
            None => Ok(()),
        }
    })
    .await?;
    if args.registry_delay_ms == 0 {
        return Ok(());
    }
    // Delaying network traffic needs proxies. The first fleet was started without proxies, so start a second fleet.
    let measure = async |reeve: &Reeve| compare_distant(&args, reeve).await;
    with_reeve(Fleet::builder(), args.tenants, measure).await
}

async fn with_reeve(
    builder: Builder,
    tenants: u32,
    measure: impl AsyncFnOnce(&Reeve) -> Result<()>,
) -> Result<()> {
    let reeve = Reeve::start(builder, tenants).await.context("starting Reeve")?;
    let measured = tokio::select! {
        measured = measure(&reeve) => measured,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };
    let stopped = reeve.stop().await;
    measured.and(stopped)
}

/// Runs a writer while every core is kept busy by two spinning threads.
async fn saturate(reeve: &Reeve, minutes: u64) -> Result<()> {
    if minutes == 0 {
        return Ok(());
    }
    reeve.choose_lease(false).await?;
    let writer = Writer::start(reeve.logins(), reeve.wait_healthy().await?).await?;
    let epoch = reeve.epoch().await?;
    let end = Instant::now() + Duration::from_secs(minutes * 60);
    for _ in 0..2 * std::thread::available_parallelism()?.get() {
        std::thread::spawn(move || while Instant::now() < end {});
    }
    tokio::time::sleep_until(end.into()).await;
    let (acknowledged, lost) = writer.finish(reeve.wait_healthy().await?).await?;
    let elections = reeve.epoch().await? - epoch;
    let gap = gap::longest(acknowledged).context("fewer than two writes were acknowledged")?;
    println!(
        "{minutes} minutes with every core busy: {elections} elections, {lost} rows lost, longest gap {gap:.2?}"
    );
    Ok(())
}

async fn compare(args: &Args, reeve: &Reeve) -> Result<Vec<Measured>> {
    let patroni = Patroni::start(&args.patroni, &args.etcd, &reeve.postgres_bin_dir()?).await;
    let patroni = patroni.context("starting Patroni")?;
    let (mut table, mut measured) = (table("Reeve", "Patroni"), Vec::new());
    for (fault, name, aim) in FAULTS {
        if !args.selects(fault) {
            continue;
        }
        reeve.choose_lease(fault == Fault::HostLostShortLease).await?;
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for number in 1..=args.trials {
            let our_gap = trial(reeve, fault).await.with_context(|| format!("Reeve: {name}"))?;
            let their_gap = trial(&patroni, fault).await.with_context(|| format!("Patroni: {name}"))?;
            eprintln!("{name}, trial {number}: Reeve {our_gap:.2} s, Patroni {their_gap:.2} s");
            ours.push(our_gap);
            theirs.push(their_gap);
        }
        table.add_row(row(name, &ours, &theirs, aim)?);
        measured.push((fault, name, ours));
    }
    println!("{table}");
    Ok(measured)
}

async fn compare_grown(args: &Args, reeve: &Reeve, tenants: u32, before: &[Measured]) -> Result<()> {
    reeve.choose_lease(false).await?;
    reeve.add_tenants(args.tenants..tenants).await?;
    let mut table = table(&format!("{tenants} tenants"), &format!("{} tenants", args.tenants));
    for (fault, name, smaller) in before {
        reeve.choose_lease(*fault == Fault::HostLostShortLease).await?;
        let mut gaps = Vec::new();
        for number in 1..=args.trials {
            let gap = trial(reeve, *fault).await.context(*name)?;
            eprintln!("{name}, {tenants} tenants, trial {number}: {gap:.2} s");
            gaps.push(gap);
        }
        table.add_row(row(name, &gaps, smaller, GROWN_AIM)?);
    }
    println!("{table}");
    Ok(())
}

async fn compare_distant(args: &Args, reeve: &Reeve) -> Result<()> {
    let delay = Duration::from_millis(args.registry_delay_ms);
    let mut table = table(&format!("{delay:?} each way"), "No delay");
    for (fault, name, _) in FAULTS {
        if !args.selects(fault) || fault == Fault::HostLostShortLease {
            continue;
        }
        let (mut distant, mut near) = (Vec::new(), Vec::new());
        for number in 1..=args.trials {
            for (gaps, delay) in [(&mut near, Duration::ZERO), (&mut distant, delay)] {
                reeve.delay_registry(delay);
                let gap = trial(reeve, fault).await.context(name)?;
                eprintln!("{name}, {delay:?} each way, trial {number}: {gap:.2} s");
                gaps.push(gap);
            }
        }
        table.add_row(row(name, &distant, &near, DISTANT_AIM)?);
    }
    println!("{table}");
    Ok(())
}

fn table(measured: &str, baseline: &str) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["Write gap: median (min to max)", measured, baseline, "Ratio", "Target"]);
    table
}

fn row(name: &str, gaps: &[f64], baseline: &[f64], aim: f64) -> Result<[String; 5]> {
    let [(median, gaps), (baseline_median, baseline)] = [summarize(gaps)?, summarize(baseline)?];
    let ratio = median / baseline_median;
    let verdict = if ratio <= aim { "met" } else { "missed" };
    Ok([name.to_owned(), gaps, baseline, format!("{ratio:.2}"), format!("{aim}: {verdict}")])
}

/// Returns the longest time between two acknowledged writes, in seconds. A lost row is an error.
async fn trial(cluster: &impl Cluster, fault: Fault) -> Result<f64> {
    let old = cluster.wait_healthy().await?;
    let writer = Writer::start(cluster.logins(), old).await?;
    // Wait for a random time, so that the fault does not always occur at the same point in a system's timer cycle.
    tokio::time::sleep(Duration::from_millis(rand::random_range(0..1_000))).await;
    let injected = writer.elapsed();
    cluster.inject(fault, old).await?;
    let new = writer.wait_for_successor(old, injected).await?;
    let (acknowledged, lost) = writer.finish(new).await?;
    ensure!(lost == 0, "{lost} of {} acknowledged rows were lost", acknowledged.len());
    if matches!(fault, Fault::HostLost | Fault::HostLostShortLease) {
        cluster.reboot(old).await?;
    }
    let gap = gap::longest(acknowledged).context("fewer than two writes were acknowledged")?;
    Ok(gap.as_secs_f64())
}

/// Returns the median of `gaps`, and a table cell that shows the median, the minimum and the maximum.
fn summarize(gaps: &[f64]) -> Result<(f64, String)> {
    let [Some(least), Some(median), Some(most)] = [0.0, 0.5, 1.0].map(|part| gap::quantile(gaps, part))
    else {
        bail!("no trial was run");
    };
    Ok((median, format!("{median:.2} s ({least:.2} to {most:.2})")))
}
