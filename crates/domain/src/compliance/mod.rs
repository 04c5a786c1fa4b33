//! The compliance report, which gives an auditor evidence about the fleet and about each tenant.
//!
//! A check passes only if there is evidence. If the evidence is missing or old, the check's outcome is "not checked".
//!
//! This module reads the data of all other modules, and no other module depends on it.

pub mod data_access;
mod fleet;
mod locations;
mod tenant;

pub use fleet::fleet;
pub use locations::Location;
pub use tenant::{Observed, TenantReport, tenant};

use crate::backup::DAY_MS;
use crate::ids::Stamp;

/// The maximum age of a key, a password or the last restore drill, unless a schedule sets a lower limit.
const AGE_MAX_MS: u64 = 366 * DAY_MS;

/// One line of a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub name: &'static str,
    pub outcome: Outcome,
    pub evidence: String,
}

/// The result of a check, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Passed,
    NotChecked,
    Failed,
}

/// One piece of evidence for a check, with its outcome.
type Observation = (Outcome, String);

impl Check {
    /// Builds a check from observations. The worst observation decides the outcome, and comes first in the evidence.
    /// If there are no observations, the outcome is "not checked".
    fn of(name: &'static str, observations: impl IntoIterator<Item = Observation>) -> Check {
        let mut observations: Vec<_> = observations.into_iter().collect();
        observations.sort_by_key(|(outcome, _)| std::cmp::Reverse(*outcome));
        let outcome = observations.first().map_or(Outcome::NotChecked, |first| first.0);
        let texts: Vec<_> = observations.into_iter().map(|(_, text)| text).collect();
        Check { name, outcome, evidence: texts.join("; ") }
    }
}

fn passed_if(holds: bool, evidence: String) -> Observation {
    (if holds { Outcome::Passed } else { Outcome::Failed }, evidence)
}

/// Checks that the time since `since` is within the limit.
fn age(what: &str, since: Stamp, limit_ms: u64, now: Stamp) -> Observation {
    let age_ms = now.millis_since(since);
    let evidence = format!("{what} is {} old, and the limit is {}", span(age_ms), span(limit_ms));
    passed_if(age_ms <= limit_ms, evidence)
}

/// The maximum age of a key or password that is rotated every `every_ms`. The rotation may be up to a day late.
fn limit_of(every_ms: u64) -> u64 {
    match every_ms {
        0 => AGE_MAX_MS,
        every_ms => AGE_MAX_MS.min(every_ms + every_ms.min(DAY_MS)),
    }
}

fn span(millis: u64) -> String {
    match millis / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
