//! Detects a primary that "went back in time": it has lost WAL that it had already flushed, for example because its
//! machine was reverted to a snapshot.
//!
//! ```text
//! the primary's position ─► Mark ─► the primary is behind the mark ─► Finding ─► an operator's Choice ─► a new archive
//! ```
//! A mark is a WAL position that a group's primary has reported. The registry's leader keeps each group's newest mark
//! in memory, and commits a mark to State only every few minutes.
//!
//! While a primary runs, its agent compares the primary's position with the mark. The registry cannot do so, because
//! it would mistake a delayed report for a primary that went back in time. During an election, the registry compares
//! the positions itself.

mod command;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::command::{Requested, RevertedCommand};
use super::Group;
use super::replication::{Cause, Election, Lsn, Observation, Phase, Transition};
use crate::backup::wal_archive::{ArchiveRef, LaterArchive};
use crate::ids::{Epoch, Stamp};
use crate::machine::state::State;
use crate::values::Name;

/// If an election's candidate is behind the mark, the election waits this long for the former primary to report its
/// position.
const POSITION_WAIT_MS: u64 = 10_000;

/// A position up to which a server has flushed its WAL to disk. Even after a crash, the server's WAL reaches this
/// position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WalPosition {
    pub system_identifier: u64,
    pub timeline: u32,
    pub lsn: Lsn,
}

/// A position that a group's primary has reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mark {
    pub member: Name,
    /// The group's epoch at the time of the report.
    pub epoch: Epoch,
    pub position: WalPosition,
}

/// The proof that a primary went back in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    pub position: WalPosition,
    /// The higher position that the server had already reached.
    pub seen: WalPosition,
    pub source: Source,
    /// The server's WAL archives that are newer than the archive that it currently writes, oldest first. The agent
    /// finds them in the backup store. If the registry went back in time together with the server, the registry does
    /// not know these archives.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub later_archives: Vec<LaterArchive>,
}

/// The place that recorded the higher position, `Finding::seen`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    Registry,
    Archive,
}

/// An operator's choice of how to resume a server that went back in time. Applies only to a group without standbys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Choice {
    /// Restore the server to the end of this archive.
    Replay(ArchiveRef),
    /// Keep the server's data, and give up the later commits.
    FromHere,
}

/// The last time that an operator resumed a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Resumed {
    pub member: Name,
    /// The epoch that began when the group was resumed. The group's new WAL archive has this epoch.
    pub epoch: Epoch,
}

/// The data that `State` stores about one group's WAL position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    pub mark: Option<Mark>,
    /// Set while the group's primary is closed to clients because it went back in time.
    pub finding: Option<Finding>,
    /// Set while the primary's agent carries out an operator's choice.
    pub choice: Option<Choice>,
    pub resumed: Option<Resumed>,
}

/// A primary's report of its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub position: WalPosition,
    pub finding: Option<Finding>,
    /// The agent asks the registry to commit this position to State, because rows have changed since the agent's last
    /// such request.
    pub persist: bool,
}

/// What the registry's leader does with a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Review {
    /// The newest position that the server is known to have reached before this report.
    pub seen: Option<WalPosition>,
    /// The mark that the leader keeps in memory from now on.
    pub remembered: Option<Mark>,
    pub order: Option<RevertedCommand>,
}

impl WalPosition {
    /// Whether `other` is a later position of the same server.
    pub fn is_behind(&self, other: &WalPosition) -> bool {
        self.system_identifier == other.system_identifier && self < other
    }
}

impl Finding {
    /// Combines two findings about one server. The result has the later position, and the longer list of archives.
    #[must_use]
    pub fn merge(self, other: Finding) -> Finding {
        let (newest, older) = if self.seen < other.seen { (other, self) } else { (self, other) };
        match newest.later_archives.len() < older.later_archives.len() {
            true => Finding { later_archives: older.later_archives, ..newest },
            false => newest,
        }
    }
}

