//! Removes operations from a failing sequence while it still fails in the same way.

use anyhow::Result;

use crate::lifecycle::outcome::Outcome;
use crate::lifecycle::sequence::Sequence;

/// Each round needs a fleet of its own.
const ROUNDS: usize = 4;

/// `play` runs a round's candidates, and returns their outcomes.
pub fn shrink(
    mut failed: Outcome,
    mut play: impl FnMut(&[Sequence]) -> Result<Vec<Outcome>>,
) -> Result<Outcome> {
    for _ in 0..ROUNDS {
        let candidates = shorter(&failed.sequence);
        if candidates.is_empty() {
            break;
        }
        let length = |outcome: &Outcome| outcome.sequence.operations.len();
        let alike = play(&candidates)?.into_iter().filter(|outcome| outcome.fails_like(&failed));
        // A barrier of another candidate can have made a candidate longer.
        match alike.min_by_key(length).filter(|best| length(best) < length(&failed)) {
            Some(best) => failed = best,
            None => break,
        }
    }
    Ok(failed)
}

/// The valid sequences that lack one operation, or a run of operations that follows the first or precedes the last.
fn shorter(sequence: &Sequence) -> Vec<Sequence> {
    let last = sequence.operations.len().saturating_sub(1);
    let single = (0..last).map(|at| at..at + 1);
    let runs = (2..last).flat_map(|length| [1..1 + length, last - length..last]);
    let mut found = Vec::new();
    for removed in single.chain(runs) {
        let mut candidate = sequence.clone();
        candidate.operations.drain(removed);
        if candidate.is_valid() && !found.contains(&candidate) {
            found.push(candidate);
        }
    }
    found
}

#[test]
fn shrinking_keeps_the_operations_that_a_failure_needs() -> Result<()> {
    use crate::lifecycle::outcome::{Difference, Topic};
    use crate::lifecycle::sequence::Operation::{Deploy, Move};

    // A move fails in one way after a deployment, and in another way without.
    let outcome = |sequence: &Sequence| {
        assert!(sequence.is_valid() && sequence.operations.last() == Some(&Move));
        let topic = if sequence.operations.contains(&Deploy) { Topic::History } else { Topic::Quota };
        let difference = Difference { login: "application", topic, twin: "1".into(), tenant: "2".into() };
        Outcome { sequence: sequence.clone(), differences: vec![difference] }
    };
    let long = "Superuser,Icu,Adopt,Restore,Undo,Deploy,Rollout,TryCopy,Seal,Recover,Move".parse()?;
    let shrunk = shrink(outcome(&long), |candidates| Ok(candidates.iter().map(outcome).collect()))?;
    assert_eq!(shrunk.sequence.to_string(), "Superuser,Icu,Adopt,Deploy,Seal,Move");
    Ok(())
}
