//! Fences the lost groups, starts or waits for the new groups, and recovers the lost groups into them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reeve_client::v1::{self, Evacuation};
use reeve_domain::cluster::registry_restore::forecast::{Expected, GroupForecast, TenantForecast};
use reeve_domain::cluster::registry_restore::recovery_store::Note;
use reeve_domain::group::liveness::AGENT_SILENT_MS;
use reeve_installer::machine::Machine;
use reeve_proto::paging;

use super::outcome::{Outcome, State};
use super::progress::Progress;
use super::{behind, settings, targets};
use crate::commands::group::evacuation;
use crate::commands::{op, schema};
use crate::failure::{Exit, Failure, refused};
use crate::session::Session;

/// The result of one run. The tenants' outcomes are in [`Progress`].
pub(super) struct Recovered {
    /// The addresses of the groups that were not recovered because their servers are still running.
    pub answering: BTreeSet<String>,
    /// The last recovery of each lost group.
    pub evacuations: Vec<Evacuation>,
    /// A note for each channel whose recovered tenants need a rollout.
    pub behind: Vec<Note>,
    /// The API addresses of the registry's nodes, including those that have joined during the recovery.
    pub nodes: Vec<String>,
}

/// Fences and recovers the lost groups. `answering` lists the old fleet's addresses that accepted a connection.
pub(super) async fn recover(
    machine: &Machine,
    progress: &mut Progress,
    mut answering: BTreeSet<String>,
    admin: &Session,
) -> Result<Recovered, Failure> {
    let forecast = progress.forecast.clone();
    let request = admin.ask(v1::ListGroupsRequest::default());
    let listed = admin.api()?.groups().list_groups(request).await?.into_inner().groups;
    let mut lost = Vec::new();
    for group in &forecast.groups {
        let Some(now) = listed.iter().find(|now| now.name == group.name.as_str()) else {
            continue;
        };
        if now.fenced && progress.lost.contains(&group.name) {
            lost.push((group, now));
            continue;
        }
        // A group whose agent sends heartbeats is alive, even if its addresses accepted no connection. A firewall may
        // block connections from this machine to the server, and still let the server's agent reach the new node.
        if now.members.iter().any(sends_heartbeats) {
            answering.extend(group.addresses.iter().cloned());
        }
        if forecast.obstacle(group, &answering, progress.postgres).is_none() {
            lost.push((group, now));
        }
    }
    record_work_by_hand(progress, admin).await?;
    progress.lost = lost.iter().map(|(group, _)| group.name.clone()).collect();
    progress.save(machine)?;
    // Fence before the agent starts. The new server may listen at a lost group's address, so a second run could
    // otherwise conclude that the lost group is alive.
    for (_, now) in lost.iter().filter(|(_, now)| !now.fenced) {
        let name = &now.name;
        fence(name, admin).await?;
        admin.print_note(&match machine.is_rehearsal {
            true => {
                format!("treating {name} as lost, in this rehearsal only; the real {name} is not touched")
            }
            false => format!("{name} does not answer, and is now fenced"),
        });
    }
    for target in progress.targets() {
        let name = target.as_str();
        if forecast.is_local() {
            admin.print_note(&format!("starting PostgreSQL as the new group {name}"));
            machine.start_agent(admin, &machine.agent_name_in(name), forecast.region.as_str(), name).await?;
        } else {
            targets::wait_for(target, &forecast.region, admin).await?;
        }
        // Tenants that an earlier run has recovered must keep the settings that they have.
        let is_empty = listed.iter().all(|now| now.name != name || now.databases == 0);
        let sources = lost.iter().filter(|(group, _)| forecast.target_of(&group.name) == target);
        if let Some((_, largest)) = sources.max_by_key(|(_, now)| now.databases).filter(|_| is_empty) {
            settings::copy(&largest.name, name, admin).await?;
        }
    }
    let mut evacuations: Vec<Evacuation> = Vec::new();
    for (group, now) in lost {
        let has_tenants = now.databases > 0;
        let mut recovery = recover_group(machine, progress, group, has_tenants, false, admin).await?;
        let tenants = recovery.iter().flat_map(|recovery| &recovery.tenants);
        let reloads: Vec<String> = tenants.filter_map(reload_warning).collect();
        if has_tenants && !reloads.is_empty() {
            for warning in &reloads {
                admin.print_warning(warning);
            }
            recovery = recover_group(machine, progress, group, has_tenants, true, admin).await?;
        }
        evacuations.extend(recovery);
    }
    // Fetch the recoveries again to update their lists of unknown databases. A database that one recovery reported as
    // unknown may belong to a tenant that a later recovery has restored.
    for recovery in &mut evacuations {
        *recovery = evacuation::get(admin, &recovery.group).await?;
        // The advice for a deleted tenant depends on the unknown databases of all groups.
        record(machine, progress, recovery)?;
    }
    // An operator may have completed a stuck operation with `reeve op retry`.
    for outcome in progress.outcomes.values_mut().filter(|outcome| outcome.state == State::Stuck) {
        let operation = op::get(admin, &outcome.operation).await;
        if operation.is_ok_and(|operation| operation.state() == v1::operation::State::Done) {
            (outcome.state, outcome.error) = (State::Recovered, String::new());
        }
    }
    let mut tenants = list_tenants(admin).await?;
    tenants.retain(|one| progress.outcomes.get(&one.id).is_some_and(|known| known.state == State::Recovered));
    let channels = schema::list(admin).await?.schemas;
    let behind = channels.iter().filter_map(|channel| behind::note(channel, &tenants)).collect();
    let request = admin.ask(v1::GetClusterRequest::default());
    let nodes = admin.api()?.cluster().get_cluster(request).await?.into_inner().nodes;
    let nodes = nodes.into_iter().map(|node| node.api_address).collect();
    Ok(Recovered { answering, evacuations, behind, nodes })
}

