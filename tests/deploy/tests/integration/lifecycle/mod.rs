//! Checks that a tenant stays the same tenant, whatever is done to it.
//!
//! A seed gives a tenant and a sequence of operations. The tenant has a twin, on a server that Reeve never touches. After
//! each operation, the test logs in to both as each login, and compares what SQL shows. It uses only the CLI and psql.
//! `docs/contributing/test-suites.md` lists its environment variables.

mod batch;
mod compare;
mod fleet;
mod generate;
mod operations;
mod outcome;
mod schema;
mod sequence;
mod server;
mod shrink;
mod subject;

use std::env;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use self::batch::Tally;
use self::generate::BATCH;
use self::outcome::{Outcome, Topic};
use self::sequence::Sequence;
use self::shrink::shrink;

/// Together they have every operation, which a test of the generator checks.
const QUICK_SEEDS: [u64; 4] = [0, 3, 5, 10];

#[test]
fn a_few_seeds_keep_the_tenant_the_same() -> Result<()> {
    check(QUICK_SEEDS.map(generate::sequence).into())
}

#[test]
fn many_seeds_keep_the_tenant_the_same() -> Result<()> {
    if let Ok(text) = env::var("REEVE_LIFECYCLE_REPLAY") {
        return check(text.split(' ').map(str::parse).collect::<Result<_>>()?);
    }
    let seeds = env::var("REEVE_LIFECYCLE_SEEDS").unwrap_or_else(|_| "19..31".to_owned());
    let (first, end) = seeds.split_once("..").context("REEVE_LIFECYCLE_SEEDS is not FIRST..END")?;
    check((first.parse()?..end.parse()?).map(generate::sequence).collect())
}

#[test]
fn injected_bugs_are_caught_and_a_failing_sequence_is_shrunk() -> Result<()> {
    // Each row has the bug, a sequence, the difference, and what is left of the sequence after shrinking.
    let bugs = [
        ("drop_setting", "New,Create,MoveOffline", "application", Topic::Setting("timezone"), None),
        ("widen_privilege", "Icu,Adopt", schema::RESTRICTED, Topic::Rows("chart".to_owned()), None),
        (
            "repeat_migration",
            "Icu,Adopt,Restore,Deploy,Rollout",
            "application",
            Topic::Rows("fee".to_owned()),
            Some("Icu,Adopt,Deploy,Rollout"),
        ),
    ];
    for (mutant, text, login, topic, shortest) in bugs {
        let parse = |text| format!("Superuser,{text}").parse::<Sequence>();
        let play = |sequences: &[Sequence]| batch::play(sequences, Some(mutant), &mut Tally::new());
        let mut outcome = play(&[parse(text)?])?.remove(0);
        if shortest.is_some() {
            outcome = shrink(outcome, play)?;
        }
        let is_caught = outcome.has(login, &topic) && outcome.sequence == parse(shortest.unwrap_or(text))?;
        ensure!(is_caught, "{mutant} did not show in {topic:?} as {login}, or not where expected\n{outcome}");
    }
    Ok(())
}

/// Plays all sequences, and shrinks the shortest one that has failed.
fn check(sequences: Vec<Sequence>) -> Result<()> {
    ensure!(!sequences.is_empty(), "there is no sequence to play");
    let (began, mut tally, mut failed) = (Instant::now(), Tally::new(), Vec::<Outcome>::new());
    let same_account = sequences.chunk_by(|one, next| one.account == next.account);
    for batch in same_account.flat_map(|all| all.chunks(BATCH as usize)) {
        for outcome in batch::play(batch, None, &mut tally)? {
            if outcome.differences.is_empty() {
                println!("passed: {}", outcome.sequence);
            } else {
                println!("failed: {outcome}");
                failed.push(outcome);
            }
        }
    }
    for (operation, (count, total)) in tally {
        println!("{:16} {count:4} times, {:.1?} each", format!("{operation:?}"), total / count.max(1));
    }
    let summary = format!("{} of {} sequences failed", failed.len(), sequences.len());
    println!("{summary}, in {} s", began.elapsed().as_secs());
    let Some(mut shortest) = failed.into_iter().min_by_key(|one| one.sequence.operations.len()) else {
        return Ok(());
    };
    if !env::var("REEVE_LIFECYCLE_SHRINK").is_ok_and(|value| value == "0") {
        shortest = shrink(shortest, |candidates| batch::play(candidates, None, &mut Tally::new()))?;
    }
    bail!("{summary}. The shortest:\n{shortest}")
}
