//! The checks of `reeve status`. Each check queries the registry, and returns the problems that it finds.

use std::cmp::Reverse;

use jiff::Timestamp;
use reeve_client::v1::{self, alert::Severity, operation};
use reeve_describe::fleet;
use reeve_proto::paging;

use super::report::Finding;
use crate::commands::cluster::check::alarms::{Alarm, Level, alarms};
use crate::commands::cluster::node_status::{self, ClusterView};
use crate::commands::{group, op, top};
use crate::failure::Failure;
use crate::output::{time, to_the_second};
use crate::session::Session;

pub type CheckFindings = Result<Vec<Finding>, Failure>;

/// At most this many problems of one kind are listed. If there are more, a final finding names the command that lists
/// them all.
const NAMED_MAX: usize = 10;
/// The maximum number of stuck operations to fetch. This includes the abandoned operations, which are not reported.
const STUCK_READ_MAX: usize = 10_000;
/// The kinds of alarm that mean that something could not be checked. These alarms have the level `Note`. `reeve
/// status` omits all other alarms with that level.
const UNCHECKED: [&str; 4] =
    ["nodes_unchecked", "group_unchecked", "key_provider_unchecked", "backup_unknown"];

pub fn registry(view: &ClusterView) -> Vec<Finding> {
    let mut all = alarms(view);
    all.retain(|alarm| !view.group_alarms.contains(alarm));
    of_alarms(all)
}

pub async fn groups(session: &Session, view: &Result<ClusterView, Failure>) -> CheckFindings {
    let view = view.as_ref().map_err(Failure::clone)?;
    // If the caller may not list groups, `fetch_view` hides the error and returns no group alarms. List the groups
    // again here, so that the error is reported.
    group::list(session, "", node_status::stale().read).await?;
    Ok(of_alarms(view.group_alarms.clone()))
}

pub async fn postgres(session: &Session) -> CheckFindings {
    let listed = group::fetch_all(session, "", node_status::stale().read).await?;
    Ok(fleet::of_postgres(&listed.groups).into_iter().map(Finding::from).collect())
}

fn of_alarms(all: Vec<Alarm>) -> Vec<Finding> {
    let relevant =
        all.into_iter().filter(|alarm| alarm.level > Level::Note || UNCHECKED.contains(&alarm.kind));
    let found = relevant.map(|alarm| finding(alarm.level, alarm.what, alarm.fix));
    shorten(found.collect(), "reeve cluster check")
}

pub async fn alerts(session: &Session) -> CheckFindings {
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListAlertsRequest { page_size: 1000, page_token, ..Default::default() };
        api.alerts().list_alerts(session.ask(request)).await
    })
    .await?;
    Ok(shorten(listed.alerts.iter().map(of_alert).collect(), "reeve alert ls"))
}

fn of_alert(alert: &v1::Alert) -> Finding {
    let level = match alert.severity() {
        Severity::Critical => Level::Failure,
        Severity::Warning | Severity::Unspecified => Level::Warning,
    };
    let mut what = format!("{}: {}", alert.kind, alert.message);
    if alert.acknowledgement.is_some() {
        what.push_str(" (acknowledged)");
    }
    if alert.mute_end_time.is_some() {
        what.push_str(&format!(" (muted until {})", to_the_second(&time(alert.mute_end_time))));
    }
    let fix = format!("see `reeve alert get {}` and {}", alert.id, alert.runbook);
    finding(level, what, fix)
}

pub async fn tenants(session: &Session) -> CheckFindings {
    let api = session.api()?;
    let calls = fleet::tenant_requests().map(|request| async move {
        api.tenants().list_tenants(session.ask(request)).await.map(tonic::Response::into_inner)
    });
    let lists = futures::future::try_join_all(calls).await?;
    let all = fleet::of_tenants(&lists).into_iter().map(|(_, found)| Finding::from(found));
    let (unchecked, problems): (Vec<_>, Vec<_>) = all.partition(|one| one.level == Level::Note);
    let mut found = shorten(problems, "reeve tenant ls --health bad,warning");
    found.extend(unchecked);
    Ok(found)
}

