//! The settings with which PostgreSQL replays an archive's WAL, and how to tell that it has finished.

use std::path::Path;

use crate::backup::wal::parse_lsn;

/// PostgreSQL logs this, and exits, if the WAL ends before the target.
pub const TARGET_NOT_REACHED: &str = "recovery ended before configured recovery target was reached";

/// The setting for a replay that has a target. With prefetching, PostgreSQL fetches the next segment before it reaches
/// the target. A damaged segment after the target would then fail the replay.
pub const NO_PREFETCH: (&str, &str) = ("recovery_prefetch", "off");

/// Where replay stops.
#[derive(Clone, Copy)]
pub enum Stop {
    End,
    /// Before the first transaction that ended after this time.
    Time(jiff::Timestamp),
    /// After the record at this position.
    Lsn(u64),
}

impl Stop {
    /// The name and value of the PostgreSQL setting that stops replay at this point.
    pub fn setting(self) -> Option<(&'static str, String)> {
        match self {
            Stop::End => None,
            Stop::Time(time) => Some(("recovery_target_time", time.strftime("%F %T%.6f+00").to_string())),
            Stop::Lsn(lsn) => Some(("recovery_target_lsn", format!("{:X}/{:X}", lsn >> 32, lsn as u32))),
        }
    }
}

/// Builds PostgreSQL's `restore_command`. `pgbackrest` is the start of the shell command, and must already name the
/// configuration file and the stanza.
pub fn restore_command(pgbackrest: &str) -> String {
    // Only exit code 1 means that the segment is not in the archive. Map other failures to 255, or PostgreSQL would
    // treat a store outage as the end of the archive.
    format!("{pgbackrest} --pg1-path=\"$(pwd -P)\" archive-get %f %p || exit $(($? == 1 ? 1 : 255))")
}

/// The position of the last replayed record, according to the log of a replay.
pub fn last_record(log: &str) -> Option<u64> {
    parse_lsn(log.rsplit_once("redo done at ")?.1.split_whitespace().next()?)
}

/// When the last replayed transaction ended, in microseconds since the Unix epoch, according to the log of a replay.
pub fn last_commit(log: &str) -> Option<i64> {
    let time = log.rsplit_once("last completed transaction was at log time ")?.1.lines().next()?;
    time.parse().ok().map(jiff::Timestamp::as_microsecond)
}

/// Whether the server accepts sessions. Without hot standby, a server accepts sessions only after recovery has ended.
pub fn is_ready(data_dir: &Path) -> bool {
    let text = std::fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
    text.lines().nth(7).is_some_and(|status| status.trim() == "ready")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_shows_where_a_replay_ended() {
        let log = "LOG:  redo done at 0/31CD358 system usage: CPU: user: 0.01 s, system: 0.00 s\n\
            LOG:  last completed transaction was at log time 1970-01-01 00:00:20.168258+00\n\
            FATAL:  recovery ended before configured recovery target was reached\n";
        assert_eq!((last_record(log), last_commit(log)), (Some(0x031c_d358), Some(20_168_258)));
        assert_eq!((last_record(TARGET_NOT_REACHED), last_commit(TARGET_NOT_REACHED)), (None, None));
    }
}
