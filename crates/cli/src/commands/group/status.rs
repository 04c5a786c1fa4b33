//! `reeve group get` and `reeve group history`: show a group and its replication status.

use std::time::Duration;

use reeve_client::v1::{self, read_level::Level};
use reeve_domain::group::replication::LEASE_MS;
use tonic::Request;

use super::views::Group;
use super::views::disks::WithDisks;
use super::views::replication::{GroupDetail, History, Replication};
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// How long `group get` waits for the registry's leader before it falls back to a stale read. The timeout is short,
/// because without a leader, a registry node keeps the call waiting until the timeout expires.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Builds a request whose timeout is `--timeout` if given, and otherwise the short `LEADER_TIMEOUT`.
fn brief<T>(session: &Session, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(session.flags().timeout.unwrap_or(LEADER_TIMEOUT));
    request
}

/// The group's replication status, from the registry's leader.
pub async fn replication(session: &Session, group: &str) -> Result<v1::ReplicationStatus, Failure> {
    fetch(session, session.ask(request_for(group))).await
}

/// Like [`replication`], but waits only briefly if the registry has no leader.
pub async fn replication_now(session: &Session, group: &str) -> Result<v1::ReplicationStatus, Failure> {
    fetch(session, brief(session, request_for(group))).await
}

fn request_for(group: &str) -> v1::GetReplicationRequest {
    v1::GetReplicationRequest { group: group.to_owned() }
}

async fn fetch(
    session: &Session,
    request: Request<v1::GetReplicationRequest>,
) -> Result<v1::ReplicationStatus, Failure> {
    let answer = session.api()?.groups().get_replication(request).await?;
    Ok(answer.into_inner().status.unwrap_or_default())
}

pub(super) async fn show(name: &str, session: &Session) -> Result<(), Failure> {
    let read = async |level| -> Result<Group, Failure> {
        let request =
            v1::GetGroupRequest { group: name.to_owned(), read: Some(v1::ReadLevel { level: Some(level) }) };
        let answer = session.api()?.groups().get_group(brief(session, request)).await?;
        Ok(answer.into_inner().group.unwrap_or_default().into())
    };
    let (group, replication) = match read(Level::Linearizable(Default::default())).await {
        Ok(group) if group.external.is_some() => return session.print(&group),
        // Show replication for a group with one member only if the group is blocked. That can happen after the
        // registry is restored from a backup: the group may wait for a standby that the restored registry does not
        // list. Also show it if the group has chosen a lease for its future standbys.
        Ok(group) if group.members.len() < 2 => {
            let status = replication_now(session, name).await.ok();
            let shown = status.filter(|status| !status.blocker.is_empty() || status.lease_ms != LEASE_MS);
            (group, shown.as_ref().map(Replication::from))
        }
        Ok(group) => match replication_now(session, name).await {
            Ok(status) => (group, Some(Replication::from(&status))),
            Err(failure) => {
                session.print_warning(&format!("warning: {}", failure.doing("roles and lag are not known")));
                (group, None)
            }
        },
        Err(failure) if failure.exit == Exit::Unavailable => {
            let group = read(Level::Stale(Default::default())).await?;
            session.print_warning(
                "warning: the registry's leader does not answer, so this may be out of date; see `reeve cluster status`",
            );
            return session.print(&GroupDetail { group, replication: None });
        }
        Err(failure) => return Err(failure),
    };
    let usage = usage(session, name).await?;
    session.print(&WithDisks::new(GroupDetail { group, replication }, usage))
}

/// Fetches the group's disk usage. Empty if the registry does not respond.
async fn usage(session: &Session, group: &str) -> Result<v1::GetGroupUsageResponse, Failure> {
    let request = v1::GetGroupUsageRequest { group: group.to_owned() };
    match session.api()?.usage().get_group_usage(brief(session, request)).await {
        Ok(answer) => Ok(answer.into_inner()),
        Err(status) => {
            let failure = Failure::from(status).doing("the disks were not checked");
            session.print_warning(&format!("warning: {failure}"));
            Ok(Default::default())
        }
    }
}

pub(super) async fn history(group: &str, session: &Session) -> Result<(), Failure> {
    session.print(&History::from(replication(session, group).await?))
}
