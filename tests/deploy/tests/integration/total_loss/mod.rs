//! Loses every machine at a random moment of a random history, runs `reeve recover`, and compares each tenant with what
//! the test itself has seen reach the store.
//!
//! A seed chooses the history and the moment. It does not fix the timing, so a failure may need several runs to show
//! again. `REEVE_LOSS_SEEDS=101..151` chooses the seeds of the long test.

mod fleet;
mod history;
mod long;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use self::fleet::Fleet;
use self::history::{Fate, History, Tenant};
use crate::fixture::{list, text};
use crate::recover::{machine, test_folder};
use crate::setup::User;

#[test]
fn a_few_seeds_bring_back_the_newest_state_that_reached_the_store() -> Result<()> {
    run_seeds(1..3)
}

/// Runs two seeds at a time, because a run mostly waits.
fn run_seeds(seeds: Range<u64>) -> Result<()> {
    let failures = |parity: u64| -> Vec<String> {
        let own = seeds.clone().filter(|seed| seed % 2 == parity);
        let results = own.map(|seed| (seed, run(seed).map_err(|error| format!("seed {seed}: {error:#}"))));
        results
            .filter_map(|(seed, result)| result.inspect(|line| println!("seed {seed}: {line}")).err())
            .collect()
    };
    let failed = std::thread::scope(|scope| {
        let odd = scope.spawn(|| failures(1));
        [failures(0), odd.join().unwrap_or_else(|_| vec!["a run has panicked".to_owned()])].concat()
    });
    ensure!(failed.is_empty(), "{}", failed.join("\n\n"));
    Ok(())
}

/// Returns a summary of the history and of each tenant's outcome.
fn run(seed: u64) -> Result<String> {
    let dir = test_folder()?;
    let user = User(dir.path());
    let fleet = Fleet::start(&user)?;
    let mut history = History::new(seed, &fleet);
    history.play().with_context(|| history.log.join(", "))?;
    let lost = SystemTime::now();

    let output =
        user.command(&format!("recover store --key-file pasted.key {} -o json", machine()?.1))?.output()?;
    let story = || format!("{}\n{}", history.log.join(", "), String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).with_context(story)?;
    let is_complete =
        list(&report["tenants"]).all(|row| ["recovered", "deleted"].contains(&text(&row["state"])));
    ensure!(output.status.success() == is_complete, "the exit code disagrees with the report: {report:#}");
    let mut outcomes = Vec::new();
    for tenant in &history.tenants {
        let outcome = check(&fleet, &report, tenant, lost);
        let outcome = outcome.with_context(|| format!("{tenant:?}\n{}\n{report:#}", story()))?;
        outcomes.push(format!("{} {outcome}", tenant.slug));
    }
    Ok(format!("{}; {}", history.log.join(", "), outcomes.join(", ")))
}

/// Checks one tenant's rows and its row in the report. Returns how the tenant came back.
fn check(fleet: &Fleet, report: &Value, tenant: &Tenant, lost: SystemTime) -> Result<String> {
    let slug = tenant.slug.as_str();
    let row = list(&report["tenants"]).find(|row| row["tenant"] == slug).unwrap_or(&Value::Null);
    let state = text(&row["state"]);
    if tenant.fate == Fate::Deleted || state == "deleted" {
        ensure!(tenant.fate != Fate::Alive, "the report calls a live tenant deleted");
        ensure!(["deleted", ""].contains(&state), "the report does not show the deletion");
        ensure!(fleet.user.ok(&format!("resolve {slug}")).is_err(), "a deleted tenant came back");
        if !tenant.is_registered {
            return Ok("deleted".to_owned());
        }
        // A deletion drops the database only after its final backup is in the store.
        fleet.user.ok(&format!("tenant undelete {slug}"))?;
        if fleet.user.json(&format!("tenant get {slug}"))?["state"] == "suspended" {
            fleet.user.ok(&format!("tenant resume {slug}"))?;
        }
        let found = position(tenant, &fleet.rows(slug)?)?;
        ensure!(found + 1 == tenant.states.len(), "was undeleted in state {found}, which is not its last");
        return Ok("undeleted".to_owned());
    }
    if state != "recovered" {
        // The registry's last backup does not have the whole tenant, so the operator must take the report's advice.
        let unknown = list(&report["unknown_databases"]).find(|one| one["former_slug"] == slug);
        let advice = unknown.unwrap_or(row)["next"].as_str().and_then(|next| next.lines().next());
        let reclaim = advice.and_then(|next| next.strip_prefix("reeve tenant reclaim "));
        let Some(stored) = tenant.stored else {
            return Ok("never stored".to_owned());
        };
        ensure!(!tenant.is_registered, "a tenant in the registry's backup was not recovered");
        fleet.user.ok(&format!("tenant reclaim {}", reclaim.context("the report has no advice")?))?;
        ensure!(position(tenant, &fleet.rows(slug)?)? >= stored, "the reclaimed tenant lacks stored rows");
        return Ok("reclaimed".to_owned());
    }
    if tenant.fate == Fate::BeingDeleted
        && fleet.user.json(&format!("tenant get {slug}"))?["state"] == "suspended"
    {
        ensure!(row["warnings"].to_string().contains("deletion was interrupted"), "suspended without a word");
        fleet.user.ok(&format!("tenant resume {slug}"))?;
    }
    let found = position(tenant, &fleet.rows(slug)?)?;
    ensure!(Some(found) >= tenant.stored, "came back in state {found}, although a newer one was stored");
    let claimed = SystemTime::try_from(text(&row["data_time"]).parse::<jiff::Timestamp>()?)?;
    let due = tenant.states.iter().rposition(|state| state.acknowledged.is_some_and(|at| at <= claimed));
    ensure!(
        Some(found) >= due && claimed <= lost,
        "came back in state {found}, but the report claims {due:?}"
    );
    Ok(text(&row["method"]).to_owned())
}

/// The last position in the tenant's history at which it had exactly these rows.
fn position(tenant: &Tenant, rows: &BTreeSet<u32>) -> Result<usize> {
    let found = tenant.states.iter().rposition(|state| state.rows == *rows);
    found.with_context(|| format!("the tenant never had the rows {rows:?}"))
}
