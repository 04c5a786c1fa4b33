//! Finds the groups that have no primary or no safe standby, for `reeve cluster check`.

use futures::{StreamExt, stream};

use super::alarms::{Alarm, Level};
use crate::commands::cluster::node_status;
use crate::commands::group::views::replication::Replication;
use crate::commands::group::views::{Group, Member};
use crate::commands::group::{self, status};
use crate::failure::{Exit, Failure};
use crate::session::Session;

const CALLS_AT_ONCE: usize = 8;

/// Checks every group. Without a registry leader, groups with standbys are reported as unchecked, because only the
/// leader knows the state of replication.
pub async fn alarms(session: &Session, has_leader: bool) -> Result<Vec<Alarm>, Failure> {
    let groups = match group::list(session, "", node_status::stale().read).await {
        Ok(listed) => listed.groups,
        Err(failure) if failure.exit == Exit::Auth => return Ok(Vec::new()),
        Err(failure) => return Err(failure),
    };
    let checks = groups.iter().map(|group| check(group, has_leader, session));
    let found: Vec<Option<Alarm>> = stream::iter(checks).buffered(CALLS_AT_ONCE).collect().await;
    Ok(found.into_iter().flatten().collect())
}

async fn check(group: &Group, has_leader: bool, session: &Session) -> Option<Alarm> {
    let name = &group.name;
    let acting = group.members.iter().find(|member| member.name == group.primary);
    let (level, kind, what) = match &group.members[..] {
        // A fenced group without tenants needs no primary. A lost group remains in this state after its tenants have
        // been recovered to other groups.
        _ if group.fenced && group.databases == 0 => return None,
        _ if group.external.is_some() => check_acting(acting?).or_else(|| check_spares(group))?,
        [only] if only.state == "down" => {
            (Level::Warning, "no_primary", "has no primary: its only member is down".to_owned())
        }
        [only] if only.state == "closed" => (
            Level::Warning,
            "no_primary",
            "has no open primary: its only member went back in time".to_owned(),
        ),
        [only] if only.state == "unknown" && only.silent => (
            Level::Warning,
            "no_primary",
            "has no responding primary: the agent of its only member is silent".to_owned(),
        ),
        [only] if only.state == "unknown" => (
            Level::Note,
            "group_unchecked",
            "was not checked: there is no recent heartbeat from its only member".to_owned(),
        ),
        [] | [_] => return None,
        _ if !has_leader => {
            (Level::Note, "group_unchecked", "was not checked: the registry has no leader".to_owned())
        }
        _ => match status::replication_now(session, name).await.map(|status| Replication::from(&status)) {
            Err(failure) => (Level::Note, "group_unchecked", format!("was not checked: {}", failure.what)),
            Ok(found) if found.problem.is_empty() => return None,
            Ok(found) if found.lacks_primary() => {
                (Level::Warning, "no_primary", format!("has no responding primary: {}", found.problem))
            }
            Ok(found) => {
                (Level::Warning, "no_safe_standby", format!("would not fail over: {}", found.problem))
            }
        },
    };
    Some(Alarm {
        level,
        kind,
        node_id: 0,
        what: format!("group {name} {what}"),
        fix: format!("see `reeve group get {name}`"),
    })
}

/// Finds a spare agent of an external group that could not take over.
fn check_spares(group: &Group) -> Option<(Level, &'static str, String)> {
    let spare =
        group.members.iter().find(|member| member.name != group.primary && !member.problem.is_empty())?;
    let what = format!("has a spare agent {} that could not take over: {}", spare.name, spare.problem);
    Some((Level::Warning, "no_safe_standby", what))
}

/// Checks that the active agent of an external group can use the group's PostgreSQL server. The group's other agents
/// are spares. Standbys are not checked, because a provider runs the server and handles failover.
fn check_acting(agent: &Member) -> Option<(Level, &'static str, String)> {
    let name = &agent.name;
    let (level, kind, what) = match agent.state.as_str() {
        "down" => (
            Level::Warning,
            "no_primary",
            format!("has a server that its agent {name} cannot use: {}", agent.problem),
        ),
        "unknown" if agent.silent => {
            (Level::Warning, "no_primary", format!("has no responding agent: {name} is silent"))
        }
        "unknown" => (
            Level::Note,
            "group_unchecked",
            format!("was not checked: there is no recent heartbeat from {name}"),
        ),
        _ => return None,
    };
    Some((level, kind, what))
}
