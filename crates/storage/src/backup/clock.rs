//! Finds jumps of a server's clock in its WAL, and reports their effect on a point-in-time restore.
//!
//! PostgreSQL stops replay at the first transaction that is dated after the target. If the clock ran ahead and was then
//! set back, later WAL can still hold transactions that are dated before the target.

use std::io;
use std::path::Path;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::wal::parse_lsn;

/// The smallest change of time that counts as a jump. Smaller changes are normal, because concurrent transactions are
/// logged slightly out of order.
pub const JUMP_MIN_MICROS: i64 = 5_000_000;
/// Jumps further than this from the target are ignored.
pub const NEAR_MICROS: i64 = 3_600_000_000;
/// The check begins this many segments before the segment in which replay stopped.
pub const SEGMENTS_BEFORE: u64 = 2;
/// The maximum number of segments that are read after the transaction times have passed the target.
const SEGMENTS_AFTER: u64 = 128;
const JUMPS_MAX: usize = 64;

const RESTORE_POINT: &str = "reeve clock ";

/// A sudden change of a clock's time. All times in this module are in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Jump {
    pub from: i64,
    pub to: i64,
}

impl Jump {
    /// The name of the restore point that records this jump in the WAL.
    pub fn restore_point(self) -> String {
        format!("{RESTORE_POINT}{} {}", self.from, self.to)
    }

    fn micros(self) -> u64 {
        self.from.abs_diff(self.to)
    }
}

/// A record that `pg_waldump` prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record {
    /// A commit or an abort.
    TransactionEnd {
        lsn: u64,
        time: i64,
    },
    Prepare,
    Jump(Jump),
}

/// Reads the records of one WAL segment. `pg_waldump` is the command to run, without arguments.
pub async fn read_segment(
    mut pg_waldump: Command,
    segment: &Path,
    mut each: impl FnMut(Record),
) -> io::Result<()> {
    pg_waldump.args(["--rmgr=Transaction", "--rmgr=XLOG"]).arg(segment);
    pg_waldump.env("TZ", "UTC").kill_on_drop(true);
    let mut child = pg_waldump.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    if let Some(output) = child.stdout.take() {
        let mut lines = BufReader::new(output).split(b'\n');
        while let Some(line) = lines.next_segment().await? {
            if let Some(record) = parse(&String::from_utf8_lossy(&line)) {
                each(record);
            }
        }
    }
    // `pg_waldump` exits with 1 if the last record continues in the next segment.
    match child.wait().await? {
        status if matches!(status.code(), Some(0 | 1)) => Ok(()),
        status => Err(io::Error::other(format!("pg_waldump failed ({status})"))),
    }
}

/// Reads a line such as "… lsn: 0/015165D0, prev 0/01516588, desc: COMMIT 2026-03-01 07:30:05.207900 UTC; …".
fn parse(line: &str) -> Option<Record> {
    let (head, description) = line.split_once(", desc: ")?;
    let time = match description.split_once(' ')? {
        ("COMMIT" | "ABORT", rest) => rest,
        ("COMMIT_PREPARED" | "ABORT_PREPARED", rest) => rest.split_once(": ")?.1,
        ("PREPARE", _) => return Some(Record::Prepare),
        ("RESTORE_POINT", name) => {
            let (from, to) = name.strip_prefix(RESTORE_POINT)?.trim().split_once(' ')?;
            let (from, to) = (from.parse().ok()?, to.parse().ok()?);
            return Some(Record::Jump(Jump { from, to }));
        }
        _ => return None,
    };
    let time: jiff::Timestamp = format!("{}Z", time.split_once(" UTC")?.0).parse().ok()?;
    Some(Record::TransactionEnd {
        lsn: parse_lsn(head.split_once("lsn: ")?.1.split_once(',')?.0)?,
        time: time.as_microsecond(),
    })
}

/// Looks for clock jumps in the WAL, around the position at which a point-in-time replay stopped.
#[derive(Debug, Default)]
pub struct Check {
    target: i64,
    stop_lsn: u64,
    last_replayed: Option<i64>,
    /// The latest transaction time since the clock was last set back.
    peak: Option<i64>,
    /// The first transaction time after the target. Cleared when the clock is set back.
    passed: Option<i64>,
    /// The number of segments that have been read since `passed` was set.
    segments: u64,
    /// The jump that set the clock back. Cleared when the clock passes the target again.
    set_back: Option<Jump>,
    skipped: Option<Skipped>,
    /// The jumps near the target.
    jumps: Vec<Jump>,
    /// Whether a prepared transaction was seen. `pg_waldump` prints the name of such a transaction unescaped, so a
    /// crafted name could look like a WAL record. The parsed records then cannot be trusted, so the replay is not
    /// extended.
    has_prepared: bool,
}

