//! Converts an evacuation, which is the drain, upgrade or recovery of a group.

use reeve_domain::State;
use reeve_domain::backup::deleted::marker;
use reeve_domain::machine::operation::{Goal, Status};
use reeve_domain::machine::stored_text;
use reeve_domain::relocation::evacuation::{Entry, Evacuation, Method, Plan, Progress};
use reeve_domain::relocation::former_slugs;
use reeve_domain::relocation::online::{self, plan};
use reeve_domain::relocation::unknown_databases;
use reeve_domain::relocation::upgrade::Check;
use reeve_domain::values::Name;

use crate::{operation, time};
use reeve_proto::v1::evacuated_tenant::{Method as WireMethod, State as WireState};
use reeve_proto::{error, v1};

/// A warning for a tenant that is recovered after the registry itself was restored from a backup. The restored
/// registry does not know of later moves, so the tenant may have newer data in another group.
const MAY_HAVE_MOVED: &str = "the tenant was restored from its last backup. If the tenant moved to another \
    group after the registry's backup, that group has newer rows";

/// Converts an evacuation, including the progress of each tenant.
pub fn evacuation(state: &State, group: &Name, from: &Evacuation) -> v1::Evacuation {
    let (kind, to) = match &from.plan {
        Plan::Drain { to, .. } => (v1::evacuation::Kind::Drain, to.as_ref()),
        Plan::Recover(recovery) => (v1::evacuation::Kind::Recover, Some(&recovery.to)),
        Plan::Upgrade(upgrade) => (v1::evacuation::Kind::Upgrade, Some(&upgrade.to)),
    };
    let running = from.tenants.iter().filter(|e| e.progress == Progress::Running);
    let mut operations = running.filter_map(|entry| state.operations.get(entry.operation.as_ref()?));
    let stuck = operations.find(|o| from.awaits_server() && o.status == Status::Stuck && !o.has_ended());
    let steps_of = |entry: &Entry| {
        let operation = entry.operation.as_ref().and_then(|id| state.operations.get(id));
        operation.into_iter().flat_map(|operation| operation.steps.iter())
    };
    // When an entire server is restored, only one tenant's operation runs the `RestoreServer` step. The warnings of
    // that step apply to every tenant on the server.
    let shared = from.tenants.iter().flat_map(steps_of);
    let shared: Vec<_> = shared.filter(|step| step.goal == Goal::RestoreServer).collect();
    let may_have_moved = unknown_databases::is_search_needed(state)
        && from.survey.is_none()
        && matches!(&from.plan, Plan::Recover(recovery) if recovery.method != Method::Backup);
    let warnings = |entry: &Entry| match (&entry.progress, entry.method) {
        (Progress::Done, Method::Server) => {
            operation::warnings(shared.iter().copied().chain(steps_of(entry)))
        }
        (Progress::Done, Method::Backup) if may_have_moved => {
            let mut all = operation::warnings(steps_of(entry));
            all.push(MAY_HAVE_MOVED.to_owned());
            all
        }
        (Progress::Done, _) => operation::warnings(steps_of(entry)),
        _ => Vec::new(),
    };
    v1::Evacuation {
        group: group.to_string(),
        kind: kind as i32,
        to: to.map(ToString::to_string).unwrap_or_default(),
        actor: from.actor.clone(),
        create_time: Some(time::timestamp(from.started)),
        end_time: from.ended.map(time::timestamp),
        tenants: from
            .tenants
            .iter()
            .enumerate()
            .map(|(index, entry)| {
                let (obstacles, expected_offline_pause_ms) = move_plan(state, group, from, entry);
                v1::EvacuatedTenant {
                    obstacles,
                    expected_offline_pause_ms,
                    ..tenant(state, from, index, entry, warnings(entry))
                }
            })
            .collect(),
        checks: from.checks.iter().map(check).collect(),
        per_tenant_reason: from.why_not_server.clone().unwrap_or_default(),
        unknown_databases: unknown(state, from),
        archive_listed: unknown_databases::is_listed(from),
        registry_restored: state.was_restored(),
        stuck_operation_id: stuck.map(|o| o.id.to_string()).unwrap_or_default(),
    }
}

fn unknown(state: &State, from: &Evacuation) -> Vec<v1::UnknownDatabase> {
    let all = from.listing.iter().flat_map(|listing| &listing.unknown);
    all.filter(|(id, _)| !state.tombstones.contains_key(*id))
        .map(|(id, kept_on)| {
            let elsewhere = unknown_databases::tenant_in_use(state, id);
            let former = former_slugs::of(state, id);
            v1::UnknownDatabase {
                former_slug_taken: (state.tenants.values())
                    .any(|other| other.id != *id && Some(&other.slug) == former.as_ref()),
                former_slug: former.map(|slug| slug.to_string()).unwrap_or_default(),
                name: id.to_string(),
                group: kept_on.as_ref().map(ToString::to_string).unwrap_or_default(),
                slug: elsewhere.map(|tenant| tenant.slug.to_string()).unwrap_or_default(),
            }
        })
        .collect()
}

