//! `make bench`: measures a three-node registry and a three-node etcd cluster on this machine, in alternating rounds.
//!
//! The modules `rounds`, `watchers` and `leader_kills` use both clusters. The modules `scale`, `profile` and
//! `pgo_training` each start their own registry.

mod etcd;
mod leader_kills;
mod perf;
mod pgo_training;
mod plan;
mod plot_files;
mod profile;
mod registry;
mod rounds;
mod scale;
mod tenant_copies;
mod watchers;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Parser;
use reeve_bench::summary::{KEYS, Row, Summary};
use tokio::signal::unix::{SignalKind, signal};

use self::etcd::Etcd;
use self::plan::Plan;
use self::registry::Registry;

/// This program generates its load on the same cores that the nodes use, so it must use little CPU. With the system
/// allocator, it would spend a sixth of its time allocating.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Compare the registry with etcd on this machine.
///
/// Prints the ratios, draws plots and profiles the nodes.
#[derive(Debug, Parser)]
#[command(
    after_help = "A full run writes summary.json, summary.md, rounds.json, the plots and the CPU profile (stacks-*.txt, profile.md) to the summary's folder. With --part, the results go to the subfolder part-PART instead. The exception is --part profile, which writes directly to the summary's folder.\n\nExamples:\n  scripts/bench/bench.sh --part rounds --rounds 8\n  scripts/bench/bench.sh --part profile\n  reeve-bench --plot summary.json --to plots"
)]
pub struct Args {
    /// Run a smoke test with short rounds and few leader kills.
    ///
    /// The results are not a valid measurement.
    #[arg(long)]
    quick: bool,
    /// Number of rounds; each measures everything once
    #[arg(long, value_name = "N")]
    rounds: Option<usize>,
    /// Number of times to kill each system's leader
    #[arg(long, value_name = "N")]
    kills: Option<usize>,
    /// Measure one part only, and print its rows
    #[arg(long, value_name = "PART")]
    part: Option<Part>,
    /// Number of tenants in Reeve, and of keys in etcd
    #[arg(long, value_name = "N")]
    tenants: Option<usize>,
    /// Number of tenants for --part scale
    #[arg(long, value_name = "N")]
    scale: Option<usize>,
    /// For --part scale, create 1,000 tenants through the API and copy the rest.
    ///
    /// This is always done if --scale is above 200,000.
    #[arg(long)]
    copies: bool,
    /// Collect data for profile-guided optimization instead of measuring.
    ///
    /// Runs every workload on an instrumented registry.
    #[arg(long, conflicts_with_all = ["part", "plot", "out"])]
    train: bool,
    /// The etcd binary
    #[arg(long, default_value = "etcd", value_name = "FILE")]
    etcd: PathBuf,
    /// Folder with `reeve-registry`
    #[arg(long, value_name = "DIR", required_unless_present = "plot")]
    bin_dir: Option<PathBuf>,
    /// The commit to record in the results
    #[arg(long, default_value = "unknown", value_name = "TEXT")]
    commit: String,
    /// The summary file; the other results go to the same folder
    #[arg(long, value_name = "FILE", required_unless_present_any = ["plot", "train"])]
    out: Option<PathBuf>,
    /// How perf unwinds stacks.
    ///
    /// `fp` is cheaper than the default, but the nodes must be built with frame pointers.
    #[arg(long, default_value = "dwarf,65528", value_name = "MODE")]
    call_graph: String,
    /// Plot this summary instead of measuring; also reads rounds.json in its folder
    #[arg(long, value_name = "SUMMARY", requires = "to")]
    plot: Option<PathBuf>,
    /// Output folder for --plot
    #[arg(long, value_name = "DIR", requires = "plot")]
    to: Option<PathBuf>,
}

/// The parts of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Tenant lookups (`Resolve`) and writes, at full speed and at a fixed rate
    Rounds,
    /// Delivery of changes to watchers
    Watch,
    /// Write downtime when the leader is killed
    Kills,
    /// Many tenants, without a comparison with etcd
    Scale,
    /// Where the nodes' CPU time goes; needs perf
    Profile,
}

