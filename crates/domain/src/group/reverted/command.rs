//! The commands about a primary's WAL position. They record the position, block clients if the primary went back in
//! time (lost WAL that it had already flushed), and resume such a primary.

use serde::{Deserialize, Serialize};

use super::{Choice, Finding, Mark, Record, Resumed, needs_election, ways_back_with_standbys};
use crate::backup::wal_archive::{self, ArchiveRef};
use crate::cluster::version::RELEASE_0_4;
use crate::group::replication::{Cause, Election, Transition};
use crate::group::{Group, primary_opening};
use crate::ids::Stamp;
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Description, Effect, Requirement, on_fleet};
use crate::machine::operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// A command about a group's WAL position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RevertedCommand {
    /// Replaces the group's mark, which is the WAL position that its primary is known to have reached.
    Mark { group: Name, mark: Option<Mark> },
    /// The group's primary went back in time.
    #[serde(rename = "Found")]
    Detected { group: Name, member: Name, finding: Finding },
    /// Clears the finding, because the primary is no longer behind its recorded position. Also replaces the group's
    /// mark.
    End { group: Name, mark: Option<Mark> },
    /// An operator has chosen how the group continues.
    Resume { group: Name, requested: Requested, reason: String },
}

/// The two ways to resume a primary that went back in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Requested {
    Replay,
    FromHere,
}

impl RevertedCommand {
    pub(crate) fn apply(self, state: &mut State, at: Stamp) -> Result<Change, Refusal> {
        match self {
            RevertedCommand::Mark { group, mark } => {
                state.group(&group)?;
                if record(state, &group).mark == mark {
                    return Ok(Change::none());
                }
                edit(state, &group, |record| record.mark = mark);
                Ok(Change::of(AuditResource::WalPosition(group)))
            }
            RevertedCommand::Detected { group, member, finding } => {
                if state.group(&group)?.primary != member || super::finding(state, &group) == Some(&finding) {
                    return Ok(Change::none());
                }
                edit(state, &group, |record| (record.finding, record.choice) = (Some(finding), None));
                // Keep clients away until the agent confirms that the server admits them again.
                primary_opening::await_group(state, &group);
                Ok(touch(state, &group))
            }
            RevertedCommand::End { group, mark } => {
                if !state.is_reverted(&group) || !state.has_primary(&group) {
                    return Ok(Change::none());
                }
                edit(state, &group, |record| {
                    (record.mark, record.finding, record.choice) = (mark, None, None)
                });
                operation::follow_primary(state, at, &group);
                Ok(touch(state, &group))
            }
            RevertedCommand::Resume { group, requested, .. } => resume(state, at, &group, requested),
        }
    }

    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::ChangeGroup;
        let position = |mark: &Option<Mark>| mark.as_ref().map(|mark| mark.position.to_string()).unwrap_or_default();
        match self {
            RevertedCommand::Mark { mark, .. } =>
                Description::new(RELEASE_0_4, "group.wal_position", Requirement::Controller, Effect::Plain)
                    .detail(move || position(mark)),
            RevertedCommand::Detected { member, finding, .. } =>
                Description::new(RELEASE_0_4, "group.reverted", Requirement::Controller, Effect::Plain)
                    .detail(move || format!("{member}: {finding}")),
            RevertedCommand::End { mark, .. } =>
                Description::new(RELEASE_0_4, "group.reopen", Requirement::Controller, Effect::Plain)
                    .detail(move || position(mark)),
            RevertedCommand::Resume { group, requested, reason } =>
                Description::new(RELEASE_0_4, "group.resume_reverted", on_fleet(ChangeGroup), Effect::Group(group))
                    .implies(&["group.accept_data_loss"])
                    .detail(move || {
                        let how = match requested {
                            Requested::Replay => "by replaying the archive",
                            Requested::FromHere => "from here",
                        };
                        if reason.is_empty() { how.to_owned() } else { format!("{how}; {reason}") }
                    }),
        }
    }
}