/// The reasons why a tenant cannot be moved online, and how long an offline move would pause the tenant.
fn move_plan(
    state: &State,
    group: &Name,
    evacuation: &Evacuation,
    entry: &Entry,
) -> (Vec<String>, Option<u64>) {
    if matches!(evacuation.plan, Plan::Recover(_)) {
        return (Vec::new(), None);
    }
    let operation = entry.operation.as_ref().and_then(|id| state.operations.get(id));
    if let Some(known) = operation.and_then(|operation| online::of(operation)) {
        let obstacles = known.plan.as_ref().map(|plan| plan.obstacles.clone());
        return (obstacles.unwrap_or_default(), known.offline_pause_ms);
    }
    let wants_online = evacuation.options.is_some_and(|options| !options.offline);
    let is_ahead = entry.progress == Progress::Waiting || entry.method == Method::Trial;
    let to = entry.to.as_ref().filter(|_| wants_online && is_ahead);
    (
        to.map_or_else(Vec::new, |to| plan::obstacles(state, group, to)),
        plan::offline_pause_ms(state, &entry.tenant, entry.measured_bytes),
    )
}

fn check(from: &Check) -> v1::evacuation::Check {
    v1::evacuation::Check { name: from.name.clone(), warning: from.is_warning, detail: from.detail.clone() }
}

fn tenant(
    registry: &State,
    evacuation: &Evacuation,
    index: usize,
    from: &Entry,
    mut warnings: Vec<String>,
) -> v1::EvacuatedTenant {
    if from.progress == Progress::Done {
        warnings.extend(from.warnings.iter().map(|warning| stored_text::message(warning)));
    }
    let (state, reason, error) = match (&from.progress, &evacuation.stopped) {
        (Progress::Waiting, Some(why)) => (WireState::Skipped, "", why.clone()),
        (Progress::Waiting, None) => (WireState::Waiting, "", String::new()),
        (Progress::Running, _) => (WireState::Running, "", String::new()),
        (Progress::Done, _) => (WireState::Done, "", String::new()),
        (Progress::Deleted { is_erased: false }, _) => {
            let next = former_slugs::reclaim_advice(registry, &from.slug).unwrap_or_else(|| {
                let undelete = format!("`reeve tenant undelete {}` restores its last backup", from.tenant);
                match former_slugs::unrecorded_warning(registry, &from.slug) {
                    Some(warning) => format!("{undelete}; {warning}"),
                    None => undelete,
                }
            });
            (
                WireState::Deleted,
                marker::DELETED,
                format!("it was deleted after the registry's backup; {next}"),
            )
        }
        (Progress::Deleted { is_erased: true }, _) => {
            let next = format!("`reeve tenant erase {}` records the erasure again", from.tenant);
            (WireState::Deleted, marker::ERASED, format!("it was erased after the registry's backup; {next}"))
        }
        (Progress::Refused(refusal), _) => {
            (WireState::Refused, error::reason_name(crate::reason(refusal)), refusal.to_string())
        }
        (Progress::Failed { is_undone, reason, detail }, _) => {
            let state = if *is_undone { WireState::Undone } else { WireState::Stuck };
            (state, reason.as_str(), detail.clone())
        }
    };
    let method = match from.method {
        Method::Move => WireMethod::Move,
        Method::Server => WireMethod::Server,
        Method::Archive => WireMethod::Archive,
        Method::Backup => WireMethod::Backup,
        Method::Trial => WireMethod::Trial,
    };
    v1::EvacuatedTenant {
        tenant_id: from.tenant.to_string(),
        slug: from.slug.to_string(),
        state: state as i32,
        method: method as i32,
        wave: match &evacuation.plan {
            Plan::Upgrade(upgrade) => upgrade.wave(index),
            Plan::Drain { .. } | Plan::Recover(_) => 0,
        },
        to_group: from.to.as_ref().map(ToString::to_string).unwrap_or_default(),
        operation_id: from.operation.as_ref().map(ToString::to_string).unwrap_or_default(),
        data_time: from.data_time.filter(|_| error.is_empty()).map(time::timestamp),
        reason: reason.to_owned(),
        error: stored_text::message(&error),
        warnings,
        ..Default::default()
    }
}
