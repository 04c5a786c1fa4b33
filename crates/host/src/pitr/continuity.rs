//! Finds the gaps in a WAL archive. pgBackRest's own `verify` and `info` commands do not report gaps.

use std::collections::BTreeSet;

use reeve_storage::backup::wal::{SEGMENT_BYTES, Segment, parse_lsn};

/// A timeline and its ancestors.
#[derive(Debug)]
pub(super) struct History {
    pub(super) timeline: u32,
    /// Each ancestor with the position at which it ends, oldest first.
    ancestors: Vec<(u32, u64)>,
}

impl History {
    /// The name of a timeline's history file. Timeline 1 has none.
    pub(super) fn file_name(timeline: u32) -> Option<String> {
        (timeline > 1).then(|| format!("{timeline:08X}.history"))
    }

    pub(super) fn parse(timeline: u32, file: &str) -> History {
        let ancestor = |line: &str| {
            let mut fields = line.split_whitespace();
            Some((fields.next()?.parse().ok()?, parse_lsn(fields.next()?)?))
        };
        let ancestors = file.lines().filter_map(ancestor).collect();
        History { timeline, ancestors }
    }

    fn timeline_at(&self, lsn: u64) -> u32 {
        let ancestor = self.ancestors.iter().find(|(_, end)| lsn < *end);
        ancestor.map_or(self.timeline, |(timeline, _)| *timeline)
    }

    /// The segment that recovery reads for this segment number. If a new timeline begins inside the segment, recovery
    /// reads the new timeline's file, which starts with a copy of the parent timeline's WAL.
    fn segment(&self, number: u64) -> Segment {
        let timeline = self.timeline_at((number + 1) * SEGMENT_BYTES - 1);
        Segment { timeline, number }
    }
}

/// A base backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Base {
    pub(super) label: String,
    pub(super) is_full: bool,
    pub(super) start: Segment,
    pub(super) stop_lsn: u64,
    /// The earliest time that this backup can be recovered to, in microseconds since the Unix epoch.
    pub(super) usable_from: i64,
    pub(super) size_bytes: u64,
}

/// An unbroken sequence of WAL segments up to `last`, with the base backups that were taken during it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Run {
    /// The base backups, oldest first. Never empty.
    pub(super) bases: Vec<Base>,
    pub(super) last: Segment,
    /// The missing segment that ends the run, if any.
    pub(super) gap: Option<Segment>,
}

/// The recoverable [`Run`]s and the gaps between them, for one timeline and its ancestors.
#[derive(Debug, Default)]
pub(super) struct Continuity {
    /// Oldest first.
    pub(super) runs: Vec<Run>,
    /// The missing segments, from the start of the oldest base backup onward, oldest first.
    pub(super) missing: Vec<Segment>,
}

/// Finds the runs and the gaps. `archived` is the newest segment that PostgreSQL has archived, if that is known.
pub(super) fn check(
    bases: &[Base],
    present: &BTreeSet<Segment>,
    history: &History,
    archived: Option<Segment>,
) -> Continuity {
    let on_history =
        |base: &&Base| history.timeline_at(base.stop_lsn.saturating_sub(1)) == base.start.timeline;
    let mut bases: Vec<&Base> = bases.iter().filter(on_history).collect();
    bases.sort_by_key(|base| base.start.number);
    let listed = present.iter().filter(|segment| history.segment(segment.number) == **segment);
    let newest = listed.chain(&archived).map(|segment| segment.number).max();
    let (Some(first), Some(newest)) = (bases.first(), newest) else {
        return Continuity::default();
    };
    let expected = (first.start.number..=newest).map(|number| history.segment(number));
    let missing: Vec<Segment> = expected.filter(|segment| !present.contains(segment)).collect();
    let mut runs: Vec<Run> = Vec::new();
    for base in bases {
        let gap = missing.iter().copied().find(|gap| gap.number >= base.start.number);
        let end = gap.map_or(newest + 1, |gap| gap.number);
        match runs.last_mut() {
            _ if end * SEGMENT_BYTES < base.stop_lsn => {}
            Some(run) if run.gap == gap => run.bases.push(base.clone()),
            _ => runs.push(Run { bases: vec![base.clone()], last: history.segment(end - 1), gap }),
        }
    }
    Continuity { runs, missing }
}

