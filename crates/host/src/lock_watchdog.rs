//! Terminates tenant sessions that lock a system catalog.
//!
//! Some statements, such as `CREATE RULE … ON pg_authid`, lock their table before they check privileges. Such a
//! statement fails in the end, but can stall first. It may wait in the lock queue behind a reader of the table, or
//! keep the lock because its client does not read the error message. Meanwhile, every other session that needs the
//! table has to wait. Every login reads `pg_authid`, so any tenant can block all logins to the instance, including the
//! agent's.
//!
//! ```text
//! a process title shows a lock wait ─┬► a reserved session finds who holds catalog locks ────┬─► terminate
//!                                    └► no answer, and logins blocked ─► guess from titles ──┘
//! ```
//! The watchdog remembers the role and the command that locked a catalog. If that role runs that command again, the
//! watchdog terminates the session as soon as the command appears in the session's process title.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use reeve_database::{Error, Server};
use tokio::time::Instant;
use tracing::warn;

use crate::postmaster::Postmaster;
use crate::postmaster::process_title::ProcessTitle;
use crate::tasks::Tasks;

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The poll interval after an offender was seen. It is short, because the offender can reconnect at once.
const OFFENDER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The watchdog keeps one session open for the `LOCKERS` query, and runs the query at this interval even if no session
/// waits for a lock. That keeps the session's catalog cache filled, so the query still works when a tenant locks the
/// catalogs.
const QUERY_EVERY: Duration = Duration::from_secs(5);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const REMEMBERED_FOR: Duration = Duration::from_secs(30);

/// Lists the sessions that hold or await a catalog lock that blocks writers. The statements that a tenant is allowed
/// to run never take such a lock.
const LOCKERS: &str = "SELECT pid FROM pg_lock_status() WHERE locktype = 'relation' AND relation < 16384 \
    AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') AND pid IS NOT NULL";
/// Commands with which an operator may lock catalogs. While a superuser runs such a command, the watchdog does not
/// guess that a tenant holds the lock.
const OPERATOR_COMMANDS: [&str; 5] = ["LOCK TABLE", "VACUUM", "CLUSTER", "REINDEX", "idle in transaction"];
/// The same for a role that Reeve did not create. A title does not show whether such a role is a superuser, so the
/// commands that applications run too are left out.
const FOREIGN_OPERATOR_COMMANDS: [&str; 3] = ["VACUUM", "CLUSTER", "REINDEX"];

/// Process titles by pid.
type ProcessTitles = BTreeMap<i32, ProcessTitle>;

/// Each pair of role and command that PostgreSQL reported as locking a catalog, with the time it was last seen.
#[derive(Default)]
struct KnownLockers(BTreeMap<(String, String), Instant>);

impl KnownLockers {
    fn note(&mut self, title: &ProcessTitle) {
        // Skip common commands, which innocent clients with the same login run too.
        if title.is_in_a_statement() && !title.is_everyday() {
            self.0.insert((title.role.clone(), title.command.clone()), Instant::now());
        }
    }

    fn has(&self, title: &ProcessTitle) -> bool {
        self.0.contains_key(&(title.role.clone(), title.command.clone()))
    }
}

/// The watchdog of one instance.
pub struct LockWatchdog {
    postmaster: Arc<Postmaster>,
    server: Server,
    ended: AtomicU32,
}

impl LockWatchdog {
    pub(crate) fn new(postmaster: Arc<Postmaster>, server: Server) -> LockWatchdog {
        LockWatchdog { postmaster, server, ended: AtomicU32::new(0) }
    }

    /// Starts the watchdog's task, which runs until the watchdog is dropped.
    pub(crate) fn start(self: &Arc<Self>, tasks: &Tasks) {
        tasks.spawn("lock watchdog", watch(Arc::downgrade(self)));
    }

    /// How many sessions this agent process has terminated for locking a catalog.
    pub fn lockers_ended(&self) -> u32 {
        self.ended.load(Ordering::Relaxed)
    }

