//! Decides from consecutive health checks whether the instance counts as up.
//!
//! ```text
//! answers ─► up      refuses or is absent ─► down at once      no answer ─► down after SILENT_MAX checks in a row
//! ```
//!
//! A server that is briefly busy or has no free connection does not count as down. Reporting it as down would page an
//! operator, and no new tenant would be placed on that server.

use reeve_database::Error;

/// The timeout of a health check, from connecting to the last row.
pub(crate) const CHECK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// After this many consecutive unanswered checks, PostgreSQL counts as down.
const SILENT_MAX: u32 = 3;

/// The result of one health check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CheckResult {
    Answered,
    /// PostgreSQL is not running, or reports that it is starting, stopping or recovering.
    #[default]
    Refused,
    /// PostgreSQL did not respond in time, or is overloaded.
    Silent,
}

impl CheckResult {
    /// Classifies a failed check.
    pub fn failed(error: &Error) -> CheckResult {
        // Class 53 means no free connection, memory or disk space. 57014 is a statement timeout.
        let is_busy = error.code().starts_with("53") || error.code() == "57014";
        match is_busy {
            true => CheckResult::Silent,
            false => CheckResult::Refused,
        }
    }
}

/// Tracks consecutive health checks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Liveness {
    is_up: bool,
    silent: u32,
}

impl Liveness {
    /// Records a check's result, and returns whether the instance counts as up.
    pub fn record(&mut self, result: CheckResult) -> bool {
        self.silent = match result {
            CheckResult::Silent => self.silent.saturating_add(1),
            CheckResult::Answered | CheckResult::Refused => 0,
        };
        self.is_up = match result {
            CheckResult::Answered => true,
            CheckResult::Refused => false,
            CheckResult::Silent => self.is_up && self.silent < SILENT_MAX,
        };
        self.is_up
    }
}

#[cfg(test)]
mod tests {
    use super::CheckResult::{Answered, Refused, Silent};
    use super::*;

    fn felt(results: &[CheckResult]) -> Vec<bool> {
        let mut pulse = Liveness::default();
        results.iter().map(|result| pulse.record(*result)).collect()
    }

    #[test]
    fn an_instance_is_down_after_three_timeouts_or_one_refusal() {
        assert_eq!(felt(&[Answered, Silent, Silent, Answered]), [true; 4]);
        assert_eq!(felt(&[Answered, Silent, Silent, Silent]), [true, true, true, false]);
        assert_eq!(felt(&[Answered, Refused, Answered]), [true, false, true]);
        // Each response resets the count, and a timeout never makes a down instance count as up.
        assert_eq!(felt(&[Answered, Silent, Silent, Answered, Silent, Silent]), [true; 6]);
        assert_eq!(felt(&[Silent, Silent]), [false, false]);
        assert_eq!(felt(&[Answered, Refused, Silent]), [true, false, false]);
    }

    #[test]
    fn a_busy_server_does_not_count_as_refusing() {
        let result = |code| CheckResult::failed(&Error::retry(code, "test error"));
        assert_eq!(result("53300"), Silent, "too many connections");
        assert_eq!(result("57014"), Silent, "the statement took too long");
        assert_eq!(result("57P03"), Refused, "starting or stopping");
        assert_eq!(result("CONNECTION"), Refused, "nothing is listening");
    }
}