/// Transactions that are dated before the target, and were not replayed.
#[derive(Clone, Copy, Debug)]
struct Skipped {
    after: Jump,
    count: u64,
    earliest: i64,
    last_lsn: u64,
}

impl Check {
    /// Starts a check of a replay that ended at `stop_lsn`. `last_replayed` is the time of the last replayed
    /// transaction.
    pub fn new(target: i64, stop_lsn: u64, last_replayed: Option<i64>) -> Check {
        Check { target, stop_lsn, last_replayed, ..Check::default() }
    }

    /// Processes the next WAL record.
    pub fn read(&mut self, record: Record) {
        match record {
            Record::TransactionEnd { lsn, time } => self.read_transaction(lsn, time),
            Record::Prepare => self.has_prepared = true,
            Record::Jump(jump) => self.note(jump),
        }
    }

    /// Whether another segment should be read. Call it once before each segment.
    pub fn wants_segment(&mut self) -> bool {
        let Some((peak, passed)) = self.peak.zip(self.passed) else {
            return true;
        };
        self.segments += 1;
        peak - passed <= NEAR_MICROS && self.segments <= SEGMENTS_AFTER
    }

    /// The position of the last transaction to include, if replay should continue.
    ///
    /// A skipped transaction is dated before the target, but was not replayed. Replay continues only if every skipped
    /// transaction is dated after the last replayed transaction. The user can then still get the result of the shorter
    /// replay, by restoring to a time just before the earliest skipped transaction.
    pub fn replay_to(&self) -> Option<u64> {
        let skipped = self.skipped.filter(|_| !self.has_prepared)?;
        let is_in_order = self.last_replayed.is_none_or(|last| last < skipped.earliest);
        is_in_order.then_some(skipped.last_lsn)
    }

    /// The warnings for the user, assuming that replay has continued to [`Check::replay_to`].
    pub fn warnings(&self) -> Vec<String> {
        let jumped =
            |jump: Jump| format!("the server's clock jumped from {} to {}", show(jump.from), show(jump.to));
        let skipped = self.skipped.map(|skipped| match self.replay_to() {
            Some(_) => format!(
                "{}. To include {} transactions dated before the requested time, replay also applied some that are \
                 dated after that time. To leave out both sets, restore to {}",
                jumped(skipped.after),
                skipped.count,
                show(skipped.earliest - 1)
            ),
            None => format!(
                "{}. Replay stopped at the first transaction dated after the requested time. It left out {} later \
                 transactions that are dated before the requested time. To include them, restore to a time after {}",
                jumped(skipped.after),
                skipped.count,
                show(skipped.after.from)
            ),
        });
        let explained = self.skipped.map(|skipped| skipped.after.to + JUMP_MIN_MICROS);
        let others = self.jumps.iter().filter(|jump| Some(jump.from.min(jump.to)) > explained);
        let largest = others.max_by_key(|jump| jump.micros()).map(|jump| {
            format!(
                "{}, near the requested time, so the data may be up to {} s older or newer than that time",
                jumped(*jump),
                jump.micros().div_ceil(1_000_000)
            )
        });
        skipped.into_iter().chain(largest).collect()
    }

    fn read_transaction(&mut self, lsn: u64, time: i64) {
        let is_unreplayed = lsn >= self.stop_lsn;
        match self.peak {
            Some(peak) if peak - time > JUMP_MIN_MICROS => {
                let jump = Jump { from: peak, to: time };
                self.note(jump);
                (self.peak, self.passed, self.segments) = (Some(time), None, 0);
                self.set_back = is_unreplayed.then_some(jump);
            }
            peak => self.peak = peak.max(Some(time)),
        }
        if !is_unreplayed {
            return;
        }
        if time > self.target {
            self.passed.get_or_insert(time);
            self.set_back = None;
        } else if let Some(jump) = self.set_back {
            let before = self.skipped;
            self.skipped = Some(Skipped {
                after: before.map_or(jump, |skipped| skipped.after),
                count: before.map_or(0, |skipped| skipped.count) + 1,
                earliest: before.map_or(time, |skipped| skipped.earliest.min(time)),
                last_lsn: lsn,
            });
        }
    }

    fn note(&mut self, jump: Jump) {
        let from = jump.from.min(jump.to).saturating_sub(NEAR_MICROS);
        let until = jump.from.max(jump.to).saturating_add(NEAR_MICROS);
        if (from..=until).contains(&self.target)
            && self.jumps.len() < JUMPS_MAX
            && !self.jumps.contains(&jump)
        {
            self.jumps.push(jump);
        }
    }
}