    /// The process titles of the postmaster's children. Empty while PostgreSQL is down.
    async fn titles(&self) -> ProcessTitles {
        let postmaster = self.postmaster.clone();
        let read = tokio::task::spawn_blocking(move || {
            let all = postmaster.children().unwrap_or_default().into_iter();
            all.filter_map(|pid| Some((pid, ProcessTitle::of(pid)?))).collect()
        });
        read.await.unwrap_or_default()
    }

    async fn query_lockers(&self) -> Result<Vec<i32>, Error> {
        let kept = self.server.reserved_session().lock().take();
        let mut session = match kept {
            Some(session) => session,
            None => self.server.control("postgres").await?,
        };
        let named = sqlx::query_scalar(LOCKERS).fetch_all(&mut session).await?;
        *self.server.reserved_session().lock() = Some(session);
        Ok(named)
    }

    /// Terminates sessions that lock a catalog. `before` holds the titles from the previous poll.
    async fn end_lockers(&self, before: &ProcessTitles, found: &mut KnownLockers) {
        let answer = tokio::time::timeout(QUERY_TIMEOUT, self.query_lockers()).await;
        let (lockers, is_guess) = match answer {
            Ok(Ok(named)) => (named, false),
            unanswered => {
                let is_full = matches!(unanswered, Ok(Err(error)) if error.is_full());
                (likeliest(before, &self.titles().await, is_full), true)
            }
        };
        for pid in lockers {
            let Some(title) = ProcessTitle::of(pid).filter(ProcessTitle::is_tenants) else {
                continue;
            };
            let ProcessTitle { role, command, .. } = &title;
            warn!(role, command, is_guess, "terminating a session that locks a system catalog");
            self.end_locker(pid);
            if !is_guess {
                found.note(&title);
            }
        }
    }

    fn end_locker(&self, pid: i32) {
        let ended = self.postmaster.terminate(pid).is_ok();
        self.ended.fetch_add(ended.into(), Ordering::Relaxed);
    }
}

async fn watch(watchdog: Weak<LockWatchdog>) {
    let (mut before, mut found) = (ProcessTitles::new(), KnownLockers::default());
    let (mut last_poll, mut last_query) = (Instant::now(), None::<Instant>);
    loop {
        found.0.retain(|_, last| last.elapsed() < REMEMBERED_FOR);
        tokio::time::sleep(if found.0.is_empty() { POLL_INTERVAL } else { OFFENDER_POLL_INTERVAL }).await;
        let Some(watchdog) = watchdog.upgrade() else {
            return;
        };
        let now = watchdog.titles().await;
        for (pid, title) in &now {
            if found.has(title) {
                watchdog.end_locker(*pid);
                found.note(title);
            }
        }
        if last_poll.elapsed() < POLL_INTERVAL {
            continue;
        }
        let is_due = watchdog.server.reserved_session().lock().is_none()
            || last_query.is_none_or(|at| at.elapsed() >= QUERY_EVERY);
        if !now.is_empty() && (is_due || now.values().any(|title| title.is_waiting)) {
            watchdog.end_lockers(&before, &mut found).await;
            last_query = Some(Instant::now());
        }
        (before, last_poll) = (now, Instant::now());
    }
}

