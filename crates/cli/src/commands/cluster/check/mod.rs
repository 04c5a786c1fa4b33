//! `reeve cluster check`: runs the cluster's health checks and suggests a fix for each problem.

pub(crate) mod alarms;
pub(crate) mod expiry;
mod groups;
mod key_provider;

use std::time::Duration;

use clap::Args;
use serde::Serialize;

use self::alarms::{Alarm, Level, alarms};
use super::node_status::ClusterView;
use crate::failure::{Exit, Failure};
use crate::output::checklist::{ChecklistItem, ticks, verdict};
use crate::output::{Page, Show};
use crate::session::Session;

/// Each check's description, and the kinds of alarm that are reported under that check.
const QUESTIONS: [(&str, &[&str]); 20] = [
    ("a node answers and accepts your identity", &[]),
    ("every node answers", &["unreachable", "silent", "nodes_unchecked"]),
    ("a quorum follows a leader", &["no_leader", "quorum_lost"]),
    ("the cluster can tolerate a node failure", &["quorum_at_edge"]),
    ("the number of voters is odd", &["even_voters"]),
    ("every node has caught up", &["lagging", "learner_behind", "joining"]),
    ("state is the same on all nodes", &["diverged", "differed"]),
    ("all nodes run one version", &["mixed_versions"]),
    ("no background loop has crashed", &["loop_failing"]),
    ("every disk has free space and is fast enough", &["disk_full", "disk_slow", "snapshot_owed"]),
    ("no node has found corrupt data on its disk", &["disk_damaged"]),
    ("log flushes take less than 10 ms (p99)", &["fsync_slow"]),
    ("every archive is complete", &["archive_hole"]),
    ("the audit log is intact", &["audit_broken"]),
    ("the audit log was verified recently", &["audit_unread"]),
    ("there is a recent backup", &["backup_overdue", "backup_failing", "backup_unknown", "no_backup"]),
    ("no certificate expires soon", &["certificate_ends"]),
    ("no node reports a failing key provider", &["key_provider_failing", "key_provider_unchecked"]),
    ("all clocks agree", &["clock_skew"]),
    (
        "every group has a primary, and a safe standby if it has standbys",
        &["no_primary", "no_safe_standby", "group_unchecked"],
    ),
];
/// How many times to poll the nodes while waiting for them to report the same revision. Their revisions rarely match
/// while the cluster is processing writes, so the wait needs a limit.
const POLLS_MAX: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Run the cluster's health checks, and suggest a fix for each problem
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve cluster check\n  reeve cluster check -o json || page-on-call")]
pub struct Check {}

#[derive(Debug, Serialize)]
pub struct CheckReport {
    pub passed: bool,
    pub checks: Vec<CheckResult>,
}

#[derive(Debug, Serialize)]
pub struct CheckResult {
    pub question: &'static str,
    /// `ok`, `note`, `warning` or `failure`
    pub result: &'static str,
    pub found: Vec<Alarm>,
}

impl CheckReport {
    pub fn of(picture: &ClusterView) -> CheckReport {
        let all = alarms(picture);
        let answer = |(question, kinds): (&'static str, &[&str])| {
            let found: Vec<Alarm> = all.iter().filter(|alarm| kinds.contains(&alarm.kind)).cloned().collect();
            let result = Level::result(found.iter().map(|alarm| alarm.level));
            CheckResult { question, result, found }
        };
        CheckReport {
            passed: all.iter().all(|alarm| alarm.level < Level::Failure),
            checks: QUESTIONS.map(answer).into(),
        }
    }
}

impl Show for CheckReport {
    fn page(&self) -> Page {
        let marks = self.checks.iter().map(|answer| ChecklistItem {
            result: answer.result,
            question: answer.question,
            seen: "",
            found: answer.found.iter().map(|alarm| (alarm.what.as_str(), alarm.fix.as_str())).collect(),
        });
        ticks(marks).and(verdict(self.checks.iter().map(|answer| answer.result)))
    }
}

pub async fn run(_: Check, session: &Session) -> Result<(), Failure> {
    let checked = CheckReport::of(&fetch_view(session).await?);
    session.print(&checked)?;
    match checked.passed {
        true => Ok(()),
        false => {
            let failure = Failure::new(Exit::Found, "the cluster is unhealthy", "");
            Err(failure.fix("apply the fix shown under each failed check"))
        }
    }
}

/// Fetches every node's status, at the same revision if possible.
pub async fn fetch_view(session: &Session) -> Result<ClusterView, Failure> {
    let mut picture = ClusterView::fetch_detailed(session).await?;
    for _ in 1..POLLS_MAX {
        if are_at_one(&picture) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        picture = ClusterView::fetch_detailed(session).await?;
    }
    picture.holders = expiry::holders(session).await?;
    picture.group_alarms = groups::alarms(session, picture.leader().is_some()).await?;
    picture.key_alarms = key_provider::alarms(session, picture.leader().is_some()).await?;
    Ok(picture)
}

/// Whether all nodes are at the same revision. Only then can their state hashes be compared.
fn are_at_one(picture: &ClusterView) -> bool {
    let responses = picture.answers.values().flatten();
    let mut revisions =
        responses.filter_map(|responses| responses.freshness.as_ref()).map(|freshness| freshness.revision);
    let first = revisions.next();
    revisions.all(|revision| Some(revision) == first)
}