pub async fn locks(session: &Session) -> CheckFindings {
    let request = v1::ListTenantLoadRequest {
        order: v1::list_tenant_load_request::Order::LockWaits.into(),
        limit: NAMED_MAX as u32 + 1,
        ..Default::default()
    };
    let ranking = top::fetch(session, &request).await?;
    let blocked = ranking.tenants.iter().filter(|load| load.lock_waits > 0).map(|load| {
        let what = match load.lock_waits {
            1 => format!("{} has 1 session that waits for a lock", load.slug),
            count => format!("{} has {count} sessions that wait for a lock", load.slug),
        };
        finding(Level::Warning, what, format!("find the blocker with `reeve tenant activity {}`", load.slug))
    });
    let mut found = shorten(blocked.collect(), "reeve top --sort lock-waits");
    if !ranking.members_not_checked.is_empty() {
        let what = format!("not checked on {}: no recent figures", ranking.members_not_checked.join(", "));
        found.push(finding(Level::Note, what, "see `reeve group ls`".to_owned()));
    }
    Ok(found)
}

pub async fn operations(session: &Session) -> CheckFindings {
    let (stuck, _) = op::list(session, "", operation::State::Stuck, STUCK_READ_MAX).await?;
    let found = stuck.iter().filter_map(fleet::of_operation);
    Ok(shorten(found.map(Finding::from).collect(), "reeve op ls --state stuck"))
}

pub async fn rollouts(session: &Session) -> CheckFindings {
    let request = session.ask(v1::ListRolloutsRequest::default());
    let all = session.api()?.migrations().list_rollouts(request).await?.into_inner().rollouts;
    Ok(shorten(all.iter().filter_map(fleet::of_rollout).map(Finding::from).collect(), "reeve rollout ls"))
}

pub async fn maintenance(session: &Session) -> CheckFindings {
    let request = session.ask(v1::ListMaintenanceRequest::default());
    let mut client = session.api()?.maintenance();
    let all = client.list_maintenance(request).await?.into_inner().runs;
    let now = Timestamp::now().as_second();
    let failed = all.iter().filter_map(|run| fleet::of_maintenance(run, now));
    Ok(shorten(failed.map(Finding::from).collect(), "reeve maintain ls"))
}

pub async fn approvals(session: &Session) -> CheckFindings {
    let request = session.ask(v1::ListApprovalsRequest::default());
    let all = session.api()?.policies().list_approvals(request).await?.into_inner().approvals;
    Ok(shorten(all.iter().filter_map(fleet::of_approval).map(Finding::from).collect(), "reeve approval ls"))
}

fn finding(level: Level, what: String, fix: String) -> Finding {
    Finding { level, what, fix }
}

/// Keeps the `NAMED_MAX` most severe findings. If there are more, adds a hint to run the command `lists_all`.
fn shorten(mut found: Vec<Finding>, lists_all: &str) -> Vec<Finding> {
    found.sort_by_key(|one| Reverse(one.level));
    if let Some(level) = found.get(NAMED_MAX).map(|next| next.level) {
        found.truncate(NAMED_MAX);
        found.push(finding(level, "there are more".to_owned(), format!("see `{lists_all}`")));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_critical_alert_is_listed_first_even_if_it_is_acknowledged() {
        let mut open = vec![v1::Alert::default(); 30];
        open.push(v1::Alert {
            kind: "QuotaReached".to_owned(),
            message: "Tenant hue has reached its quota.".to_owned(),
            severity: Severity::Critical.into(),
            acknowledgement: Some(v1::Acknowledgement::default()),
            ..Default::default()
        });
        let found = shorten(open.iter().map(of_alert).collect(), "reeve alert ls");
        assert_eq!((found.len(), found[0].level), (NAMED_MAX + 1, Level::Failure));
        assert_eq!(found[0].what, "QuotaReached: Tenant hue has reached its quota. (acknowledged)");
        assert_eq!(found[NAMED_MAX].fix, "see `reeve alert ls`");
    }

    #[test]
    fn a_muted_alert_is_listed_as_muted() {
        let muted =
            v1::Alert { mute_end_time: Some(prost_types::Timestamp::default()), ..Default::default() };
        assert!(of_alert(&muted).what.ends_with("(muted until 1970-01-01T00:00:00Z)"));
    }
}
