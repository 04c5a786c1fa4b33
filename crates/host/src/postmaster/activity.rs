//! Detects whether a start, a promotion or a shutdown is still making progress. The check reads `/proc`, because
//! PostgreSQL accepts no queries in those phases.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Postmaster;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The activity of an instance's processes since the agent began to wait.
pub(crate) struct Activity {
    /// The process states seen so far. Only a state that is not in this set counts as progress. A process that repeats
    /// a failed attempt returns to an earlier state, so it counts as idle.
    seen: BTreeSet<String>,
    advanced_at: Instant,
    checked_at: Instant,
}

impl Activity {
    pub(crate) fn begin() -> Activity {
        Activity { seen: BTreeSet::new(), advanced_at: Instant::now(), checked_at: Instant::now() }
    }

    /// The time since the instance last replayed, sent or archived WAL, or wrote checkpoint data. Cheap to poll.
    pub(crate) fn idle_for(&mut self, postmaster: &Postmaster) -> Duration {
        if self.checked_at.elapsed() >= CHECK_EVERY {
            self.checked_at = Instant::now();
            let processes = postmaster.children().unwrap_or_default();
            self.note(processes.into_iter().filter_map(state_of));
        }
        self.advanced_at.elapsed()
    }

    fn note(&mut self, states: impl Iterator<Item = String>) {
        let known = self.seen.len();
        self.seen.extend(states);
        if self.seen.len() > known {
            self.advanced_at = Instant::now();
        }
    }
}

impl Postmaster {
    /// Returns once the instance has made no progress for the duration `limit`.
    pub(crate) async fn wait_until_idle_for(&self, limit: Duration) {
        let mut activity = Activity::begin();
        while activity.idle_for(self) < limit {
            sleep(CHECK_EVERY).await;
        }
    }

    /// The processes that send WAL to standbys.
    pub(crate) fn wal_senders(&self) -> Vec<i32> {
        let is_sender = |pid: &i32| title_of(*pid).is_some_and(|title| title.starts_with("walsender"));
        let processes = self.children().unwrap_or_default();
        processes.into_iter().filter(is_sender).collect()
    }

    /// Whether any process serves a client other than a standby or a change stream. True if that cannot be checked.
    pub(crate) fn has_client_sessions(&self) -> bool {
        let Ok(processes) = self.children() else {
            return true;
        };
        processes.into_iter().filter_map(title_of).any(|title| is_client_session(&title))
    }
}

/// Whether the process serves no connection. A backend has no title until it has read its startup packet.
pub(super) fn is_background_process(pid: i32) -> bool {
    title_of(pid).is_some_and(|title| !title.starts_with("walsender ") && !is_client_session(&title))
}

/// A session's title has the client's address. Its first word proves nothing, because a role can be named `archiver`.
fn is_client_session(title: &str) -> bool {
    !title.starts_with("walsender ") && (title.contains('(') || title.contains("[local]"))
}

fn title_of(pid: i32) -> Option<String> {
    let title = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    Some(String::from_utf8_lossy(&title).strip_prefix("postgres: ")?.to_owned())
}

fn state_of(pid: i32) -> Option<String> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    state(title_of(pid)?, read)
}

/// A string that changes when the process makes progress. For most processes that is the title, which names a WAL
/// position. The checkpointer's title has no position, so its state is built from its counts of writes and flushes.
fn state(title: String, read: impl Fn(&str) -> String) -> Option<String> {
    let line = |text: &str, name: &str| Some(text.lines().find(|line| line.starts_with(name))?.to_owned());
    match title.split([' ', '\0']).next()? {
        "startup" | "walsender" | "archiver" => Some(title),
        "checkpointer" => {
            // Each flush causes a context switch, so a growing count of switches shows progress. But the count also
            // grows while the checkpointer merely polls a hung standby. So use the count only during a flush.
            let status = read("status");
            let is_flushing = ["State:\tD", "State:\tt"].iter().any(|state| status.contains(state));
            let waits = line(&status, "voluntary_ctxt_switches").filter(|_| is_flushing);
            Some(line(&read("io"), "wchar")? + &waits.unwrap_or_default())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_work_on_wal_or_a_checkpoint_is_progress() {
        let mut activity = Activity::begin();
        let long_ago = activity.advanced_at;
        for (title, written, is_progress) in [
            ("startup recovering 01", 0, true),
            ("startup waiting for 02", 0, true),
            ("startup recovering 01", 5, false),
            ("walsender ctl_replicator 10.0.0.2(4) streaming 0/30", 0, true),
            ("walsender ctl_replicator 10.0.0.2(4) streaming 0/30", 0, false),
            ("checkpointer \0\0", 8_192, true),
            ("checkpointer \0\0", 8_192, false),
            ("checkpointer \0\0", 16_384, true),
            ("logger ", 99, false),
            ("t_0123456789ab_a t_0123456789ab 10.0.0.7(40112) startup", 0, false),
        ] {
            std::thread::sleep(Duration::from_millis(1));
            activity.advanced_at = long_ago;
            let io = |_: &str| format!("rchar: 1\nwchar: {written}\n");
            activity.note(state(title.to_owned(), io).into_iter());
            assert_eq!(activity.advanced_at > long_ago, is_progress, "{title}");
        }
    }

    #[test]
    fn a_client_session_is_recognized_by_its_address() {
        for (title, expected) in [
            ("t_0123456789ab_a t_0123456789ab 10.0.0.7(40112) COMMIT", true),
            ("archiver shop 10.0.0.7(40112) idle", true),
            ("ctl_agent postgres [local] CHECKPOINT", true),
            ("walsender ctl_replicator 10.0.0.2(4) streaming 0/30", false),
            ("archiver last was 000000010000000000000003", false),
            ("checkpointer performing shutdown checkpoint", false),
            ("io worker 0", false),
        ] {
            assert_eq!(is_client_session(title), expected, "{title}");
        }
    }

    #[test]
    fn a_checkpointer_makes_progress_when_it_flushes_but_not_when_it_polls() {
        let state = |state: char, waits: u32| {
            let files = |_: &str| format!("wchar: 1\nState:\t{state}\nvoluntary_ctxt_switches:\t{waits}\n");
            super::state("checkpointer ".to_owned(), files)
        };
        assert_ne!(state('D', 7), state('D', 8));
        assert_eq!(state('S', 7), state('S', 8));
    }
}