impl Part {
    fn as_str(self) -> &'static str {
        match self {
            Part::Rounds => "rounds",
            Part::Watch => "watch",
            Part::Kills => "kills",
            Part::Scale => "scale",
            Part::Profile => "profile",
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    // Ignore the result. The call fails only if a crypto provider is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let args = Args::parse();
    let ended = tokio::select! {
        ended = run(&args) => ended,
        ended = interrupted() => ended,
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns an error on SIGINT or SIGTERM. `main` then drops the future of the run, which stops the child processes.
async fn interrupted() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        listened = tokio::signal::ctrl_c() => listened?,
        _ = terminate.recv() => {}
    }
    bail!("interrupted")
}

async fn run(args: &Args) -> Result<()> {
    if let (Some(summary), Some(to)) = (&args.plot, &args.to) {
        return plot_files::run(summary, to);
    }
    let bin_dir = args.bin_dir.as_ref().context("--bin-dir is missing")?;
    let program = bin_dir.join("reeve-registry");
    if args.train {
        return pgo_training::run(&Plan::of(args, String::new()), &program).await;
    }
    let out = args.out.as_ref().context("--out is missing")?;
    let plan = Plan::of(args, etcd::version(&args.etcd)?);
    if plan.is_copied && args.part != Some(Part::Scale) {
        bail!("a full run cannot be measured with copied tenants; add --part scale, or use fewer tenants");
    }
    let wanted = |part| args.part.is_none_or(|only| only == part);

    let mut rows = Vec::new();
    if [Part::Rounds, Part::Watch, Part::Kills].into_iter().any(wanted) {
        rows.extend(beside_etcd(args, &plan, program.clone()).await?);
    }
    if wanted(Part::Scale) {
        rows.extend(scale::run(&plan, &program).await?);
    }
    match args.part {
        None => keep(&Summary::of(in_order(rows))?, out)?,
        Some(Part::Profile) => {}
        Some(part) => keep(&Summary::of_part(in_order(rows)), &aside(out, part))?,
    }
    if wanted(Part::Profile) {
        let to = out.parent().unwrap_or(Path::new("."));
        let profiled = profile::run(&plan, &program, to, &args.call_graph).await;
        match (args.part, profiled) {
            // A full run does not fail if profiling fails, because its other results are still valid.
            (None, Err(why)) => say(&format!("PROFILING SKIPPED: {why:#}")),
            (_, profiled) => return profiled,
        }
    }
    Ok(())
}

/// The output path for a run with `--part`. The path is in a subfolder, so that a full run's results are not
/// overwritten.
fn aside(out: &Path, part: Part) -> PathBuf {
    let dir = out.parent().unwrap_or(Path::new("."));
    let file = out.file_name().unwrap_or("summary.json".as_ref());
    dir.join(format!("part-{}", part.as_str())).join(file)
}

async fn beside_etcd(args: &Args, plan: &Plan, program: PathBuf) -> Result<Vec<(&'static str, Row)>> {
    let registry = Registry::start(program, plan.tenants).await?;
    say(&format!("a registry of {} nodes, {} tenants", plan::NODES, plan.tenants));
    let etcd = Etcd::start(&args.etcd, &registry).await?;
    say(&format!("etcd {} with {} nodes", plan.etcd_version, plan::NODES));

    let wanted = |part| args.part.is_none_or(|only| only == part);
    let mut rows = Vec::new();
    if wanted(Part::Rounds) {
        rows.extend(rounds::run(plan, &registry, &etcd).await?);
    }
    if wanted(Part::Watch) {
        rows.extend(watchers::run(plan, &registry, &etcd).await?);
    }
    if wanted(Part::Kills) {
        rows.extend(leader_kills::run(plan, &registry, &etcd).await?);
    }
    registry.shutdown().await?;
    Ok(rows)
}

fn in_order(mut rows: Vec<(&'static str, Row)>) -> Vec<(&'static str, Row)> {
    rows.sort_by_key(|(key, _)| KEYS.iter().position(|known| known == key));
    rows
}

/// Prints a summary, and saves it together with the values of each round and the plots.
fn keep(summary: &Summary, out: &Path) -> Result<()> {
    let at = || format!("writing {}", out.display());
    let dir = out.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(dir).with_context(at)?;
    std::fs::write(out.with_extension("md"), summary.markdown()).with_context(at)?;
    let rounds = serde_json::to_string_pretty(&summary.rounds())?;
    std::fs::write(out.with_file_name(plot_files::ROUNDS), rounds).with_context(at)?;
    std::fs::write(out, serde_json::to_string_pretty(summary)?).with_context(at)?;
    println!("{}\n\n{}", summary.table(), out.display());
    plot_files::run(out, dir)
}

/// Prints progress to stderr, separately from the results.
fn say(what: &str) {
    eprintln!("bench: {what}");
}
