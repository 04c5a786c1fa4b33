//! Acknowledged changes have distinct revisions. If one change is acknowledged before a second change is requested,
//! the second change has the larger revision.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use crate::linearizability::Completion;
use crate::linearizability::register::OpResult;
use crate::workloads::registers::{NOBODY, RegisterEvent};

struct Change<'a> {
    seen: &'a RegisterEvent,
    sent_ns: u64,
    acked_ns: u64,
    revision: u64,
}

/// Compares the revisions across all keys. The linearizability checker cannot do this, because it checks each key
/// separately.
pub fn verify(seen: &[RegisterEvent]) -> Result<()> {
    let mut changes: Vec<Change> = seen.iter().filter_map(change).collect();
    let mut by_revision: BTreeMap<u64, &RegisterEvent> = BTreeMap::new();
    for change in &changes {
        let before = by_revision.insert(change.revision, change.seen);
        ensure!(
            before.is_none(),
            "two changes have revision {}: {before:?} and {:?}",
            change.revision,
            change.seen
        );
    }
    // If change A was acknowledged before change B was requested, B must have the larger revision.
    let mut acked: Vec<(u64, u64)> = changes.iter().map(|c| (c.acked_ns, c.revision)).collect();
    acked.sort_unstable();
    changes.sort_by_key(|change| change.sent_ns);
    let (mut acked, mut least) = (acked.into_iter().peekable(), 0);
    for change in &changes {
        while let Some((_, revision)) = acked.next_if(|(at, _)| *at < change.sent_ns) {
            least = least.max(revision);
        }
        ensure!(
            change.revision > least,
            "a change's revision is not above {least}, which was acknowledged earlier: {:?}",
            change.seen
        );
    }
    Ok(())
}

/// Returns the event as a `Change` if it is a client's acknowledged write. The registers' initial values do not count.
fn change(seen: &RegisterEvent) -> Option<Change<'_>> {
    match &seen.answer {
        Completion::Known { response: OpResult::Done { revision }, at_ns } if seen.client != NOBODY => {
            Some(Change { seen, sent_ns: seen.sent_ns, acked_ns: *at_ns, revision: *revision })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linearizability::register::Op;

    fn write(key: &str, sent_ns: u64, at_ns: u64, revision: u64) -> RegisterEvent {
        let response = OpResult::Done { revision };
        RegisterEvent {
            client: 1,
            key: key.to_owned(),
            op: Op::Write(String::new()),
            sent_ns,
            answer: Completion::Known { response, at_ns },
        }
    }

    #[test]
    fn duplicate_or_decreasing_revision_is_detected() {
        let honest = [write("a", 0, 10, 1), write("b", 1, 9, 2), write("a", 11, 12, 3)];
        verify(&honest).unwrap();
        let twice = [write("a", 0, 10, 1), write("b", 11, 12, 1)];
        assert!(verify(&twice).is_err());
        let back = [write("a", 0, 10, 5), write("b", 11, 12, 4)];
        assert!(verify(&back).is_err());
    }
}
