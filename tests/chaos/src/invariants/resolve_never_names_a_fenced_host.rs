//! A `Resolve` call never returns a host of a group that was fenced at the revision that the response reports. In
//! addition, a linearizable call never returns a host of a group that was fenced for the whole duration of the call.

use anyhow::{Result, ensure};

use super::Mutant;
use crate::history::{Fence, History, Level, ResolveRecord};

/// Corruptions that `verify` must detect. They change the history, because this invariant observes nothing else.
pub const MUTANTS: &[Mutant<History>] = &[
    ("an answer at the fence's own revision names the host", |history| {
        if let Some(fence) = history.fences.first().cloned() {
            plant(history, Level::Stale, 0, fence.raised_at_revision, &fence);
        }
    }),
    ("a linearizable resolve during a fence returns data from before the fence", |history| {
        if let Some(fence) = history.fences.first().cloned() {
            let before = fence.raised_at_revision.saturating_sub(1);
            plant(history, Level::Linearizable, fence.raised + 1, before, &fence);
        }
    }),
    ("no resolve ran during a fence", |history| {
        history.answers.retain(|answer| !answer.hosts.is_empty());
    }),
];

fn plant(history: &mut History, level: Level, requested_at: u64, revision: u64, fence: &Fence) {
    let hosts = vec!["127.0.0.1:5432".to_owned()];
    let revision = Some(revision);
    history.answers.push(ResolveRecord {
        node: 1,
        level,
        requested_at,
        answered: requested_at,
        revision,
        group: fence.group.clone(),
        hosts,
    });
}

pub fn verify(history: &History) -> Result<()> {
    for fence in &history.fences {
        let about = history.answers.iter().filter(|answer| answer.group == fence.group);
        let mut silent = 0;
        for answer in about {
            let (from, to) = (fence.raised_at_revision, fence.lowered_at_revision);
            let includes = answer.revision.is_some_and(|revision| is_within(revision, from, to));
            silent += usize::from(answer.hosts.is_empty());
            ensure!(
                !includes || answer.hosts.is_empty(),
                "a response at a fenced revision has a host: {answer:?}"
            );
            // The whole call lies between the fence's acknowledgement and the request to remove it.
            let came_after =
                answer.requested_at > fence.raised && fence.lowered.is_none_or(|to| answer.answered < to);
            let must_know = answer.level == Level::Linearizable && came_after;
            ensure!(
                !must_know || answer.hosts.is_empty(),
                "a linearizable resolve during a fence has a host: {answer:?}"
            );
        }
        ensure!(silent > 0, "no resolve observed the fence of {}", fence.group);
    }
    ensure!(!history.fences.is_empty(), "nothing was fenced");
    Ok(())
}

fn is_within(at: u64, from: u64, to: Option<u64>) -> bool {
    at >= from && to.is_none_or(|to| at < to)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A valid history with `Resolve` calls before, during and after one fence. Some responses lag behind the latest
    /// revision.
    fn honest() -> History {
        let answer = |level, requested_at, revision, hosts: &[&str]| ResolveRecord {
            node: 1,
            level,
            requested_at,
            answered: requested_at + 1,
            revision: Some(revision),
            group: "vn-1".into(),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
        };
        History {
            answers: vec![
                answer(Level::Linearizable, 1, 9, &["a"]),
                // A stale read during the fence may still name the host, because its revision is from before the fence.
                answer(Level::Stale, 4, 9, &["a"]),
                answer(Level::Stale, 5, 10, &[]),
                answer(Level::Linearizable, 5, 10, &[]),
                // This call overlaps the fence's removal, so either response is valid.
                answer(Level::Linearizable, 6, 12, &["a"]),
                answer(Level::Linearizable, 9, 12, &["a"]),
            ],
            fences: vec![Fence {
                group: "vn-1".into(),
                raised: 3,
                raised_at_revision: 10,
                lowered: Some(7),
                lowered_at_revision: Some(12),
            }],
            ..History::default()
        }
    }

    #[test]
    fn valid_history_passes_and_every_mutant_is_detected() {
        let history = honest();
        super::super::hold("fence", &history, &history, |_, seen| verify(seen), MUTANTS).unwrap();
    }
}
