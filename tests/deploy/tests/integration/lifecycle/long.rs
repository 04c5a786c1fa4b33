//! Runs many seeds, and checks that the test catches injected bugs.

use std::env;
use std::ops::Range;

use anyhow::{Context, Result, ensure};

use crate::lifecycle::batch::{self, Tally};
use crate::lifecycle::outcome::Topic;
use crate::lifecycle::sequence::Sequence;
use crate::lifecycle::shrink::shrink;
use crate::lifecycle::{check, generate, schema};

#[test]
fn many_seeds_keep_the_tenant_the_same() -> Result<()> {
    if let Ok(text) = env::var("REEVE_LIFECYCLE_REPLAY") {
        return check(text.split(' ').map(str::parse).collect::<Result<_>>()?);
    }
    check(seeds("REEVE_LIFECYCLE_SEEDS", "19..31")?.map(generate::long_sequence).collect())
}

#[test]
fn many_seeds_keep_a_taken_over_tenant_the_same() -> Result<()> {
    check(seeds("REEVE_LIFECYCLE_TAKEOVER_SEEDS", "22..28")?.map(generate::takeover_sequence).collect())
}

fn seeds(variable: &str, default: &str) -> Result<Range<u64>> {
    let seeds = env::var(variable).unwrap_or_else(|_| default.to_owned());
    let (first, end) = seeds.split_once("..").with_context(|| format!("{variable} is not FIRST..END"))?;
    Ok(first.parse()?..end.parse()?)
}

#[test]
fn a_rehearsal_and_a_repair_keep_a_moved_and_restored_tenant_the_same() -> Result<()> {
    check(vec!["Superuser,Icu,Import,Move,Restore,Rehearse,Repair".parse()?])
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
