//! Compares timeline histories, and finds and keeps the WAL that a new primary never received.

use std::path::Path;
use std::{fs, io};

use reeve_domain::group::replication::Lsn;
use reeve_storage::backup::wal::parse_lsn;

use super::saved::DivergedWal;

/// The size that the agent's `initdb` gives WAL segments.
pub(super) const SEGMENT_BYTES: u64 = 16 << 20;

/// A timeline and its ancestors, oldest first. Each entry has a timeline's number and the LSN at which it begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct History(Vec<(u32, u64)>);

/// The point at which two histories diverge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fork {
    /// The last timeline that they share.
    pub timeline: u32,
    pub lsn: u64,
}

/// A WAL segment, by its file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub timeline: u32,
    pub start: u64,
}

impl History {
    /// The path of a timeline's history file within the data directory. The first timeline has no such file.
    pub(super) fn file(timeline: u32) -> Option<String> {
        (timeline > 1).then(|| format!("pg_wal/{timeline:08X}.history"))
    }

    /// Each line of a history file names a timeline and the LSN at which it ended.
    pub(super) fn parse(timeline: u32, text: &str) -> io::Result<History> {
        let entry = |line: &str| {
            let mut words = line.split_whitespace();
            Some((words.next()?.parse().ok()?, parse_lsn(words.next()?)?))
        };
        let (mut timelines, mut start) = (Vec::new(), 0);
        let lines = text.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let damaged = || io::Error::other(format!("the history of timeline {timeline} is damaged"));
            let (ended, end) = entry(line).ok_or_else(damaged)?;
            timelines.push((ended, std::mem::replace(&mut start, end)));
        }
        timelines.push((timeline, start));
        Ok(History(timelines))
    }

    /// The history of a data directory's WAL, up to `end`. The timeline is taken from the segments' names, not from
    /// the newest history file. That is because a standby also fetches the history files of timelines that it cannot
    /// follow.
    pub(super) fn of_local_wal(data_dir: &Path, end: u64) -> io::Result<History> {
        let written = segments(data_dir)?.into_iter().filter(|(_, s)| s.start < end);
        let timeline = written.map(|(_, segment)| segment.timeline).max().unwrap_or(1);
        let text = History::file(timeline).map(|file| fs::read_to_string(data_dir.join(file)));
        History::parse(timeline, &text.transpose()?.unwrap_or_default())
    }

    pub(super) fn timeline(&self) -> u32 {
        self.0.last().map_or(1, |(timeline, _)| *timeline)
    }

    /// The point at which the two histories diverge, or `None` if they are equal.
    pub(super) fn fork(&self, other: &History) -> Option<Fork> {
        let shared = self.0.iter().zip(&other.0).take_while(|(a, b)| a == b).count();
        let next = [self, other].into_iter().filter_map(|history| history.0.get(shared));
        Some(Fork {
            lsn: next.map(|(_, start)| *start).min()?,
            timeline: self.0[..shared].last().map_or(1, |(timeline, _)| *timeline),
        })
    }
}

impl Segment {
    pub(super) fn parse(name: &str) -> Option<Segment> {
        let part = |n: usize| u32::from_str_radix(name.get(n * 8..n * 8 + 8)?, 16).ok();
        let segment = Segment {
            timeline: part(0)?,
            start: (u64::from(part(1)?) << 32).checked_add(u64::from(part(2)?) * SEGMENT_BYTES)?,
        };
        (name.len() == 24).then_some(segment)
    }

    fn end(&self) -> u64 {
        self.start.saturating_add(SEGMENT_BYTES)
    }
}

fn segments(data_dir: &Path) -> io::Result<Vec<(String, Segment)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(data_dir.join("pg_wal"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        found.extend(Segment::parse(&name).map(|segment| (name, segment)));
    }
    Ok(found)
}

/// The end of the last segment in a data directory. This is an upper bound for the end of the WAL.
pub(super) fn end_of_segments(data_dir: &Path) -> io::Result<u64> {
    let ends = segments(data_dir)?.into_iter().map(|(_, segment)| segment.end());
    Ok(ends.max().unwrap_or_default())
}

