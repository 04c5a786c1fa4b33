//! Records a separate CPU profile of the registry's nodes for each kind of load.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use reeve_bench::profile::{Profile, Stacks, markdown};
use reeve_bench::summary::Settings;
use reeve_load_generator::tally::Tally;
use reeve_load_generator::{resolve, write};

use crate::perf::{FREQUENCY, Perf};
use crate::plan::{CONNECTIONS, Plan, READING};
use crate::registry::Registry;
use crate::say;

/// The profiled loads in order, each with its column heading and its file name suffix.
const LOADS: [(Workload, &str, &str); 3] = [
    (Workload::Write, "write", "write"),
    (Workload::Resolve(resolve::Level::Bounded), "resolve, bounded", "resolve-bounded"),
    (Workload::Resolve(resolve::Level::Linearizable), "resolve, linearizable", "resolve-linearizable"),
];

const ATTEMPTS_MAX: usize = 3;

#[derive(Clone, Copy)]
enum Workload {
    Write,
    Resolve(resolve::Level),
}

/// Profiles each load, and writes the folded stacks and `profile.md` into the folder `to`. If perf is unusable, prints
/// the reason and returns `Ok`.
pub async fn run(plan: &Plan, program: &Path, to: &Path, call_graph: &str) -> Result<()> {
    let perf = match Perf::find(call_graph).await {
        Ok(perf) => perf,
        Err(why) => {
            say(&format!("PROFILING SKIPPED: {why:#}"));
            return Ok(());
        }
    };
    std::fs::create_dir_all(to).with_context(|| format!("creating {}", to.display()))?;
    let registry = Registry::start(program.to_owned(), plan.tenants).await?;
    let mut profiles = Vec::new();
    for (what, load, file) in LOADS {
        say(&format!("profile of {load}, {READING} in flight"));
        let profile = Profile { load, stacks: recorded(&perf, plan, &registry, what, file).await? };
        let stacks = to.join(format!("stacks-{file}.txt"));
        std::fs::write(&stacks, profile.stacks.folded())
            .with_context(|| format!("writing {}", stacks.display()))?;
        profiles.push(profile);
    }
    registry.shutdown().await?;
    let page = page(&profiles, plan, call_graph);
    std::fs::write(to.join("profile.md"), page).with_context(|| format!("writing into {}", to.display()))?;
    say(&format!("profile.md and the folded stacks are in {}", to.display()));
    Ok(())
}

/// Profiles one load. Retries on failure, because perf sometimes fails silently on a busy machine.
async fn recorded(
    perf: &Perf,
    plan: &Plan,
    registry: &Registry,
    what: Workload,
    file: &str,
) -> Result<Stacks> {
    for attempt in 1..ATTEMPTS_MAX {
        match once(perf, plan, registry, what, file, attempt).await {
            Ok(stacks) => return Ok(stacks),
            Err(why) => say(&format!("profile of {file}: {why:#}; retrying")),
        }
    }
    once(perf, plan, registry, what, file, ATTEMPTS_MAX).await
}

/// Records the nodes' stacks from the end of the warm-up to the end of the load.
async fn once(
    perf: &Perf,
    plan: &Plan,
    registry: &Registry,
    what: Workload,
    file: &str,
    attempt: usize,
) -> Result<Stacks> {
    let (warm_up, span) = plan.profiling();
    let pids = registry.pids();
    let recording = async {
        tokio::time::sleep(warm_up).await;
        perf.stacks(&pids, span, file).await
    };
    let (tally, script) = tokio::join!(loaded(plan, registry, what, attempt), recording);
    let (tally, script) = (tally?, script?);
    ensure!(tally.count() > 0, "{file}: no call succeeded: {:?}", tally.errors());
    tokio::task::spawn_blocking(move || Stacks::of_perf(&script)).await?
}

/// Runs one load. Each attempt writes as a new principal (client identity). The registry saves the request id of every
/// write, and limits the number of saved ids per principal.
async fn loaded(plan: &Plan, registry: &Registry, what: Workload, attempt: usize) -> Result<Tally> {
    Ok(match what {
        Workload::Write => {
            let writer = registry.target_as(&format!("profiled-{attempt}")).await?;
            let channels = writer.channels(CONNECTIONS)?;
            write::measure(&channels, registry.changes.clone(), &plan.profiled_writing()).await
        }
        Workload::Resolve(level) => {
            let channels = registry.target().await?.channels(CONNECTIONS)?;
            resolve::measure(&channels, registry.claims.clone(), level, &plan.profiled_reading()).await
        }
    })
}

fn circumstances(plan: &Plan) -> String {
    let Settings { commit, cores, quick, tenants, .. } = plan.settings();
    let quick = if quick { "SMOKE TEST, NOT A VALID MEASUREMENT; " } else { "" };
    format!("{quick}commit {commit}, {cores} cores, {tenants} tenants, {CONNECTIONS} connections")
}

/// The text of `profile.md`.
fn page(profiles: &[Profile], plan: &Plan, call_graph: &str) -> String {
    let samples: Vec<_> = profiles.iter().map(|p| p.stacks.count().to_string()).collect();
    format!(
        "{}; {READING} in flight; `perf record -F {FREQUENCY} --call-graph {call_graph}`, {} samples.\n\n{}",
        circumstances(plan),
        samples.join(" / "),
        markdown(profiles),
    )
}
