//! Counts the commits in WAL that a new primary never received. WAL without commits is neither kept nor reported.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::process::Stdio;

use reeve_domain::group::replication::Lsn;
use reeve_storage::backup::wal::parse_lsn;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use crate::replication::member::Member;
use crate::replication::timeline::SEGMENT_BYTES;

/// How many bytes of a `pg_waldump` line are read at once. A line can be very long, but only its beginning matters.
const LINE_BYTES_MAX: u64 = 4096;

impl Member {
    /// Counts the commits between `from` and `end` in this member's WAL. Returns `None` if `pg_waldump` cannot read
    /// the entire range.
    pub(super) async fn count_commits(&self, timeline: u32, from: u64, end: u64) -> Option<u64> {
        let mut command = self.host.installation().command("pg_waldump");
        command.arg("--path").arg(self.host.settings().data_dir.join("pg_wal"));
        // Read from the start of the segment, to recognize a heartbeat transaction that began before `from`.
        command.arg(format!("--start={}", Lsn(from - from % SEGMENT_BYTES)));
        command.args([format!("--end={}", Lsn(end)), format!("--timeline={timeline}")]);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.kill_on_drop(true).spawn().ok()?;
        let mut output = BufReader::new(child.stdout.take()?);
        let (mut counter, mut line) = (CommitCounter::default(), Vec::new());
        loop {
            line.clear();
            let mut limited = (&mut output).take(LINE_BYTES_MAX);
            if limited.read_until(b'\n', &mut line).await.ok()? == 0 {
                return child.wait().await.ok()?.success().then_some(counter.commits);
            }
            counter.read(&String::from_utf8_lossy(&line), from);
        }
    }

    /// Stops reporting diverged WAL once an operator has deleted its folder.
    pub(in crate::replication) async fn forget_deleted_wal(&self) {
        let Some(wal) = self.store.get().diverged.clone() else {
            return;
        };
        if std::fs::metadata(&wal.path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            let forgotten = self.store.update(move |saved| {
                saved.diverged.take_if(|kept| *kept == wal);
            });
            // After a failure, the next call tries again.
            let _ = forgotten.await;
        }
    }
}

/// Counts the commits in `pg_waldump`'s output, except those of heartbeats.
#[derive(Default)]
struct CommitCounter {
    commits: u64,
    /// The open transactions that have written a heartbeat message, which the agent emits to renew its lease.
    heartbeats: HashSet<u32>,
    /// The open transactions that have written any other record.
    writers: HashSet<u32>,
}

impl CommitCounter {
    fn read(&mut self, line: &str, from: u64) {
        let Some((manager, xid, lsn, description)) = parse(line) else {
            return;
        };
        match manager {
            "Transaction" if description.starts_with("COMMIT") => {
                let (has_beat, has_written) = (self.heartbeats.remove(&xid), self.writers.remove(&xid));
                self.commits += u64::from(lsn >= from && (has_written || !has_beat));
            }
            "LogicalMessage" if description.contains("prefix \"reeve\"") => {
                self.heartbeats.insert(xid);
            }
            _ => {
                self.writers.insert(xid);
            }
        }
    }
}

/// Parses a line of `pg_waldump`'s output, such as:
/// "rmgr: Heap len (rec/tot): 59/ 59, tx: 726, lsn: 0/0302CBA0, prev 0/0302CB78, desc: INSERT …"
fn parse(line: &str) -> Option<(&str, u32, u64, &str)> {
    let (head, description) = line.strip_prefix("rmgr: ")?.split_once(", desc: ")?;
    let field = |name: &str| Some(head.split_once(name)?.1.split(',').next()?.trim());
    let lsn = parse_lsn(field("lsn:")?)?;
    Some((head.split(' ').next()?, field("tx:")?.parse().ok()?, lsn, description))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_non_heartbeat_commits_after_the_fork_are_counted() {
        let beat = ("LogicalMessage", "MESSAGE transactional, prefix \"reeve\"; payload (0 bytes): ");
        let foreign = ("LogicalMessage", "MESSAGE transactional, prefix \"shop\"; payload (0 bytes): ");
        let insert = ("Heap", "INSERT off 1 flags 0x00, blkref #0: rel 1663/5/16392 blk 0");
        let commit = ("Transaction", "COMMIT 2024-06-11 09:00:00.124213 UTC");
        let abort = ("Transaction", "ABORT 2024-06-11 09:00:00.124213 UTC");
        for (before, after, expected) in [
            (vec![], vec![beat, commit], 0),
            (vec![beat], vec![commit], 0),
            (vec![insert, commit], vec![], 0),
            (vec![], vec![insert, abort], 0),
            (vec![], vec![commit], 1),
            (vec![], vec![foreign, commit], 1),
            (vec![insert], vec![beat, commit], 1),
        ] {
            let mut counter = CommitCounter::default();
            counter.read("the rest of a long line", 0);
            for (records, lsn) in [(&before, "0/0302CB40"), (&after, "1/00000028")] {
                for (manager, description) in records {
                    let line = format!(
                        "rmgr: {manager} len (rec/tot):     56/    56, tx:        725, lsn: {lsn}, prev 0/0302C418, desc: {description}\n"
                    );
                    counter.read(&line, 1 << 32);
                }
            }
            assert_eq!(counter.commits, expected, "{before:?} {after:?}");
        }
    }
}
