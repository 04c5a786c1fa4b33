//! Returns the counts of a tenant's errors, and the errors of a rollout's canaries. The agents hold the counts.

use std::time::Duration;

use reeve_convert::{BadField, errors as convert, time};
use reeve_domain::schema::migration::rollout::{Rollout, Watched};
use reeve_domain::tenant::errors::{KEPT_MS, NO_LOG};
use reeve_domain::{Stamp, State};
use reeve_proto::v1;
use tonic::Status;

use super::state_if_leader;
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::lookup;
use crate::api::services::migration::rollouts;
use crate::controllers::{ask_for_errors, compare_errors, tenant_errors, wall};
use crate::policy;

/// The wait for agents ends this long before the call's deadline, so that the response reaches the caller in time.
const MARGIN: Duration = Duration::from_millis(300);

pub(super) async fn of_tenant(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::GetErrorCountsRequest,
) -> Result<v1::GetErrorCountsResponse, Status> {
    lookup::check_short_text("tenant", &wire.tenant)?;
    let kept = Duration::from_millis(KEPT_MS);
    let period = wire.period.as_ref().map_or(Some(kept), time::length);
    let period =
        period.filter(|period| (Duration::from_secs(1)..=kept).contains(period)).ok_or_else(|| {
            BadField::new("period", "must be 1 second to 24 hours; agents keep no older counts")
        })?;
    let Some(state) = state_if_leader(ctx, call).await? else {
        return ctx.at_leader(call, wire, |_| false).await;
    };
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    let tenant = lookup::tenant(&state, &grant, "tenant", &wire.tenant)?;
    let group = state.group(&tenant.placement.group).map_err(|refusal| reeve_convert::refusal(&refusal))?;
    let since = Stamp(wall().0.saturating_sub(period.as_millis() as u64));
    let deadline = call.deadline - MARGIN;
    if let Some(member) = group.primary_member().filter(|_| state.is_external(&group.name)) {
        let answer = ask_for_errors(&ctx.node, &state, member, tenant, since, deadline).await;
        return Ok(v1::GetErrorCountsResponse {
            not_available: NO_LOG.to_owned(),
            counters: answer.ok().and_then(|answer| answer.counters),
            ..Default::default()
        });
    }
    let found = tenant_errors(&ctx.node, &state, tenant, since, deadline).await;
    let not_checked = found.not_checked.iter().map(|(member, reason)| v1::UncheckedMember {
        member: member.to_string(),
        reason: (*reason).to_owned(),
    });
    Ok(v1::GetErrorCountsResponse {
        errors: found.since.iter().map(convert::count).collect(),
        since_time: found.counted_from.map(|from| time::timestamp(from.max(since))),
        members_not_checked: not_checked.collect(),
        ..Default::default()
    })
}

pub(super) async fn of_rollout(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::GetRolloutErrorsRequest,
) -> Result<v1::GetRolloutErrorsResponse, Status> {
    rollouts::check_name(&wire.rollout)?;
    let Some(state) = state_if_leader(ctx, call).await? else {
        return ctx.at_leader(call, wire, |_| false).await;
    };
    let (watched, canaries) = watched(&state, rollouts::find_visible(&state, call, &wire.rollout)?);
    let compared = compare_errors(&ctx.node, &state, watched, call.deadline - MARGIN).await;
    let shown = compared.iter().enumerate();
    let shown =
        shown.filter(|(index, one)| *index < canaries || one.top.is_some() || one.not_checked.is_some());
    Ok(v1::GetRolloutErrorsResponse { tenants: shown.map(|(_, one)| convert::comparison(one)).collect() })
}

/// The tenants to compare, and the number of canaries. The canaries come first.
fn watched<'a>(state: &'a State, rollout: &'a Rollout) -> (Vec<Watched<'a>>, usize) {
    let mut all = rollout.watched_canaries(state);
    all.retain(|one| one.is_comparable(wall()));
    let canaries = all.len();
    if rollout.watches() {
        for one in rollout.watched_before_wave(state) {
            if one.is_comparable(wall()) && all.iter().all(|known| known.tenant.id != one.tenant.id) {
                all.push(one);
            }
        }
    }
    (all, canaries)
}
