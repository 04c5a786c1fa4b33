//! `reeve group slow-statements`: turns a group's log of slow statements on or off.

use std::time::Duration;

use clap::Args;
use reeve_client::v1::manage_replication_request::Action;
use reeve_convert::time;
use reeve_domain::group::policy::SLOW_STATEMENT_MS;

use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::{self, Session};

const HELP: &str = "Examples:
  reeve group slow-statements vn-1 500ms
  reeve group slow-statements vn-1 off

The group's agents write each slow statement to their own log, without its values.
`reeve tenant activity TENANT` shows a tenant's latest slow statements. The agents sample the running
statements, so they may miss a statement that is only a little slower than the threshold.";

/// Log the statements that take longer than a threshold, without their values
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct SlowStatements {
    /// The group's name
    group: String,
    /// From 100ms to 1h, or `off`
    #[arg(value_parser = threshold)]
    threshold: Duration,
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub(super) async fn run(args: SlowStatements, session: &Session) -> Result<(), Failure> {
    let action = Action::SetSlowStatementThreshold(time::duration(args.threshold));
    let what = format!("the threshold for slow statements of {}", args.group);
    super::policy::send(&args.group, action, &args.reason, args.trial, what, session).await
}

/// Parses a threshold. `off` returns zero, and a bare number is in milliseconds, as in PostgreSQL's settings.
fn threshold(text: &str) -> Result<Duration, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(Duration::ZERO);
    }
    let length = match text.trim().parse() {
        Ok(ms) => Duration::from_millis(ms),
        Err(_) => session::duration(text)?,
    };
    match u32::try_from(length.as_millis()) {
        Ok(ms) if SLOW_STATEMENT_MS.contains(&ms) => Ok(length),
        _ => Err("must be between 100ms and 1h, or `off`".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_threshold_is_a_duration_a_number_of_milliseconds_or_off() {
        for (text, ms) in [("500ms", 500), ("250", 250), ("1.5s", 1_500), ("1h", 3_600_000), ("OFF", 0)] {
            assert_eq!(threshold(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        // 0 is refused instead of being treated as `off`, because in PostgreSQL 0 means "log every statement".
        for text in ["0", "0s", "99ms", "2h", "slow", ""] {
            assert!(threshold(text).is_err(), "{text}");
        }
    }
}
