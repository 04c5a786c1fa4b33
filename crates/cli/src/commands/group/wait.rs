//! Waits until a group's agents have carried out a change.

use std::time::Duration;

use reeve_client::v1;

use super::config::views::{GroupConfig, Member};
use crate::failure::{Exit, Failure};
use crate::session::Session;

const POLL: Duration = Duration::from_millis(200);
/// After this time, the command prints the name of the agent that it is waiting for.
const NOTICE_AFTER: Duration = Duration::from_secs(5);
/// How long to wait for a former primary to rejoin as a standby. Rejoining can take much longer if the member needs
/// `pg_rewind` or a new clone. The command need not wait for that, because the new primary is already promoted.
const REJOIN_WAIT_MAX: Duration = Duration::from_secs(30);

/// Fetches the group's settings and their current state.
pub(crate) async fn fetch(session: &Session, group: &str) -> Result<GroupConfig, Failure> {
    let request = v1::GetGroupConfigRequest { group: group.to_owned(), ..Default::default() };
    let answer = session.api()?.groups().get_group_config(session.ask(request)).await?.into_inner();
    Ok(GroupConfig::new(group, &answer.config.unwrap_or_default(), &answer.members))
}

/// Polls until `is_busy` is false for every member. In a group with standbys, also prints a line whenever a member
/// finishes: the member's name, followed by the argument `done`.
pub(crate) async fn until_done(
    session: &Session,
    mut config: GroupConfig,
    is_busy: fn(&Member) -> bool,
    done: &str,
) -> Result<GroupConfig, Failure> {
    let group = config.group.clone();
    let polling = async {
        let mut notice_at = Some(tokio::time::Instant::now() + NOTICE_AFTER);
        while let Some(member) = config.members.iter().find(|m| is_busy(m)) {
            if notice_at.take_if(|at| *at <= tokio::time::Instant::now()).is_some() {
                let seen = member.last_seen_ms.map(|ms| format!("last seen {} s ago", ms / 1000));
                let seen = seen.as_deref().unwrap_or("not connected");
                session.print_note(&format!("waiting for agent {} ({seen})", member.name));
            }
            tokio::time::sleep(POLL).await;
            match fetch(session, &group).await {
                Ok(now) => {
                    let was_busy = |name: &str| config.members.iter().any(|m| m.name == name && is_busy(m));
                    let finished = now.members.iter().filter(|m| !is_busy(m) && was_busy(&m.name));
                    for member in finished.filter(|_| now.members.len() > 1) {
                        session.print_note(&format!("{} {done}", member.name));
                    }
                    config = now;
                }
                Err(failure) if failure.exit == Exit::Unavailable => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(config)
    };
    interruptible(session, &group, "config get", polling).await
}

/// Polls until `pending` returns `None`. Until then, `pending` describes what the command is waiting for, and each new
/// description is printed.
pub(crate) async fn for_replication(
    session: &Session,
    group: &str,
    mut status: v1::ReplicationStatus,
    pending: impl Fn(&v1::ReplicationStatus) -> Option<String>,
) -> Result<v1::ReplicationStatus, Failure> {
    let polling = async {
        let (mut printed, mut has_leader) = (String::new(), true);
        while let Some(what) = pending(&status) {
            let what = if has_leader { what } else { "the registry's leader".to_owned() };
            if what != printed {
                session.print_note(&format!("waiting for {what}"));
                printed = what;
            }
            tokio::time::sleep(POLL).await;
            match super::status::replication_now(session, group).await {
                Ok(now) => (status, has_leader) = (now, true),
                Err(failure) if failure.exit == Exit::Unavailable => has_leader = false,
                Err(failure) => return Err(failure),
            }
        }
        Ok(status)
    };
    interruptible(session, group, "get", polling).await
}

/// Waits briefly until a former primary streams from the new primary, so that another switchover can follow. After an
/// error or a timeout, returns `status` unchanged.
pub(super) async fn for_rejoin(
    session: &Session,
    group: &str,
    member: &str,
    status: v1::ReplicationStatus,
) -> v1::ReplicationStatus {
    let pending = |status: &v1::ReplicationStatus| {
        let acts = |m: &v1::MemberReplication| m.name == member && m.role() == v1::MemberRole::Primary;
        match status.external {
            true => (status.members.iter().any(acts)).then(|| format!("{member} to stop acting")),
            false => is_rejoining(status, member).then(|| format!("{member} to stream from the new primary")),
        }
    };
    let waiting = for_replication(session, group, status.clone(), pending);
    match tokio::time::timeout(REJOIN_WAIT_MAX, waiting).await {
        Ok(Ok(now)) => now,
        _ => status,
    }
}

fn is_rejoining(status: &v1::ReplicationStatus, name: &str) -> bool {
    let mut members = status.members.iter();
    let primary = members.clone().find(|member| member.role() == v1::MemberRole::Primary);
    let (Some(primary), Some(member)) = (primary, members.find(|member| member.name == name)) else {
        return false;
    };
    match member.role() {
        v1::MemberRole::Unspecified | v1::MemberRole::Primary | v1::MemberRole::Cloning => false,
        _ if member.region == primary.region => !(member.streaming && member.in_quorum),
        _ => !member.streaming,
    }
}

/// Awaits `polling`, but gives up at `--timeout` or Ctrl-C. The error then suggests `reeve group VERB` to see the
/// result later.
async fn interruptible<T>(
    session: &Session,
    group: &str,
    verb: &str,
    polling: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let stopped = |exit| {
        let why = "the request is stored, and the agents carry it out as soon as they can";
        Failure::new(exit, format!("stopped waiting for group {group}"), why)
            .fix(format!("see the result with `reeve group {verb} {group}`"))
    };
    tokio::select! {
        done = polling => done,
        () = tokio::time::sleep(session.wait_timeout()) => Err(stopped(Exit::TimedOut)),
        _ = tokio::signal::ctrl_c() => Err(stopped(Exit::Interrupted)),
    }
}

#[cfg(test)]
mod tests {
    use v1::MemberRole::{Cloning, Primary, Standby, Stopped, Unspecified};

    use super::*;

    #[test]
    fn a_former_primary_counts_as_rejoining_only_while_it_is_becoming_a_standby() {
        for (new, old, region, streaming, in_quorum, expected) in [
            (Primary, Stopped, "vn", false, false, true),
            (Primary, Standby, "vn", true, false, true),
            (Primary, Standby, "vn", true, true, false),
            (Primary, Standby, "eu", false, false, true),
            (Primary, Standby, "eu", true, false, false),
            (Primary, Unspecified, "vn", false, false, false),
            (Primary, Cloning, "vn", false, false, false),
            (Standby, Primary, "vn", false, false, false),
            (Stopped, Standby, "vn", false, false, false),
        ] {
            let member = |name: &str, role: v1::MemberRole, region: &str| v1::MemberReplication {
                name: name.to_owned(),
                role: role as i32,
                region: region.to_owned(),
                streaming,
                in_quorum,
                ..Default::default()
            };
            let status = v1::ReplicationStatus {
                members: vec![member("old", old, region), member("new", new, "vn")],
                ..Default::default()
            };
            assert_eq!(is_rejoining(&status, "old"), expected, "{status:?}");
        }
    }
}
