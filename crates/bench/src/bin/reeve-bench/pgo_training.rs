//! Runs every load briefly against an instrumented registry, for profile-guided optimization.
//!
//! `scripts/release/release-pgo.sh` runs this mode. The mode measures nothing and does not need etcd.

use std::path::Path;

use anyhow::{Result, ensure};
use reeve_load_generator::resolve::Level;
use reeve_load_generator::tally::Tally;
use reeve_load_generator::{empty, resolve, watch, write};

use crate::plan::{CONNECTIONS, Plan, WATCHERS, watcher_connections};
use crate::registry::Registry;
use crate::say;

/// The levels of write concurrency to train. A single write takes different code paths than many concurrent writes.
const WRITING: [usize; 3] = [1, 16, 256];
/// How many times all tenants are listed.
const LISTINGS: usize = 100;

pub async fn run(plan: &Plan, program: &Path) -> Result<()> {
    let registry = Registry::start(program.to_owned(), plan.tenants).await?;
    say(&format!("trained: {} onboardings", plan.tenants));
    let channels = registry.target().await?.channels(CONNECTIONS)?;
    // Also train the empty call, an RPC that does no work. The benchmark compares `Resolve` calls with that call.
    // Without training, the compiler would optimize the empty call for size instead of speed, and `Resolve` would
    // look better than it is.
    report_phase("empty calls", &empty::measure(&channels, &plan.reading()).await)?;
    for level in [Level::Bounded, Level::Linearizable] {
        let resolved = resolve::measure(&channels, registry.claims.clone(), level, &plan.reading()).await;
        report_phase(&format!("{} resolves", level.as_str()), &resolved)?;
    }
    for in_flight in WRITING {
        let writer = registry.target_as(&format!("writer-{in_flight}")).await?;
        let (channels, load) = (writer.channels(CONNECTIONS)?, plan.writing(in_flight));
        let written = write::measure(&channels, registry.changes.clone(), &load).await;
        report_phase(&format!("writes, {in_flight} in flight"), &written)?;
    }
    let lister = registry.target().await?;
    for _ in 0..LISTINGS {
        lister.tenants().await?;
    }
    say(&format!("trained: {LISTINGS} listings"));
    let watcher = registry.target_as("watcher").await?;
    let channels = watcher.channels(watcher_connections(WATCHERS[0]))?;
    let watched = watch::measure(&channels, registry.tenants.clone(), &plan.watching(WATCHERS[0])).await?;
    report_phase("changes delivered to watchers", &watched.from_ack)?;
    registry.restart_each().await?;
    say("trained: a restart of each node");
    // Shut down gracefully, because a node writes its profile only on a graceful exit.
    registry.shutdown().await
}

fn report_phase(what: &str, tally: &Tally) -> Result<()> {
    ensure!(tally.count() > 0, "no {what}: {:?}", tally.errors());
    say(&format!("trained: {} {what}", tally.count()));
    Ok(())
}
