//! An archive's base backups: which exist, which are damaged, and the operators' requests to take or verify them.
//!
//! A base backup is named by pgBackRest's label. Labels sort by time. A differential backup's label is the label of its
//! full backup, an underscore and a suffix.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ArchiveRef;
use crate::backup::DAY_MS;
use crate::group::external::features::{self, Feature};
use crate::ids::Stamp;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The maximum number of base backups that are recorded for one archive. The longest retention keeps about 375.
pub const BASES_MAX: usize = 512;
/// The capability that an agent reports if it can handle a [`Request`].
pub const CAPABILITY: &str = "base_backup_requests";

/// What the registry knows about one archive's base backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bases {
    /// Oldest first. Empty until the primary's agent has reported them.
    pub list: Vec<Base>,
    /// The labels of the base backups that a restore or a verification could not read.
    pub damaged: BTreeSet<String>,
    /// The newest label that was known when damage was last found. Only a full backup with a later label counts as a
    /// replacement for the damaged backups.
    pub newest_at_damage: String,
    /// The WAL segments that the last complete verification found damaged. The primary reports each one as a gap.
    pub damaged_segments: BTreeSet<String>,
    pub create: Requests,
    pub verify: Requests,
}

/// One base backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Base {
    pub label: String,
    /// The earliest time that the backup can be restored to.
    pub finished: Stamp,
    /// The size of the backup's own files in the store.
    pub size_bytes: u64,
    /// When a verification last read all of the backup's files.
    pub verified: Option<Stamp>,
}

/// The requests for one kind of job. Requests are numbered from 1. A job that answers one request also answers all
/// earlier requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Requests {
    pub requested: u64,
    pub answered: u64,
    /// When the last run ended.
    pub ended: Option<Stamp>,
    /// Why the last run failed.
    pub error: Option<String>,
}

/// What an operator can ask a primary to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Job {
    /// Take a full base backup.
    Create,
    /// Read every base backup and WAL segment.
    Verify,
}

/// Asks a group's primary to run a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    pub group: Name,
    pub job: Job,
}

/// An agent's report about one archive's base backups. Applying a report a second time changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    /// The archive's base backups. `None` leaves the registry's list unchanged.
    pub listed: Option<Vec<Base>>,
    /// The base backups that a restore could not read.
    pub damaged: Vec<String>,
    pub created: Option<Outcome>,
    pub verified: Option<Outcome>,
}

/// How a job ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Outcome {
    /// The number of the request that the job answers.
    pub request: u64,
    pub error: Option<String>,
    /// The base backups that a verification found intact.
    pub intact: Vec<String>,
    /// The base backups that a verification found damaged.
    pub damaged: Vec<String>,
    /// The WAL segments that a verification found damaged.
    pub damaged_segments: Vec<String>,
}

/// The label of the full backup that a base backup depends on. A full backup depends on itself.
pub fn full_of(label: &str) -> &str {
    label.split_once('_').map_or(label, |(full, _)| full)
}

/// Whether a base backup, or the full backup that it depends on, is among the `damaged` labels.
pub fn is_among<'a>(damaged: impl IntoIterator<Item = &'a String>, label: &str) -> bool {
    damaged.into_iter().any(|one| one == label || one == full_of(label))
}

impl Base {
    pub fn is_full(&self) -> bool {
        full_of(&self.label) == self.label
    }
}

impl Requests {
    /// The number of the newest request, or `None` if that request has been answered.
    pub fn pending(&self) -> Option<u64> {
        (self.requested > self.answered).then_some(self.requested)
    }

    /// Records an outcome, and returns whether the outcome is new.
    fn answer(&mut self, outcome: &Outcome, at: Stamp) -> bool {
        let is_new = self.answered < outcome.request && outcome.request <= self.requested;
        if is_new {
            (self.answered, self.ended, self.error) = (outcome.request, Some(at), outcome.error.clone());
        }
        is_new
    }
}

impl Report {
    /// Whether the report could come from a restore: it has no list of base backups and no job outcomes.
    pub(super) fn is_from_restore(&self) -> bool {
        self.listed.is_none() && self.created.is_none() && self.verified.is_none()
    }
}

impl Bases {
    pub(super) fn is_empty(&self) -> bool {
        *self == Bases::default()
    }

    pub fn is_damaged(&self, base: &Base) -> bool {
        is_among(&self.damaged, &base.label)
    }

    /// Whether damage was found, and no intact full backup has been taken since.
    pub fn needs_replacement(&self) -> bool {
        !self.damaged.is_empty() && !self.intact_fulls().any(|base| base.label > self.newest_at_damage)
    }