impl fmt::Display for WalPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on timeline {}", self.lsn, self.timeline)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = match self.source {
            Source::Registry => "the registry has seen",
            Source::Archive => "the WAL archive reaches",
        };
        write!(f, "its WAL ends at {}, but {source} {}", self.position, self.seen)
    }
}

impl State {
    /// Whether a group's primary is closed to clients because it went back in time.
    pub fn is_reverted(&self, group: &Name) -> bool {
        finding(self, group).is_some()
    }
}

fn finding<'a>(state: &'a State, group: &Name) -> Option<&'a Finding> {
    state.wal_positions.get(group)?.finding.as_ref()
}

/// The operator's choice, if the group's agent is still carrying it out.
pub fn choice<'a>(state: &'a State, group: &Name) -> Option<&'a Choice> {
    state.wal_positions.get(group)?.choice.as_ref()
}

/// The last time that an operator resumed the group.
pub fn resumed<'a>(state: &'a State, group: &Name) -> Option<&'a Resumed> {
    state.wal_positions.get(group)?.resumed.as_ref()
}

/// If the group's primary went back in time, describes the evidence and the next step.
pub fn explain(state: &State, group: &Group) -> Option<String> {
    let name = &group.name;
    let found = finding(state, name)?;
    let next = match choice(state, name) {
        Some(Choice::Replay(_)) => "Its agent is replaying the archive".to_owned(),
        Some(Choice::FromHere) => "Its agent is reopening the server without the later commits".to_owned(),
        None if needs_election(state, group) => format!(
            "{}. To give up the later commits, run `reeve group resume {name} --from-here`",
            ways_back_with_standbys(name)
        ),
        None => format!("Run `reeve group resume {name}` with --replay or --from-here"),
    };
    Some(format!("{found}. {next}"))
}

/// Like [`explain`], but short enough for an alert's detail.
pub(crate) fn explain_briefly(state: &State, group: &Group) -> Option<String> {
    let name = &group.name;
    let found = finding(state, name)?;
    match needs_election(state, group) {
        true => Some(format!("{found}. `reeve group get {name}` lists the ways to continue")),
        false => explain(state, group),
    }
}

/// Instructions for recovering the primary's lost commits in a group with standbys.
fn ways_back_with_standbys(name: &Name) -> String {
    format!(
        "If a standby is ahead, run `reeve group failover {name} --to STANDBY --accept-data-loss`. If no standby is \
         ahead, run `reeve group fence {name}` and then `reeve group recover {name} --to OTHER_GROUP`, which replays \
         the WAL archive"
    )
}

/// Whether the group needs an election before its primary can admit clients again.
fn needs_election(state: &State, group: &Group) -> bool {
    group.members.len() > 1 || !state.has_primary(&group.name)
}

/// Decides how to handle a report from the group's primary. `remembered` is the mark in the leader's memory.
pub fn review(state: &State, group: &Group, remembered: Option<Mark>, report: &Report) -> Review {
    let (name, position) = (group.name.clone(), report.position);
    let known = finding(state, &name);
    let marks = marks(state, group, remembered.as_ref());
    let all = marks.chain(known.map(|known| known.seen));
    let seen = all.filter(|seen| seen.system_identifier == position.system_identifier).max();
    if let Some(finding) = &report.finding {
        let order = RevertedCommand::Detected {
            group: name,
            member: group.primary.clone(),
            finding: finding.clone(),
        };
        return Review { seen, remembered, order: (known != Some(finding)).then_some(order) };
    }
    if seen.is_some_and(|seen| position.is_behind(&seen)) {
        return Review { seen, remembered, order: None };
    }
    // A group without tenants gets no mark, because a recovery may replace the group's server with a restored server.
    let has_tenants = state.databases_in(&name) > 0;
    let mark = has_tenants.then(|| Mark { member: group.primary.clone(), epoch: group.epoch, position });
    let stored = state.wal_positions.get(&name).and_then(|record| record.mark.as_ref());
    let is_due = stored != mark.as_ref() && (report.persist || !has_tenants);
    let order = match known {
        Some(_) => Some(RevertedCommand::End { group: name, mark: mark.clone() }),
        None => is_due.then(|| RevertedCommand::Mark { group: name, mark: mark.clone() }),
    };
    Review { seen, remembered: mark, order }
}