/// Records an operator's choice. The group begins a new epoch, and with it a new WAL archive. The former archives keep
/// the history that the server has lost.
fn resume(state: &mut State, at: Stamp, name: &Name, requested: Requested) -> Result<Change, Refusal> {
    let mut group = state.group(name)?.clone();
    let known = record(state, name);
    let Some(finding) = known.finding else {
        let why = format!("the primary of group {name} has not gone back in time");
        return Err(Refusal::field("resume_reverted", why));
    };
    let (archives, is_election) = (wal_archive::of(state, name), needs_election(state, &group));
    let choice = match requested {
        Requested::FromHere => Choice::FromHere,
        Requested::Replay if is_election => {
            let why = format!(
                "--replay works only for a group without standbys. {}",
                ways_back_with_standbys(name)
            );
            return Err(Refusal::field("resume_reverted", why));
        }
        Requested::Replay => Choice::Replay(archive_to_replay(state, &group, &finding)?),
    };
    if known.choice.as_ref() == Some(&choice) {
        return Ok(Change::none());
    }
    let in_store = finding.later_archives.last().map(|later| later.generation.epoch);
    group.epoch = archives.iter().map(|archive| archive.at.epoch).chain(in_store).fold(group.epoch, Ord::max);
    wal_archive::adopt_later(state, at, &group, finding.seen.system_identifier, &finding.later_archives);
    let revision = state.revision.next();
    match state.replication.get_mut(name).filter(|_| is_election) {
        Some(replication) => {
            let election =
                Election { cause: Cause::PrimaryStopped, target: None, shutdown_lsn: None, began: at };
            replication.apply(&mut group, Transition::Elect(election), at, revision);
        }
        None => group.epoch = group.epoch.next(),
    }
    edit(state, name, |record| {
        record.resumed = Some(Resumed { member: group.primary.clone(), epoch: group.epoch });
        (record.finding, record.choice) =
            if is_election { (None, None) } else { (Some(finding), Some(choice)) };
    });
    state.groups.insert(name.clone(), group);
    Ok(touch(state, name))
}

/// The server's newest archive. That is either the newest archive that the registry knows, or a later archive that the
/// agent has found in the store.
fn archive_to_replay(state: &State, group: &Group, finding: &Finding) -> Result<ArchiveRef, Refusal> {
    let (name, server) = (&group.name, finding.seen.system_identifier);
    let known = wal_archive::of(state, name).iter().rfind(|one| one.at.system_identifier == server);
    let newest = finding.later_archives.last().map(|later| later.generation);
    let unknown = newest.filter(|later| known.is_none_or(|one| one.at.generation() < *later));
    let (archive, why) = match unknown {
        Some(later) => (
            wal_archive::wanted(state, group, server)
                .filter(|wanted| later.wal_key <= wanted.wal_key)
                .map(|wanted| ArchiveRef { epoch: later.epoch, wal_key: later.wal_key, ..wanted }),
            format!(
                "the registry lacks the store or the WAL key of the newest WAL archive of group {name}; recover \
                 everything with `reeve recover`, or give up the later commits with --from-here"
            ),
        ),
        None => (
            known.filter(|one| !one.ranges().is_empty()).map(|one| one.at.clone()),
            format!("group {name} has no WAL archive with a base backup, so only --from-here is possible"),
        ),
    };
    archive.ok_or_else(|| Refusal::field("resume_reverted", why))
}

fn record(state: &State, group: &Name) -> Record {
    state.wal_positions.get(group).cloned().unwrap_or_default()
}

fn edit(state: &mut State, group: &Name, change: impl FnOnce(&mut Record)) {
    let mut next = record(state, group);
    change(&mut next);
    match next == Record::default() {
        true => state.wal_positions.remove(group),
        false => state.wal_positions.insert(group.clone(), next),
    };
}

/// Raises the group's revision, so that watches and caches see the change.
fn touch(state: &mut State, name: &Name) -> Change {
    let revision = state.revision.next();
    if let Some(group) = state.groups.get_mut(name) {
        group.modified = revision;
    }
    Change::group(name)
}
