//! A real fleet rejects invalid input and stays unchanged. Each error gives a reason, names the field and suggests a
//! fix.

mod certificates;
mod cli;
mod cli_scenarios;
mod generated;
mod headers;
mod rewriting_proxy;
mod stateful;

use std::future::Future;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use reeve_invalid_input::fingerprint::{self, Fingerprint};
use reeve_invalid_input::fixture::TestFleet;

/// The number of cases that ran, and their failures.
#[derive(Default)]
pub struct Tally {
    pub rows: usize,
    pub faults: Vec<String>,
}

impl Tally {
    /// Records one case and its failures.
    pub fn note(&mut self, name: &str, faults: Vec<String>, seen: &str) {
        self.rows += 1;
        self.faults.extend(faults.into_iter().map(|fault| format!("{name}\n    {fault}\n    {seen}")));
    }
}

/// Records one case. Any change that the case made to the fleet is a failure too.
pub async fn note(
    watch: &mut ChangeDetector,
    tally: &mut Tally,
    name: &str,
    mut faults: Vec<String>,
    seen: &str,
) -> Result<()> {
    faults.extend(watch.changes().await?);
    tally.note(name, faults, seen);
    Ok(())
}

/// Detects changes to the fleet between one check and the next.
pub struct ChangeDetector {
    api: reeve_client::grpc::Api,
    before: Fingerprint,
}

impl ChangeDetector {
    async fn begin(world: &TestFleet) -> Result<ChangeDetector> {
        let api = world.api()?;
        let before = fingerprint::capture(&api).await?;
        Ok(ChangeDetector { api, before })
    }

    /// Ignores all changes so far. A test calls this after it has changed the fleet on purpose, as setup.
    pub async fn forget(&mut self) -> Result<()> {
        self.before = fingerprint::capture(&self.api).await?;
        Ok(())
    }

    /// The changes since the last check.
    pub async fn changes(&mut self) -> Result<Vec<String>> {
        let after = fingerprint::capture(&self.api).await?;
        let held = fingerprint::hold(&self.api, &self.before, &after).await;
        self.before = after;
        Ok(held.err().map(|error| format!("{error:#}")).into_iter().collect())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_input_is_rejected_with_its_field_and_changes_nothing() -> Result<()> {
    let world = TestFleet::start().await?;
    let mut tally = Tally::default();
    let mut watch = ChangeDetector::begin(&world).await?;
    let mut errors = Vec::new();
    errors.extend(part("fields", generated::play(&world, &mut watch, &mut tally)).await.err());
    errors.extend(part("stories", stateful::play(&world, &mut watch, &mut tally)).await.err());
    errors.extend(part("certificates", certificates::play(&world, &mut watch, &mut tally)).await.err());
    errors.extend(part("headers", headers::play(&world, &mut watch, &mut tally)).await.err());
    errors.extend(part("program", cli::play(&world, &mut watch, &mut tally)).await.err());
    tally.faults.extend(errors.iter().map(|error| format!("{error:#}")));
    for (path, log) in world.logs()? {
        let odd = log.lines().find(|line| line.contains("panicked at"));
        tally.faults.extend(odd.map(|line| format!("{}: {line}", path.display())));
    }
    eprintln!("{} cases", tally.rows);
    ensure!(
        tally.faults.is_empty(),
        "{} failures in {} cases:\n{}",
        tally.faults.len(),
        tally.rows,
        tally.faults.join("\n")
    );
    Ok(())
}

/// Whether to run this RPC or this part of the test. For example, `REEVE_TEST_ONLY=PolicyService,headers` selects only
/// the names that contain `PolicyService` or `headers`.
fn is_selected(name: &str) -> bool {
    std::env::var("REEVE_TEST_ONLY").map_or(true, |only| only.split(',').any(|word| name.contains(word)))
}

async fn part(name: &str, plays: impl Future<Output = Result<()>>) -> Result<()> {
    if name != "fields" && !is_selected(name) {
        return Ok(());
    }
    let began = Instant::now();
    plays.await.with_context(|| format!("the part {name} stopped early"))?;
    eprintln!("{name}: {:.1} s", began.elapsed().as_secs_f32());
    Ok(())
}
