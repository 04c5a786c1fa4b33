//! Decides from consecutive health checks whether the instance counts as up.
//!
//! ```text
//! answers ─► up          refuses, is not there ─► down at once          silent ─► as before, SILENT_MAX times; then down
//! ```
//!
//! A server that is busy for a moment, or has no free seat, is not one that is down: nothing would be placed there, and
//! people would be called.

use crate::postgres::Error;

/// So many looks in a row that PostgreSQL left without an answer are an answer.
const SILENT_MAX: u32 = 3;

/// What one look came to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CheckResult {
    Answered,
    /// Nobody is there, or whoever is says that it starts, stops or recovers.
    #[default]
    Refused,
    /// Nothing in time, or too busy to say more than that.
    Silent,
}

impl CheckResult {
    /// What a look that went wrong says.
    pub(crate) fn failed(error: &Error) -> CheckResult {
        // No free seat, no memory, no disk; a statement that took too long.
        let is_busy = error.code().starts_with("53") || error.code() == "57014";
        match is_busy {
            true => CheckResult::Silent,
            false => CheckResult::Refused,
        }
    }
}

/// Looks in a row.
#[derive(Clone, Copy, Debug, Default)]
pub struct Liveness {
    is_up: bool,
    silent: u32,
}

impl Liveness {
    /// Takes in one more look, and says whether the instance counts as up.
    pub fn feel(&mut self, result: CheckResult) -> bool {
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
        results.iter().map(|result| pulse.feel(*result)).collect()
    }

    #[test]
    fn silence_is_borne_for_a_while_and_a_refusal_is_not() {
        assert_eq!(felt(&[Answered, Silent, Silent, Answered]), [true; 4]);
        assert_eq!(
            felt(&[Answered, Silent, Silent, Silent]),
            [true, true, true, false]
        );
        assert_eq!(felt(&[Answered, Refused, Answered]), [true, false, true]);
        // It begins anew with each answer, and who was never up is not so for being silent.
        assert_eq!(
            felt(&[Answered, Silent, Silent, Answered, Silent, Silent]),
            [true; 6]
        );
        assert_eq!(felt(&[Silent, Silent]), [false, false]);
        assert_eq!(felt(&[Answered, Refused, Silent]), [true, false, false]);
    }

    #[test]
    fn who_is_busy_is_not_gone() {
        let result = |code| CheckResult::failed(&Error::retry(code, "as a test has it"));
        assert_eq!(result("53300"), Silent, "too many connections");
        assert_eq!(result("57014"), Silent, "the statement took too long");
        assert_eq!(result("57P03"), Refused, "it starts or stops");
        assert_eq!(result("CONNECTION"), Refused, "nobody listens");
    }
}