/// Set for a tenant that came with its whole server and failed the isolation checks. A load of the same data into a new
/// database, with new roles, leaves the cause behind.
fn reload_warning(tenant: &v1::EvacuatedTenant) -> Option<String> {
    let is_due = tenant.method() == v1::evacuated_tenant::Method::Server
        && tenant.state() == v1::evacuated_tenant::State::Undone
        && ["FINDING", "LEAK"].contains(&tenant.reason.as_str());
    is_due.then(|| {
        format!(
            "warning: {} failed the isolation checks ({}), so the same data is loaded into a new database, without \
             the role changes and settings that were made by hand",
            tenant.slug, tenant.error
        )
    })
}

async fn list_tenants(admin: &Session) -> Result<Vec<v1::Tenant>, Failure> {
    let api = admin.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListTenantsRequest { page_size: 1000, page_token, ..Default::default() };
        api.tenants().list_tenants(admin.ask(request)).await
    })
    .await?;
    Ok(listed.tenants)
}

/// Records the tenants that an operator has recovered, reclaimed or deleted since the last run. This reads the list of
/// tenants, because the registry keeps only a group's last recovery, which might not mention them.
async fn record_work_by_hand(progress: &mut Progress, admin: &Session) -> Result<(), Failure> {
    let tenants = list_tenants(admin).await?;
    let now: BTreeMap<&str, &v1::Tenant> = tenants.iter().map(|one| (one.id.as_str(), one)).collect();
    for group in &progress.forecast.groups {
        for id in group.tenants.iter().map(|tenant| tenant.id.as_str()) {
            let is_left = progress.outcomes.get(id).is_none_or(|known| known.state == State::NotRecovered);
            if is_left && let Some(outcome) = Outcome::by_hand(now.get(id).copied(), group.name.as_str()) {
                progress.outcomes.insert(id.to_owned(), outcome);
            }
        }
    }
    Ok(())
}

fn sends_heartbeats(member: &v1::Member) -> bool {
    let silence = member.last_seen.and_then(|silence| Duration::try_from(silence).ok());
    silence.is_some_and(|silence| silence < Duration::from_millis(AGENT_SILENT_MS))
}

async fn fence(group: &str, admin: &Session) -> Result<(), Failure> {
    let request = v1::FenceGroupRequest {
        request_id: reeve_client::request_id(),
        group: group.to_owned(),
        reason: "reeve recover: no member answers".to_owned(),
        confirm: group.to_owned(),
        validate_only: false,
    };
    let response = admin.api()?.groups().fence_group(admin.ask(request)).await;
    response.map_err(refused(format!("{group} was not fenced")))?;
    Ok(())
}

