//! Keeps new databases out of groups that are short of disk space or connections.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Reports;
use super::disk::{Disk, Purpose};
use crate::group::Group;
use crate::ids::Stamp;
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The resource that a group is short of, and the affected member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Shortage {
    Disk(Name),
    Connections(Name),
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shortage::Disk(member) => write!(f, "is short of disk space on {member}"),
            Shortage::Connections(member) => write!(f, "is short of connections on {member}"),
        }
    }
}

/// The command that the leader proposes when a shortage begins, changes or ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub group: Name,
    pub shortage: Option<Shortage>,
}

pub(super) fn report(state: &mut State, report: Report) -> Result<Change, Refusal> {
    state.group(&report.group)?;
    if state.shortages.get(&report.group) == report.shortage.as_ref() {
        return Ok(Change::none());
    }
    let change = Change::of(AuditResource::Group(report.group.clone()));
    match report.shortage {
        Some(shortage) => state.shortages.insert(report.group, shortage),
        None => state.shortages.remove(&report.group),
    };
    Ok(change)
}

/// The commands that record new shortages in State, and clear those that have ended.
pub fn plan(state: &State, reports: &Reports, now: Stamp) -> Vec<Report> {
    let changed = state.groups.values().filter_map(|group| {
        let known = state.shortages.get(&group.name);
        let shortage = find(group, known, reports, now);
        let group = group.name.clone();
        (shortage.as_ref() != known).then_some(Report { group, shortage })
    });
    changed.collect()
}

/// Finds a group's shortage. If the affected member stops reporting, a known shortage is assumed to continue. But if
/// the member's agent does not support usage reports at all (after a downgrade, for example), the shortage ends.
fn find(group: &Group, known: Option<&Shortage>, reports: &Reports, now: Stamp) -> Option<Shortage> {
    for member in &group.members {
        let shortage = Shortage::Disk(member.name.clone());
        let was_short = known == Some(&shortage);
        let is_short = match reports.of(&member.name, now) {
            Some(report) => report.disks.iter().any(|disk| is_short(disk, was_short)),
            None => was_short && member.facts.steps.contains(super::CAPABILITY),
        };
        if is_short {
            return Some(shortage);
        }
    }
    let shortage = Shortage::Connections(group.primary.clone());
    let is_short = match reports.with_load(&group.primary, now) {
        Some(report) => report.is_short_of_connections(),
        None => known == Some(&shortage) && group.primary_member()?.facts.steps.contains(super::CAPABILITY),
    };
    is_short.then_some(shortage)
}

/// Whether a disk is short of space.
/// A shortage ends only when free space is 10% above the threshold, so that flapping does not fill the Raft log.
fn is_short(disk: &Disk, was_short: bool) -> bool {
    let margin = if was_short { disk.min_free_bytes / 10 } else { 0 };
    matches!(disk.purpose, Purpose::Data | Purpose::Wal)
        && disk.size_bytes > 0
        && disk.free_bytes < disk.min_free_bytes.saturating_add(margin)
}