/// Removes a timeline's first segment if the WAL in it stops before the timeline begins. PostgreSQL must be stopped.
///
/// A new timeline's first segment starts as a copy of the previous timeline's last segment. A standby receives this
/// copy from its first byte. If the standby stops during that transfer, the copy stays incomplete. PostgreSQL then
/// reads the copy instead of the original, and fails at every start. The copy is removed only if the original contains
/// every byte of the copy.
pub(super) fn remove_incomplete_first_segments(data_dir: &Path) -> io::Result<()> {
    let (wal, segments) = (data_dir.join("pg_wal"), segments(data_dir)?);
    for (name, segment) in &segments {
        let earlier = |(_, other): &&(String, Segment)| {
            other.start == segment.start && other.timeline < segment.timeline
        };
        let original = segments.iter().filter(earlier).max_by_key(|(_, one)| one.timeline);
        let (Some((original, _)), Some(file)) = (original, History::file(segment.timeline)) else {
            continue;
        };
        let history = History::parse(segment.timeline, &fs::read_to_string(data_dir.join(file))?)?;
        let begins = history.0.last().map_or(0, |(_, lsn)| *lsn);
        if !(segment.start..segment.end()).contains(&begins) {
            continue;
        }
        let bytes = fs::read(wal.join(name))?;
        let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        if segment.start + (length as u64) < begins
            && fs::read(wal.join(original))?.starts_with(&bytes[..length])
        {
            fs::remove_file(wal.join(name))?;
            tracing::info!(segment = name, "removed the incomplete first segment of a timeline");
        }
    }
    Ok(())
}

/// Copies the segments from the fork up to `end` into a new folder under `parent`.
pub(super) fn keep_diverged(
    data_dir: &Path,
    parent: &Path,
    epoch: u64,
    fork: Fork,
    end: u64,
) -> io::Result<DivergedWal> {
    let lsn = Lsn(fork.lsn).to_string().replace('/', "-");
    let path = parent.join(format!("epoch-{epoch}-lsn-{lsn}"));
    fs::create_dir_all(&path)?;
    reeve_storage::files::make_private(parent)?;
    for (name, segment) in segments(data_dir)? {
        if segment.timeline >= fork.timeline && segment.start < end && segment.end() > fork.lsn {
            let bytes = fs::read(data_dir.join("pg_wal").join(&name))?;
            reeve_storage::files::write(&path.join(name), &bytes)?;
        }
    }
    fs::File::open(parent)?.sync_all()?;
    Ok(DivergedWal {
        path,
        timeline: fork.timeline,
        from_lsn: fork.lsn,
        bytes: end - fork.lsn,
        commits: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_fork_at_the_earliest_lsn_where_either_leaves_the_shared_timeline() {
        let first = History::parse(1, "").unwrap();
        let second = History::parse(2, "1\t0/50\tno recovery target specified\n").unwrap();
        let rival = History::parse(2, "1\t0/40\tx\n").unwrap();
        let third = History::parse(3, "1\t0/50\tx\n\n# comment\n2\t1/0\tx\n").unwrap();
        for (one, other, expected) in [
            (&second, &second, None),
            (&first, &third, Some((1, 0x50))),
            (&second, &third, Some((2, 1 << 32))),
            (&rival, &third, Some((1, 0x40))),
        ] {
            let expected = expected.map(|(timeline, lsn)| Fork { timeline, lsn });
            assert_eq!((one.fork(other), other.fork(one)), (expected, expected));
        }
        assert!(History::parse(2, "1 fifty").is_err());
    }

    #[test]
    fn an_incomplete_first_segment_is_removed_only_if_the_original_has_all_its_bytes() {
        for (received, is_kept) in [
            (&b"\0\0\0\0\0\0"[..], false),
            (b"ab\0\0\0\0", false),
            (b"abcd\0\0", true),
            (b"ab\0\0E\0", true),
            (b"xy\0\0\0\0", true),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let wal = folder.path().join("pg_wal");
            let [original, first] =
                [1, 2].map(|timeline| wal.join(format!("{timeline:08X}0000000000000003")));
            fs::create_dir(&wal).unwrap();
            fs::write(wal.join("00000002.history"), "1\t0/3000004\tx\n").unwrap();
            fs::write(&original, "abcdef").unwrap();
            fs::write(&first, received).unwrap();
            remove_incomplete_first_segments(folder.path()).unwrap();
            assert_eq!((original.exists(), first.exists()), (true, is_kept), "{received:?}");
        }
    }

    #[test]
    fn only_the_segments_between_the_fork_and_the_end_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let wal = folder.path().join("pg_wal");
        fs::create_dir(&wal).unwrap();
        let name = |number: u64| format!("0000000100000000{number:08X}");
        for file in (1..=4).map(name).chain(["00000002.history".to_owned()]) {
            fs::write(wal.join(&file), &file).unwrap();
        }
        let (lsn, end) = (2 * SEGMENT_BYTES + 8, 3 * SEGMENT_BYTES + 8);
        assert_eq!(History::of_local_wal(folder.path(), end).unwrap().timeline(), 1);
        assert_eq!(end_of_segments(folder.path()).unwrap(), 5 * SEGMENT_BYTES);
        let fork = Fork { timeline: 1, lsn };
        let kept = keep_diverged(folder.path(), &folder.path().join("diverged"), 5, fork, end).unwrap();
        assert_eq!((kept.bytes, fs::read_dir(&kept.path).unwrap().count()), (SEGMENT_BYTES, 2));
        for file in [2, 3].map(name) {
            assert_eq!(fs::read_to_string(kept.path.join(&file)).unwrap(), file);
        }
    }
}