/// Waits for the group's recovery to end, and returns it. If no recovery is running, first starts one for the tenants
/// that are not recovered yet. With `logical`, that recovery loads each tenant by itself.
async fn recover_group(
    machine: &Machine,
    progress: &mut Progress,
    group: &GroupForecast,
    has_tenants: bool,
    logical: bool,
    admin: &Session,
) -> Result<Option<Evacuation>, Failure> {
    let name = group.name.as_str();
    let earlier = match evacuation::get(admin, name).await {
        Err(failure) if failure.exit == Exit::NotFound => None,
        found => Some(found?).filter(|found| found.kind() == v1::evacuation::Kind::Recover),
    };
    if let Some(earlier) = &earlier {
        record(machine, progress, earlier)?;
    }
    let is_elsewhere = |tenant: &TenantForecast| matches!(tenant.source, Expected::OtherStore(_));
    let is_left = |tenant: &TenantForecast| {
        progress.outcomes.get(tenant.id.as_str()).is_none_or(|outcome| outcome.state == State::NotRecovered)
    };
    // List the tenants only if some tenant's data is in another store. An empty list means all tenants, and lets the
    // registry restore the whole server at once.
    let has_others = group.tenants.iter().any(is_elsewhere);
    let named = group.tenants.iter().filter(|tenant| has_others && !is_elsewhere(tenant) && is_left(tenant));
    let tenants: Vec<String> = named.map(|tenant| tenant.id.to_string()).collect();
    let running = match earlier {
        Some(earlier) if earlier.end_time.is_none() => earlier,
        Some(earlier) if !has_tenants && earlier.archive_listed => return Ok(Some(earlier)),
        earlier if has_others && tenants.is_empty() => return Ok(earlier),
        _ => {
            let request = v1::RecoverGroupRequest {
                request_id: reeve_client::request_id(),
                group: name.to_owned(),
                to_group: progress.forecast.target_of(&group.name).to_string(),
                confirm: name.to_owned(),
                tenants,
                logical,
                ..Default::default()
            };
            let response = admin.api()?.backups().recover_group(admin.ask(request)).await;
            let response = response.map_err(refused(format!("{name} was not recovered")))?;
            response.into_inner().evacuation.unwrap_or_default()
        }
    };
    admin.print_note(&match running.tenants.is_empty() {
        true => format!("looking for newer tenants in the WAL archive of {name}"),
        false => format!("recovering the tenants of {name}, each from its newest state in the store"),
    });
    let ended = evacuation::follow(admin, running).await.map_err(|failure| {
        let fix = format!("{}. Run `reeve recover` again for the other groups and the report", failure.fix);
        failure.fix(fix.trim_start_matches(". "))
    })?;
    record(machine, progress, &ended)?;
    Ok(Some(ended))
}

fn record(machine: &Machine, progress: &mut Progress, recovery: &Evacuation) -> Result<(), Failure> {
    for tenant in &recovery.tenants {
        let outcome = Outcome::of(tenant);
        let known = progress.outcomes.entry(tenant.tenant_id.clone()).or_default();
        // Do not let an old failure overwrite the outcome of a tenant that has since been recovered or deleted.
        if outcome.state != State::NotRecovered || !matches!(known.state, State::Recovered | State::Deleted) {
            *known = outcome;
        }
    }
    progress.save(machine)
}

#[cfg(test)]
mod tests {
    use reeve_client::v1::evacuated_tenant::{Method, State as Ended};

    use super::*;

    #[test]
    fn a_tenant_is_loaded_again_only_if_it_came_with_its_server_and_is_not_isolated() {
        for (method, state, reason, expected) in [
            (Method::Server, Ended::Undone, "FINDING", true),
            (Method::Server, Ended::Undone, "LEAK", true),
            (Method::Server, Ended::Stuck, "FINDING", false),
            (Method::Server, Ended::Undone, "WAL_MISSING", false),
            (Method::Archive, Ended::Undone, "FINDING", false),
        ] {
            let tenant = v1::EvacuatedTenant {
                method: method.into(),
                state: state.into(),
                reason: reason.to_owned(),
                ..Default::default()
            };
            assert_eq!(reload_warning(&tenant).is_some(), expected, "{tenant:?}");
        }
    }
}