/// Whether this transition must wait, because it would promote a member that may have gone back in time.
///
/// A standby that is behind the mark has not necessarily gone back in time: it may never have received the latest WAL.
/// But if the former primary is behind the mark too, all members may have gone back in time. In that case, only a
/// forced failover can promote the standby.
pub fn blocks(
    state: &State,
    group: &Group,
    remembered: Option<&Mark>,
    reports: &Observation,
    transition: &Transition,
    now: Stamp,
) -> bool {
    let Transition::Promote { candidate, position: lsn, .. } = transition else {
        return false;
    };
    let election = unforced_election(state, group);
    if let Some(found) = finding(state, &group.name) {
        return *candidate == group.primary || (election.is_some() && *lsn < found.seen.lsn);
    }
    let is_starting = reports.reports.get(&group.primary).is_some_and(|report| report.position.is_none());
    is_starting
        && election.is_some_and(|election| now.millis_since(election.began) < POSITION_WAIT_MS)
        && marks(state, group, remembered).any(|seen| *lsn < seen.lsn)
}

/// Checks whether the former primary has lost WAL, and whether this transition would promote a member that lacks that
/// WAL. If so, returns the order to commit instead of the transition.
pub fn found_in_election(
    state: &State,
    group: &Group,
    remembered: Option<&Mark>,
    reports: &Observation,
    transition: &Transition,
) -> Option<RevertedCommand> {
    let Transition::Promote { candidate, position: lsn, .. } = transition else {
        return None;
    };
    // Skip the check after a restore of the registry. A failover after the registry's backup may have rewound the
    // former primary, and the restored registry would not know about that failover.
    if state.replication_of(group).is_restored() {
        return None;
    }
    let report = reports.reports.get(&group.primary);
    let own = match *candidate == group.primary {
        true => *lsn,
        false => unforced_election(state, group).and(report)?.position?.lsn,
    };
    let seen = marks(state, group, remembered).max().filter(|seen| own.max(*lsn) < seen.lsn)?;
    let timeline = report.map_or(seen.timeline, |report| report.timeline);
    let position = WalPosition { timeline, lsn: own, ..seen };
    let finding = Finding { position, seen, source: Source::Registry, later_archives: Vec::new() };
    Some(RevertedCommand::Detected { group: group.name.clone(), member: group.primary.clone(), finding })
}

/// The group's running election, unless an operator has accepted the loss of data for that election.
fn unforced_election<'a>(state: &'a State, group: &Group) -> Option<&'a Election> {
    match &state.replication.get(&group.name)?.phase {
        Phase::Electing(election) if election.cause != Cause::Forced => Some(election),
        _ => None,
    }
}

/// The positions that the group's primary must have reached. A mark no longer counts after a promotion, because a
/// failover may discard WAL. It also no longer counts after an operator has resumed the group.
fn marks<'a>(
    state: &'a State,
    group: &'a Group,
    remembered: Option<&'a Mark>,
) -> impl Iterator<Item = WalPosition> + 'a {
    let name = &group.name;
    let promoted = state.replication.get(name).and_then(|replication| replication.history.last());
    let promoted = promoted.map(|promotion| promotion.epoch);
    let since = promoted.max(resumed(state, name).map(|resumed| resumed.epoch));
    let has_tenants = state.databases_in(name) > 0;
    let stored = state.wal_positions.get(name).and_then(|record| record.mark.as_ref());
    let counts = move |mark: &&Mark| has_tenants && mark.member == group.primary && Some(mark.epoch) >= since;
    stored.into_iter().chain(remembered).filter(counts).map(|mark| mark.position)
}

/// Clears a group's finding and the operator's choice. Call this when the group has a new primary.
pub(crate) fn end(state: &mut State, group: &Name) {
    if let Some(record) = state.wal_positions.get_mut(group) {
        (record.finding, record.choice) = (None, None);
    }
}
