//! Describes how a command would affect change streams, mostly for its `--dry-run` message.

use std::collections::{BTreeMap, BTreeSet};

use reeve_client::v1;

use super::list;
use crate::args::dry_run::DryRunArgs;
use crate::commands::tenant;
use crate::failure::Failure;
use crate::output::plain;
use crate::session::Session;

/// The maximum number of streams that a message lists by id. Further streams are only counted.
const NAMED_MAX: usize = 3;

/// The change that a command would make to tenants.
pub enum Change<'a> {
    /// Pairs of a tenant's id or slug and its target group. The group is empty if it is not known yet.
    Move(Vec<(&'a str, &'a str)>),
    /// Like `Move`, but the tenants are restored on their target groups, as in a recovery or a move back.
    RestoreOn(Vec<(&'a str, &'a str)>),
    /// This tenant's database is replaced within its group.
    Restore(&'a str),
    Delete(&'a str),
    SetChannel {
        tenant: &'a str,
        channel: &'a str,
    },
    Migrate(&'a str),
    /// A rollout on this channel.
    Rollout(&'a str),
}

impl<'a> Change<'a> {
    /// The tenant moves of an evacuation, which is a drain, an upgrade or a recovery of a group.
    pub fn of_evacuation(evacuation: &'a v1::Evacuation) -> Change<'a> {
        let tenants = evacuation.tenants.iter();
        let moved = tenants.filter(|tenant| tenant.error.is_empty());
        let moves = moved.map(|tenant| match tenant.to_group.as_str() {
            "" if evacuation.kind() != v1::evacuation::Kind::Drain => {
                (tenant.tenant_id.as_str(), evacuation.to.as_str())
            }
            to => (tenant.tenant_id.as_str(), to),
        });
        match evacuation.kind() {
            v1::evacuation::Kind::Recover => Change::RestoreOn(moves.collect()),
            _ => Change::Move(moves.collect()),
        }
    }

    /// Describes the effects as clauses that each begin with "; ".
    /// Returns an empty string if no stream is affected, or if this is not a dry run.
    pub async fn clauses(self, session: &Session, trial: DryRunArgs) -> String {
        if !trial.dry_run {
            return String::new();
        }
        let clauses = self.describe(session).await;
        let clauses = clauses.unwrap_or_else(|_| vec!["change streams were not checked".to_owned()]);
        clauses.iter().flat_map(|clause| ["; ", clause]).collect()
    }

    async fn describe(self, session: &Session) -> Result<Vec<String>, Failure> {
        let all = match self {
            Change::Restore(tenant) | Change::Delete(tenant) | Change::Migrate(tenant) => {
                list(session, tenant, "").await?
            }
            _ => list(session, "", "").await?,
        };
        let is_of = |stream: &v1::Stream, tenant: &str| {
            !stream.tenant_id.is_empty()
                && [&stream.tenant_id, &stream.tenant].iter().any(|known| known.eq_ignore_ascii_case(tenant))
        };
        let only = |is_affected: &dyn Fn(&v1::Stream) -> bool| -> Vec<&v1::Stream> {
            all.iter().filter(|stream| is_affected(stream)).collect()
        };
        let gap = "would have a gap and send a new snapshot";
        let is_move = matches!(self, Change::Move(_));
        Ok(match self {
            _ if all.is_empty() => Vec::new(),
            Change::Restore(_) => Vec::from_iter(clause(&only(&|_| true), gap)),
            Change::Delete(_) => {
                Vec::from_iter(clause(&only(&|_| true), "would send a last event and be removed"))
            }
            Change::Migrate(_) => migration(&only(&|_| true)),
            Change::Move(moves) | Change::RestoreOn(moves) => {
                let streams = only(&|stream| moves.iter().any(|(tenant, _)| is_of(stream, tenant)));
                let with_streams =
                    moves.iter().filter(|(tenant, _)| streams.iter().any(|one| is_of(one, tenant)));
                let groups: BTreeSet<&str> = with_streams.map(|(_, group)| *group).collect();
                let mut clauses = match is_move {
                    true => moved(&streams),
                    false => Vec::from_iter(clause(&streams, gap)),
                };
                for group in groups {
                    clauses.extend(restart(session, group).await);
                }
                clauses
            }
            Change::SetChannel { tenant, channel } => {
                let is_other = |stream: &v1::Stream| !stream.channel.is_empty() && stream.channel != channel;
                let left = only(&|stream| is_of(stream, tenant) && is_other(stream));
                let has = |parent: &str| all.iter().any(|one| one.parent_id == parent && is_of(one, tenant));
                let joined = only(&|one| one.tenant_id.is_empty() && one.channel == channel && !has(&one.id));
                let left = clause(&left, "would send a last event and be removed");
                let joined = clause(&joined, "would send the tenant's rows, unless it is a clone");
                left.into_iter().chain(joined).collect()
            }
            Change::Rollout(channel) => {
                let (mut tenants, _) = tenant::list(session, "", v1::tenant::State::Unspecified).await?;
                tenants
                    .retain(|tenant| tenant.schema.as_ref().is_some_and(|schema| schema.channel == channel));
                let ids: BTreeSet<&String> = tenants.iter().map(|tenant| &tenant.id).collect();
                migration(&only(&|stream| ids.contains(&stream.tenant_id)))
            }
        })
    }
}

/// Describes a move's effect, with one clause for the streams of each state.
fn moved(streams: &[&v1::Stream]) -> Vec<String> {
    use v1::StreamState::{AwaitingRestart, Pending, Refused, Stopped, Streaming};
    let mut by_state: BTreeMap<(v1::StreamState, bool), Vec<&v1::Stream>> = BTreeMap::new();
    for &stream in streams {
        let state = stream.state();
        let is_idle = matches!(state, Refused | Stopped | AwaitingRestart)
            || (state == Pending && stream.position.is_empty());
        by_state.entry((state, is_idle)).or_default().push(stream);
    }
    let mut clauses = Vec::new();
    for ((state, is_idle), streams) in by_state {
        let name = plain(state.as_str_name(), "STREAM_STATE_");
        let (is, why) = match streams.as_slice() {
            [only] if only.detail.is_empty() => ("is", name),
            [only] => ("is", format!("{name}: {}", only.detail)),
            _ => ("are", format!("{name}; see `reeve cdc ls`")),
        };
        let what = match (state, is_idle) {
            (Streaming, _) => "would continue without a gap, unless a sink is down (not checked)".to_owned(),
            (_, true) => format!("{is} not running ({why})"),
            (_, false) => format!(
                "{is} not streaming ({why}), and would have a gap unless that changes before the switch"
            ),
        };
        clauses.extend(clause(&streams, &what));
    }
    clauses
}

fn migration(streams: &[&v1::Stream]) -> Vec<String> {
    let masked: Vec<&v1::Stream> = streams.iter().copied().filter(|stream| stream.masked).collect();
    let resent =
        "would send a table again if a migration rewrites or renames it or changes its key (not checked)";
    let stopped = "would stop if a migration adds a column that has no masking rule (not checked), until you add \
                   the rule with `reeve cdc set --mask`";
    clause(streams, resent).into_iter().chain(clause(&masked, stopped)).collect()
}

/// Returns a warning if the group needs a restart before it can run streams, or if its `wal_level` is unknown.
/// Returns `None` if no restart is needed.
async fn restart(session: &Session, group: &str) -> Option<String> {
    let levels = wal_levels(session, group).await.unwrap_or_default();
    if levels.iter().flatten().any(|level| level != "logical") {
        return Some(format!(
            "group {group} lacks wal_level = logical, so streams there would have a gap, and send nothing until \
             you run `reeve group restart {group}`"
        ));
    }
    let target = if group.is_empty() { "the target group" } else { group };
    (levels.is_empty() || levels.contains(&None))
        .then(|| format!("{target} may need a restart for wal_level = logical (not checked)"))
}

/// Each member's running `wal_level`, if its agent reports it.
async fn wal_levels(session: &Session, group: &str) -> Result<Vec<Option<String>>, Failure> {
    let request = session.ask(v1::GetGroupConfigRequest { group: group.to_owned(), ..Default::default() });
    let response = session.api()?.groups().get_group_config(request).await?;
    let response = response.into_inner();
    // Streams need `wal_level = logical`. In a group with streams, a member reports `wal_level` only while it still
    // has another value. So a member of such a group that does not report the setting already runs with `logical`.
    let has_streams = response.config.is_some_and(|config| config.logical_wal);
    let level = |member: v1::MemberConfig| {
        let mut settings = member.status?.settings.into_iter();
        let reported = settings.find(|setting| setting.name == "wal_level");
        let reported = reported.map(|setting| setting.running);
        reported.or_else(|| has_streams.then(|| "logical".to_owned()))
    };
    Ok(response.members.into_iter().map(level).collect())
}

fn clause(streams: &[&v1::Stream], what: &str) -> Option<String> {
    let named: Vec<&str> = streams.iter().take(NAMED_MAX).map(|stream| stream.id.as_str()).collect();
    let named = named.join(", ");
    Some(match streams.len() {
        0 => return None,
        1 => format!("change stream {named} {what}"),
        2..=NAMED_MAX => format!("change streams {named} {what}"),
        all => format!("change streams {named} and {} more {what}", all - NAMED_MAX),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_promises_no_gap_only_to_a_stream_that_is_streaming() {
        use v1::StreamState::{
            AwaitingRestart, Failing, Paused, Pending, Refused, Snapshot, Stopped, Streaming, Unknown,
        };
        for (state, position, expected) in [
            (Streaming, "0/1", "would continue without a gap"),
            (Refused, "", "is not running (refused: why)"),
            (Stopped, "0/1", "is not running (stopped: why)"),
            (AwaitingRestart, "", "is not running (awaiting_restart: why)"),
            (Pending, "", "is not running (pending: why)"),
            (Pending, "0/1", "(pending: why), and would have a gap"),
            (Paused, "0/1", "(paused: why), and would have a gap"),
            (Failing, "0/1", "(failing: why), and would have a gap"),
            (Snapshot, "", "(snapshot: why), and would have a gap"),
            (Unknown, "0/1", "(unknown: why), and would have a gap"),
        ] {
            let stream = v1::Stream {
                state: state.into(),
                position: position.to_owned(),
                detail: "why".to_owned(),
                ..Default::default()
            };
            let shown = moved(&[&stream]).concat();
            assert!(shown.contains(expected), "{shown}");
        }
    }
}