impl Run {
    /// The run's segments from near `lsn` onward. The result starts up to `before` segments earlier than the segment
    /// that holds `lsn`.
    pub(super) fn starting_near<'a>(
        &self,
        history: &'a History,
        lsn: u64,
        before: u64,
    ) -> impl Iterator<Item = Segment> + use<'a> {
        let first = (lsn / SEGMENT_BYTES).saturating_sub(before).max(self.first_number());
        (first..=self.last.number).map(|number| history.segment(number))
    }

    /// The run's segments, newest first.
    pub(super) fn tail<'a>(&self, history: &'a History) -> impl Iterator<Item = Segment> + use<'a> {
        (self.first_number()..=self.last.number).rev().map(|number| history.segment(number))
    }

    /// Checks whether a replay that ended at `lsn` stopped before the run's last segment. If so, returns the segment
    /// in which the replay stopped.
    pub(super) fn unfinished(&self, history: &History, lsn: u64) -> Option<Segment> {
        (!self.last.is_reached_by(lsn)).then(|| history.segment(lsn / SEGMENT_BYTES))
    }

    fn first_number(&self) -> u64 {
        self.bases.first().map_or(self.last.number, |base| base.start.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment((timeline, number): (u32, u64)) -> Segment {
        Segment { timeline, number }
    }

    /// Each base backup is (timeline, first segment, last segment). A run is shown as "bases..last".
    fn runs(
        bases: &[(u32, u64, u64)],
        present: &[(u32, u64)],
        history: &History,
        archived: (u32, u64),
    ) -> String {
        let base = |&(timeline, start, stop): &(u32, u64, u64)| Base {
            label: start.to_string(),
            is_full: true,
            start: segment((timeline, start)),
            stop_lsn: stop * SEGMENT_BYTES + 100,
            usable_from: 0,
            size_bytes: 0,
        };
        let bases: Vec<Base> = bases.iter().map(base).collect();
        let present = present.iter().copied().map(segment).collect();
        let found = check(&bases, &present, history, Some(segment(archived)));
        let runs = found.runs.iter().map(|run| {
            let labels: Vec<&str> = run.bases.iter().map(|base| base.label.as_str()).collect();
            format!("{}..{}", labels.join("+"), run.last.number)
        });
        let missing = found.missing.iter().map(|gap| format!("no {}/{}", gap.timeline, gap.number));
        runs.chain(missing).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_missing_segment_ends_a_run() {
        let history = History::parse(1, "");
        let without = |gap: u64| (1..=8).filter(|n| *n != gap).map(|n| (1, n)).collect::<Vec<_>>();
        for (gap, expected) in [
            (1, "2+5..8"),
            (2, "5..8, no 1/2"),
            (4, "2..3, 5..8, no 1/4"),
            (6, "2..5, no 1/6"),
            (8, "2+5..7, no 1/8"),
        ] {
            assert_eq!(runs(&[(1, 2, 2), (1, 5, 6)], &without(gap), &history, (1, 8)), expected);
        }
        assert_eq!(runs(&[], &without(4), &history, (1, 8)), "");
    }

    #[test]
    fn the_check_follows_a_failover_and_ignores_the_abandoned_branch() {
        let history =
            History::parse(3, "1\t0/4000100\tno recovery target specified\n\n2\t0/4000200\tagain\n");
        let bases = [(1, 2, 2), (1, 5, 5)];
        let mut present = vec![(1, 2), (1, 3), (1, 4), (1, 5), (1, 6), (1, 7), (3, 5)];
        assert_eq!(runs(&bases, &present, &history, (3, 5)), "2..3, no 3/4");
        present.push((3, 4));
        assert_eq!(runs(&bases, &present, &history, (3, 5)), "2..5");
    }

    #[test]
    fn a_replay_is_unfinished_until_it_reaches_the_last_segment() {
        let (run, history) =
            (Run { bases: Vec::new(), last: segment((1, 8)), gap: None }, History::parse(1, ""));
        let ends = [0x500_2068, 0x800_0000, 0x800_0100, 0x900_0000].map(|lsn| run.unfinished(&history, lsn));
        assert_eq!(ends, [Some(segment((1, 5))), Some(segment((1, 8))), None, None]);
    }

    #[test]
    fn segment_names_split_the_number_into_high_and_low_parts() {
        let name = "0000000A00000001000000FF";
        assert_eq!(Segment::parse(name), Some(segment((10, 511))));
        assert_eq!(segment((10, 512)).to_string(), "0000000A0000000200000000");
        assert_eq!(Segment::parse(&format!("{name}.partial")), None);
    }
}