    /// Whether the deletion of expired base backups must wait.
    ///
    /// Of the full backups that are older than `keep_days`, pgBackRest keeps only the newest, even if it is damaged.
    /// The deletion therefore waits while pgBackRest might keep a damaged backup and delete an older, intact one.
    pub fn holds_expiry(&self, keep_days: u32, now: Stamp) -> bool {
        let is_before_window = |base: &&Base| now.millis_since(base.finished) > u64::from(keep_days) * DAY_MS;
        let needed = self.intact_fulls().filter(is_before_window).last().or(self.intact_fulls().next());
        needed.is_some_and(|needed| {
            let mut later = self.list.iter().filter(|base| base.label > needed.label);
            later.any(|base| base.is_full() && self.is_damaged(base))
        })
    }

    /// The earliest time in a range of unbroken WAL that can be restored from an intact base backup. `None` if all of
    /// the range's base backups are damaged.
    pub(crate) fn intact_from(&self, from: Stamp, until: Stamp) -> Option<Stamp> {
        let mut inside = self.list.iter().filter(|base| (from..=until).contains(&base.finished));
        match inside.next() {
            Some(first) if self.is_damaged(first) => {
                inside.find(|base| !self.is_damaged(base)).map(|base| base.finished)
            }
            _ => Some(from),
        }
    }

    /// When the newest intact base backup finished.
    pub(super) fn newest_intact(&self) -> Option<Stamp> {
        self.list.iter().rfind(|base| !self.is_damaged(base)).map(|base| base.finished)
    }

    /// Returns a copy of `self` with the report applied.
    pub(super) fn after(&self, report: &Report, at: Stamp) -> Bases {
        let mut next = self.clone();
        if let Some(listed) = &report.listed {
            let verified = |label: &str| self.list.iter().find(|known| known.label == label)?.verified;
            next.list =
                listed.iter().map(|base| Base { verified: verified(&base.label), ..base.clone() }).collect();
            // Remove expired backups from the damaged set. Keep labels that are newer than every listed label,
            // because those backups finished after the list was made.
            next.damaged.retain(|label| {
                listed.last().is_none_or(|newest| *label > newest.label)
                    || listed
                        .iter()
                        .any(|base| base.label == *label || full_of(&base.label) == label.as_str())
            });
        }
        if let Some(outcome) = &report.created {
            next.create.answer(outcome, at);
        }
        if let Some(outcome) = &report.verified
            && next.verify.answer(outcome, at)
        {
            next.damaged.retain(|label| !outcome.intact.contains(label));
            for base in next.list.iter_mut().filter(|base| outcome.intact.contains(&base.label)) {
                base.verified = Some(at);
            }
            next.note_damage(&outcome.damaged);
            // If the outcome lists no base backups, the verification could not read the store and did not check the
            // WAL either.
            if !(outcome.intact.is_empty() && outcome.damaged.is_empty()) {
                next.damaged_segments = outcome.damaged_segments.iter().cloned().collect();
            }
        }
        next.note_damage(&report.damaged);
        next
    }

    fn note_damage(&mut self, labels: &[String]) {
        for label in labels {
            if !is_among(&self.damaged, label) && self.damaged.len() < BASES_MAX {
                self.damaged.insert(label.clone());
                let known = self.list.iter().map(|base| &base.label).chain(&self.damaged);
                self.newest_at_damage = known.max().cloned().unwrap_or_default();
            }
        }
    }

    fn intact_fulls(&self) -> impl Iterator<Item = &Base> {
        self.list.iter().filter(|base| base.is_full() && !self.is_damaged(base))
    }
}

pub(crate) fn request(state: &mut State, order: &Request) -> Result<Change, Refusal> {
    let at = archive_for(state, order)?;
    Ok(super::edit(state, &at, |archive| match order.job {
        Job::Create => archive.bases.create.requested += 1,
        Job::Verify => archive.bases.verify.requested += 1,
    }))
}

/// Returns the group's current archive. Refuses if the group's primary cannot run the requested job.
fn archive_for(state: &State, order: &Request) -> Result<ArchiveRef, Refusal> {
    let (name, group) = (&order.group, state.group(&order.group)?);
    features::require(state, name, Feature::PointInTimeRestore, "group")?;
    let is_supported = group.primary_member().is_some_and(|primary| primary.facts.steps.contains(CAPABILITY));
    let why = match super::written(state, group) {
        _ if group.fenced => format!("group {name} is fenced, so it cannot take or verify a base backup"),
        _ if super::archiving_store(state, group).is_none() => format!(
            "region {} has no backup store with --pitr-days above 0; add one with `reeve backup store add`",
            group.region
        ),
        _ if !is_supported => {
            if let Some(why) = group.primary_member().and_then(|primary| primary.never_reported(state)) {
                return Err(Refusal::field("group", why));
            }
            return Err(Refusal::AgentTooOld { agent: group.primary.clone(), step: CAPABILITY.to_owned() });
        }
        Some(archive) if order.job == Job::Create || !archive.bases.list.is_empty() => {
            return Ok(archive.at.clone());
        }
        None if order.job == Job::Create => return Err(Refusal::ArchiveNotReported(name.clone())),
        _ => format!(
            "group {name} has no base backup to verify yet; take one with `reeve backup base create {name}`"
        ),
    };
    Err(Refusal::field("group", why))
}
