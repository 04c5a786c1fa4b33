//! Checks a member's PostgreSQL continuously, and reports a fault that lasts.
//!
//! The registry decides whether to replace an unhealthy primary, because the agent does not know whether a standby can
//! take over.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::member::Member;
use crate::postmaster::health::Fault;

const PERIOD: Duration = Duration::from_secs(1);
/// How often a check includes a login. Logins are kept rare, because PostgreSQL logs them. After a failure, every
/// check includes a login.
const LOGIN_PERIOD: Duration = Duration::from_secs(5);
/// How long PostgreSQL may be unresponsive before a fault is reported. This allows for two login attempts. A server
/// that is merely slow should answer at least one attempt.
const SILENT_MAX: Duration = Duration::from_secs(20);
const PRIMARY_FAULT_MAX: Duration = Duration::from_secs(5);
/// How long a standby's fault must last before it is reported. This is shorter than `PRIMARY_FAULT_MAX`. So if all
/// members have the same fault, the standbys report it first, and the registry knows not to fail over to them.
const STANDBY_FAULT_MAX: Duration = Duration::from_secs(2);

const CHECK: &str = "health";

/// Consecutive failed checks.
#[derive(Default)]
struct Failures {
    since: Option<Instant>,
}

impl Failures {
    /// Records a failed check that ran from `began` to `now`, and returns whether the fault has lasted long enough to
    /// report. One failure is never enough: the check may have taken long only because the agent was suspended.
    fn is_lasting(&mut self, limit: Duration, began: Instant, now: Instant) -> bool {
        let since = *self.since.get_or_insert(began);
        since < began && now - since >= limit
    }
}

/// How long a fault must last before it is reported. A primary with a long lease may stall for `extra` longer.
fn limit_for(fault: &Fault, is_primary: bool, extra: Duration) -> Duration {
    match (fault, is_primary) {
        (Fault::Silent, true) => SILENT_MAX + extra,
        (Fault::Silent, false) => SILENT_MAX,
        (Fault::Suspended, true) => PRIMARY_FAULT_MAX + extra,
        (Fault::Broken(_), true) => PRIMARY_FAULT_MAX,
        (Fault::Suspended | Fault::Broken(_), false) => STANDBY_FAULT_MAX,
    }
}

impl Member {
    pub(super) async fn check_health(self: Arc<Member>) {
        let host = &self.host;
        let (mut failures, mut logged_in) = (Failures::default(), Instant::now());
        let (mut starts, mut outlasts_restart) = (host.postmaster().starts(), false);
        loop {
            sleep(PERIOD).await;
            self.forget_deleted_wal().await;
            let has_restarted = std::mem::replace(&mut starts, host.postmaster().starts()) != starts;
            let is_started = host.postmaster().is_started();
            if !host.members().has_standbys() || ((has_restarted || !is_started) && !outlasts_restart) {
                failures = Failures::default();
                self.set_fault(CHECK, None);
            }
            if !host.members().has_standbys() || !is_started {
                continue;
            }
            let began = Instant::now();
            let mut checked = host.postmaster().check_process_and_space();
            if checked.is_ok() && (failures.since.is_some() || logged_in.elapsed() >= LOGIN_PERIOD) {
                checked = host.postmaster().check_disk_and_login(host.server()).await;
                logged_in = began;
            }
            outlasts_restart = matches!(checked, Err(Fault::Broken(_)));
            let Err(fault) = checked else {
                failures = Failures::default();
                self.set_fault(CHECK, None);
                continue;
            };
            let is_same_server = host.postmaster().is_started() && host.postmaster().starts() == starts;
            let limit = limit_for(&fault, self.may_be_primary(), self.lease.extra());
            if is_same_server && failures.is_lasting(limit, began, Instant::now()) {
                self.set_fault(CHECK, Some(fault.to_string()));
                if !outlasts_restart && !self.may_be_primary() {
                    warn!("killing the standby's PostgreSQL, so that it starts again");
                    self.note("restart", host.postmaster().kill().await);
                }
            }
        }
    }

    /// Sets or clears the fault that `check` has found. A standby with a fault serves no reads.
    pub(super) fn set_fault(&self, check: &'static str, fault: Option<String>) {
        let before = match fault.clone() {
            Some(fault) => self.memory.lock().faults.insert(check, fault),
            None => self.memory.lock().faults.remove(check),
        };
        if before == fault {
            return;
        }
        match fault {
            Some(fault) => warn!(check, fault, "this member is unhealthy"),
            None => info!(check, "the health check passes again"),
        }
        self.report_changed.notify_one();
    }

    pub(super) fn is_unhealthy(&self) -> bool {
        self.left_history_at().is_some() || !self.memory.lock().faults.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_reported_after_two_checks_and_its_time_limit() {
        let (start, full) = (Instant::now(), Fault::Broken("full".to_owned()));
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        for (fault, is_primary, checks, expected) in [
            (&Fault::Silent, true, &[(0, 600)][..], false),
            (&Fault::Silent, true, &[(0, 10), (11, 12)][..], false),
            (&Fault::Silent, false, &[(0, 10), (11, 21)][..], true),
            (&Fault::Suspended, true, &[(0, 0), (5, 5)][..], true),
            (&full, true, &[(0, 0), (3, 3)][..], false),
            (&full, false, &[(0, 0), (3, 3)][..], true),
        ] {
            let (mut failures, mut is_lasting) = (Failures::default(), false);
            for (began, ended) in checks {
                is_lasting =
                    failures.is_lasting(limit_for(fault, is_primary, Duration::ZERO), at(*began), at(*ended));
            }
            assert_eq!(is_lasting, expected, "{fault:?} {checks:?}");
        }
    }

    #[test]
    fn a_long_lease_delays_only_the_report_of_a_stalled_primary() {
        let faults = [Fault::Silent, Fault::Suspended, Fault::Broken("full".to_owned())];
        for (is_primary, expected) in [(true, [32, 17, 5]), (false, [20, 2, 2])] {
            let seconds = |fault: &Fault| limit_for(fault, is_primary, Duration::from_secs(12)).as_secs();
            assert_eq!(faults.each_ref().map(seconds), expected);
        }
    }
}