/// Guesses which sessions to terminate when logins are blocked and PostgreSQL cannot report why.
///
/// Sessions are ranked first by whether they run an unusual command, and then by whether they wait for a lock. The
/// result holds the top-ranked sessions whose process title has not changed since the last poll. If logins are still
/// blocked after those sessions are terminated, a later poll picks the sessions of the next rank.
fn likeliest(before: &ProcessTitles, now: &ProcessTitles, is_full: bool) -> Vec<i32> {
    let is_by_hand = |title: &ProcessTitle| match title.is_superusers() {
        true => OPERATOR_COMMANDS.contains(&title.command.as_str()),
        false => !title.is_tenants() && FOREIGN_OPERATOR_COMMANDS.contains(&title.command.as_str()),
    };
    let is_login_blocked = |title: &ProcessTitle| {
        title.is_login_blocked() || is_full && title.is_logging_in() && title.is_waiting
    };
    if now.values().any(is_by_hand) || !now.values().any(is_login_blocked) {
        return Vec::new();
    }
    let suspects = || now.iter().filter(|(_, title)| title.is_tenants() && title.is_in_a_statement());
    let rank = |title: &ProcessTitle| (title.is_everyday(), !title.is_waiting);
    let first = suspects().map(|(_, title)| rank(title)).min();
    let those =
        suspects().filter(|(pid, title)| Some(rank(title)) == first && before.get(pid) == Some(title));
    those.map(|(pid, _)| *pid).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT_OUT: &str = "ctl_agent postgres [local] startup waiting";
    const NO_PIDS: [i32; 0] = [];

    fn tenants(command: &str) -> String {
        format!("t_0123456789ab_a t_0123456789ab 10.0.0.7(40112) {command}")
    }

    fn title(words: &str) -> ProcessTitle {
        ProcessTitle::parse(&format!("postgres: {words}\0\0 ")).unwrap()
    }

    /// Titles for pids numbered from 0.
    fn titles(all: &[String]) -> ProcessTitles {
        (0..).zip(all.iter().map(|words| title(words))).collect()
    }

    fn ended(all: &[String]) -> Vec<i32> {
        likeliest(&titles(all), &titles(all), false)
    }

    #[test]
    fn the_likeliest_locker_is_terminated_first_and_idle_sessions_are_spared() {
        let mut all = vec![KEPT_OUT.to_owned(), "monitoring postgres [local] CREATE RULE waiting".to_owned()];
        all.extend(["idle", "idle in transaction", "startup waiting"].map(tenants));
        assert_eq!(ended(&all), NO_PIDS);
        for command in ["SELECT", "UPDATE waiting", "CREATE INDEX", "CREATE RULE waiting"] {
            let before = titles(&all);
            all.push(tenants(command));
            assert_eq!(
                likeliest(&before, &titles(&all), false),
                NO_PIDS,
                "a session that is new since the last poll is spared"
            );
            assert_eq!(ended(&all), [all.len() as i32 - 1], "{command}");
        }
    }

    #[test]
    fn no_guess_is_made_if_logins_work_or_an_operator_may_hold_the_lock() {
        let suspect = tenants("CREATE RULE waiting");
        for ours in [
            vec!["ctl_agent postgres [local] authentication"],
            vec!["ctl_agent postgres [local] ALTER ROLE waiting"],
            vec!["ctl_agent t_0123456789ab [local] startup waiting"],
            vec![KEPT_OUT, "ctl_agent postgres [local] VACUUM waiting"],
            vec![KEPT_OUT, "ctl_agent postgres [local] idle in transaction"],
            vec![KEPT_OUT, "postgres old shop [local] VACUUM"],
        ] {
            let mut all: Vec<String> = ours.iter().map(|words| (*words).to_owned()).collect();
            all.push(suspect.clone());
            assert_eq!(ended(&all), NO_PIDS, "{ours:?}");
        }
    }

    #[test]
    fn a_login_waiting_at_startup_counts_as_blocked_only_on_a_full_server() {
        let connecting = |how| [tenants("CREATE RULE waiting"), tenants(how)];
        assert_eq!(ended(&connecting("authentication waiting")), [0]);
        let all = titles(&connecting("startup waiting"));
        assert_eq!(likeliest(&all, &all, true), [0]);
        assert_eq!(
            likeliest(&all, &all, false),
            NO_PIDS,
            "the login may only be waiting for its own database"
        );
    }

    #[test]
    fn a_known_locker_is_recognized_only_by_the_same_role_and_unusual_command() {
        let mut found = KnownLockers::default();
        for command in ["CREATE RULE waiting", "SELECT waiting", "idle"] {
            found.note(&title(&tenants(command)));
        }
        assert!(found.has(&title(&tenants("CREATE RULE"))));
        for other in [
            tenants("idle"),
            tenants("SELECT waiting"),
            tenants("CREATE RULE waiting").replacen("ab_a", "ac_a", 1),
        ] {
            assert!(!found.has(&title(&other)), "{other}");
        }
    }
}
