//! The settings with which PostgreSQL replays an archive's WAL, and how to tell that it has finished.

use std::path::Path;

/// PostgreSQL logs this, and exits, if the WAL ends before the target.
pub const TARGET_NOT_REACHED: &str = "recovery ended before configured recovery target was reached";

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

/// Whether the server accepts sessions. Without hot standby, a server accepts sessions only after recovery has ended.
pub fn is_ready(data_dir: &Path) -> bool {
    let text = std::fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
    text.lines().nth(7).is_some_and(|status| status.trim() == "ready")
}