/// Formats a time in the form that `--time` accepts.
pub fn show(micros: i64) -> String {
    jiff::Timestamp::from_microsecond(micros).map_or_else(|_| micros.to_string(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    /// Checks a WAL whose transactions are dated `seconds`. Each transaction's LSN is its index in `seconds`. The
    /// target time is second 100.
    fn check(seconds: &[i64]) -> Check {
        let stop = seconds.iter().position(|time| *time > 100).unwrap();
        let last = seconds[..stop].last().map(|time| time * SECOND);
        let mut check = Check::new(100 * SECOND, stop as u64, last);
        for (lsn, time) in (0..).zip(seconds) {
            let time = time * SECOND;
            check.read(Record::TransactionEnd { lsn, time });
        }
        check
    }

    #[test]
    fn replay_is_extended_only_if_the_clock_ran_ahead() {
        let cases: [(&[i64], Option<u64>, &str); 7] = [
            (&[90, 101, 110], None, ""),
            // Concurrent transactions.
            (&[90, 101, 99, 102], None, ""),
            (&[90, 692, 95, 99, 101, 100], Some(3), "To include 2 transactions"),
            (&[90, 692, 93, 694, 95, 101], Some(4), "1970-01-01T00:01:32.999999Z"),
            // The clock passes the target twice.
            (&[90, 120, 60, 99, 101], None, "left out 2 later transactions"),
            (&[90, 692, 110], None, "up to 582 s older or newer"),
            (&[90, 30, 101], None, "up to 60 s older or newer"),
        ];
        for (seconds, replay_to, warning) in cases {
            let check = check(seconds);
            let found = check.warnings().concat();
            assert_eq!(check.replay_to(), replay_to, "{seconds:?}");
            assert!(found.contains(warning), "{seconds:?}: {found}");
            assert_eq!(found.is_empty(), warning.is_empty(), "{seconds:?}: {found}");
        }
        let mut doubtful = check(&[90, 692, 95, 101]);
        doubtful.read(Record::Prepare);
        assert_eq!(doubtful.replay_to(), None);
    }

    #[test]
    fn only_the_hour_around_the_target_is_checked() {
        assert!(check(&[90, 9_000, 12_000]).wants_segment());
        assert!(!check(&[90, 101, 3_702]).wants_segment());
        // The limit on segments applies only after the clock has passed the target. Until then, any further segment
        // may hold transactions that should be included.
        for (seconds, wanted) in [([10, 692, 700], 128), ([10, 692, 20], 999)] {
            let mut check = check(&seconds);
            assert_eq!((0..999).filter(|_| check.wants_segment()).count(), wanted);
        }
        let mut twice = check(&[10, 612, 15, 90]);
        for (from, to) in [(11, 611), (95, 395)] {
            let (from, to) = (from * SECOND, to * SECOND);
            twice.read(Record::Jump(Jump { from, to }));
        }
        let warnings = twice.warnings();
        assert!(warnings.len() == 2 && warnings[1].contains("up to 300 s"), "{warnings:?}");
        for (from, to, is_near) in [(95, 695, true), (3_800, 4_400, false)] {
            let (mut check, from, to) = (check(&[90, 700]), from * SECOND, to * SECOND);
            check.read(Record::Jump(Jump { from, to }));
            assert_eq!(check.warnings().len(), usize::from(is_near));
        }
    }

    #[test]
    fn the_lines_of_pg_waldump_are_read() {
        let end = Some(Record::TransactionEnd { lsn: 0x1_0151_65D0, time: 5_207_900 });
        let jump = Jump { from: 1, to: 2 };
        for (description, expected) in [
            ("COMMIT 1970-01-01 00:00:05.207900 UTC; inval msgs: catcache 80", end),
            ("ABORT 1970-01-01 00:00:05.207900 UTC", end),
            ("COMMIT_PREPARED 726: 1970-01-01 00:00:05.207900 UTC", end),
            ("PREPARE gid x: 1970-01-01 00:00:05.207900 UTC", Some(Record::Prepare)),
            (&format!("RESTORE_POINT {}", jump.restore_point()), Some(Record::Jump(jump))),
            ("RESTORE_POINT before the release", None),
            ("NEXTOID 24576", None),
        ] {
            let line =
                format!("rmgr: Transaction tx: 724, lsn: 1/015165D0, prev 1/01516588, desc: {description}");
            assert_eq!(parse(&line), expected, "{line}");
        }
    }
}
