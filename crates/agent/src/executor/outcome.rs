//! Classifies the failure of an attempt, and builds the attempt's report.

use std::io;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::error::UNEXPECTED_RESULT;
use reeve_domain::machine::operation::Goal;
use reeve_host::outcome::Outcome;
use reeve_proto::v1::step_report::Outcome as WireOutcome;
use reeve_proto::v1::{StepOrder, StepReport};
use tracing::{info, warn};

use crate::steps::kind::StepKind;

/// The pause between retries while PostgreSQL is unavailable.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The pause between attempts on a full disk. It is long, because each attempt may use up the last free space.
const DISK_PAUSE: Duration = Duration::from_secs(10);

/// Why an attempt failed.
pub(super) struct StepFailure {
    outcome: WireOutcome,
    pub code: String,
    pub message: String,
}

impl StepFailure {
    pub(super) fn failed(code: &str, message: impl ToString) -> StepFailure {
        StepFailure { outcome: WireOutcome::Failed, code: code.to_owned(), message: message.to_string() }
    }

    pub(super) fn retry(code: &str, message: impl ToString) -> StepFailure {
        StepFailure { outcome: WireOutcome::Retry, code: code.to_owned(), message: message.to_string() }
    }

    pub(super) fn superseded() -> StepFailure {
        StepFailure::retry("OVERTAKEN", "a newer step of this operation has superseded this one")
    }

    /// How long to pause before the step is retried within the same attempt. A step is retried if PostgreSQL is
    /// starting, stopping, unreachable, or out of connections or disk space.
    ///
    /// Returns `None` if the error has another cause, or if a retry may do harm. The attempt then fails.
    pub(super) fn pause(&self, kind: StepKind) -> Option<Duration> {
        if self.outcome != WireOutcome::Retry {
            return None;
        }
        match self.code.as_str() {
            "CONNECTION" | "SCHEMA_FETCH" | "57P01" | "57P02" | "57P03" => Some(RETRY_PAUSE),
            code if code.starts_with("08") => Some(RETRY_PAUSE),
            // An object was dropped while a query read it.
            UNEXPECTED_RESULT => Some(RETRY_PAUSE),
            // Too many connections. A probe is not retried, because it uses the tenant's own login. The tenant's
            // services may use all of that login's connections indefinitely.
            "53300" if kind.goal() != Goal::Probe => Some(RETRY_PAUSE),
            // A full disk or an I/O error. A step that runs migration files is not retried, because those files may
            // be filling the disk.
            "53100" | "58030" if !kind.runs_files(false) => Some(DISK_PAUSE),
            _ => None,
        }
    }
}

impl From<Error> for StepFailure {
    fn from(error: Error) -> StepFailure {
        match error.is_permanent() {
            true => StepFailure::failed(error.code(), &error),
            false => StepFailure::retry(error.code(), &error),
        }
    }
}

pub(super) fn not_saved(what: &str, error: &io::Error) -> StepFailure {
    StepFailure::retry("AGENT_DISK", format!("{what} cannot be written to the agent's disk: {error}"))
}

/// Builds the failure report for an order with a step that this agent does not recognize.
pub(crate) fn rejected(order: &StepOrder, error: Error) -> StepReport {
    report(order, Err(error.into()))
}

pub(super) fn report(order: &StepOrder, result: Result<Outcome, StepFailure>) -> StepReport {
    let mut report = StepReport { key: order.key.clone(), epoch: order.epoch, ..Default::default() };
    let proof = match result {
        Ok(Outcome::Done(proof)) => {
            report.outcome = WireOutcome::Done as i32;
            proof
        }
        Ok(Outcome::AlreadyTrue(proof)) => {
            report.outcome = WireOutcome::AlreadyTrue as i32;
            proof
        }
        Err(failure) => {
            warn!(step = order.name, code = failure.code, error = failure.message, "step failed");
            report.outcome = failure.outcome as i32;
            report.code = failure.code;
            report.error = failure.message;
            return report;
        }
    };
    info!(step = order.name, "step completed");
    report.proof = proof.lines;
    report.result = proof.result;
    if let Some((version, checksum)) = proof.schema {
        report.schema_version = version;
        report.schema_checksum = checksum;
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_errors_are_retried_unless_a_retry_may_do_harm() {
        let pause = |code, step| StepFailure::retry(code, "no").pause(StepKind::parse(step).unwrap());
        for code in ["CONNECTION", "08006", "57P03", "53300"] {
            assert_eq!(pause(code, "migrate"), Some(RETRY_PAUSE), "{code}");
        }
        for code in ["53100", "58030"] {
            assert_eq!(pause(code, "create_database"), Some(DISK_PAUSE), "{code}");
            assert_eq!(pause(code, "migrate"), None, "{code}: the file may fill the disk");
        }
        assert_eq!(pause("53300", "probe"), None, "the login may stay at its connection limit");
        assert_eq!(pause("55P03", "create_roles"), None);
        assert_eq!(
            StepFailure::failed("CONNECTION", "no").pause(StepKind::parse("create_roles").unwrap()),
            None
        );
    }
}
