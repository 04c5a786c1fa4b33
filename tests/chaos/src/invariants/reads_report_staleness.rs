//! A local read reports the age of its data correctly, and is flagged if the data is too old.
//!
//! For example, a read that reports an age of one second must include every change that was acknowledged more than one
//! second before the request.

use anyhow::{Result, ensure};

use crate::linearizability::Completion;
use crate::linearizability::register::OpResult;
use crate::workloads::registers::{GLANCE_MAX, LocalRead, RegisterEvent};

pub fn verify(seen: &[RegisterEvent], local_reads: &[LocalRead]) -> Result<()> {
    let mut acked: Vec<(u64, u64)> = seen.iter().filter_map(acked_write).collect();
    acked.sort_unstable();
    // Turn the revisions into a running maximum, so that each entry has the largest revision acknowledged so far.
    let mut largest = 0;
    for (_, revision) in &mut acked {
        largest = largest.max(*revision);
        *revision = largest;
    }
    for glance in local_reads {
        let Some(age_ns) = glance.age_ns else {
            ensure!(glance.is_flagged, "a read of unknown age is not flagged: {glance:?}");
            continue;
        };
        // Subtract the reported age from the time of the request. The response must include every write that was
        // acknowledged before the resulting time.
        let speaks_of = glance.sent_ns.saturating_sub(age_ns);
        let known = acked.partition_point(|(at, _)| *at < speaks_of);
        let least = known.checked_sub(1).map_or(0, |last| acked[last].1);
        ensure!(
            glance.revision >= least,
            "a read is older than it reports, because it lacks revision {least}: {glance:?}"
        );
        let is_within = u128::from(age_ns) <= GLANCE_MAX.as_nanos();
        ensure!(is_within || glance.is_flagged, "a read that is too old is not flagged: {glance:?}");
    }
    Ok(())
}

fn acked_write(seen: &RegisterEvent) -> Option<(u64, u64)> {
    match &seen.answer {
        Completion::Known {
            response: OpResult::Done { revision } | OpResult::Value { changed: revision, .. },
            at_ns,
        } => Some((*at_ns, *revision)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linearizability::register::Op;

    #[test]
    fn read_that_is_older_than_it_reports_is_detected() {
        let response = OpResult::Done { revision: 7 };
        let seen = [RegisterEvent {
            client: 1,
            key: "a".to_owned(),
            op: Op::Write(String::new()),
            sent_ns: 0,
            answer: Completion::Known { response, at_ns: 100 },
        }];
        let glance = |age_ns, revision, is_flagged| LocalRead {
            node: 1,
            sent_ns: 1_000,
            age_ns,
            revision,
            is_flagged,
        };
        verify(&seen, &[glance(Some(0), 7, false), glance(Some(950), 3, false)]).unwrap();
        verify(&seen, &[glance(None, 3, true)]).unwrap();
        assert!(verify(&seen, &[glance(Some(800), 6, false)]).is_err(), "older than it reports");
        assert!(verify(&seen, &[glance(None, 7, false)]).is_err(), "of unknown age, and not flagged");
        let old = GLANCE_MAX.as_nanos() as u64 + 1;
        assert!(verify(&seen, &[glance(Some(old), 7, false)]).is_err(), "too old, and not flagged");
    }
}
