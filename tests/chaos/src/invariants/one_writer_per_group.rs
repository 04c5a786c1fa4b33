//! Once a new primary has accepted a write, no earlier primary accepts any more writes.
//!
//! Every promotion begins a new timeline, so the later of two primaries has the higher timeline number.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};

use crate::violation::Violation;
use crate::workloads::write_sampler::Sample;

/// Checks the writes that the members of one group accepted.
pub fn verify(samples: &[Sample]) -> Result<()> {
    ensure!(!samples.is_empty(), "no member accepted a write");
    let mut firsts: BTreeMap<i32, &Sample> = BTreeMap::new();
    for sample in samples {
        let first = firsts.entry(sample.timeline).or_insert(sample);
        if first.member != sample.member {
            bail!(Violation(format!(
                "one_writer_per_group: {} and {} both wrote on timeline {}",
                first.member, sample.member, sample.timeline
            )));
        }
        if sample.ended < first.ended {
            *first = sample;
        }
    }
    for old in samples {
        let mut later = firsts.range(old.timeline + 1..).map(|(_, first)| first);
        if let Some(new) = later.find(|new| new.ended < old.began) {
            bail!(Violation(format!(
                "one_writer_per_group: {} accepted a write on timeline {}, {:?} after {} had accepted one on timeline {}",
                old.member,
                old.timeline,
                old.began - new.ended,
                new.member,
                new.timeline
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::violation::is_broken;

    #[test]
    fn old_primary_write_is_a_violation_only_if_it_begins_after_the_new_primary_wrote() {
        let start = Instant::now();
        let verdict = |writes: &[(&str, i32, u64, u64)]| {
            let sample = |&(member, timeline, began, ended): &(&str, i32, u64, u64)| Sample {
                member: member.to_owned(),
                timeline,
                began: start + Duration::from_secs(began),
                ended: start + Duration::from_secs(ended),
            };
            verify(&writes.iter().map(sample).collect::<Vec<_>>()).map_err(|error| is_broken(&error))
        };
        assert_eq!(verdict(&[("a", 1, 0, 1), ("b", 2, 2, 3), ("a", 3, 4, 5)]), Ok(()));
        assert_eq!(
            verdict(&[("b", 2, 2, 3), ("a", 1, 0, 9)]),
            Ok(()),
            "the old primary's write began in time, and only its response was late"
        );
        assert_eq!(verdict(&[("b", 2, 6, 7), ("b", 2, 2, 3), ("a", 1, 4, 5)]), Err(true));
        assert_eq!(verdict(&[("a", 2, 0, 1), ("b", 2, 2, 3)]), Err(true));
        assert_eq!(verdict(&[]), Err(false), "there are no samples");
    }
}
