//! Reads the tenant, the time limit and the start time from a step's order.

use std::time::{Duration, SystemTime};

use reeve_convert::time::length;
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_domain::TenantId;
use reeve_domain::machine::operation::Goal;
use reeve_domain::values::Cidr;
use reeve_proto::v1::StepOrder;

use super::outcome::StepFailure;

pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

pub(super) fn spec(order: &StepOrder) -> Result<TenantSpec, StepFailure> {
    let wire = order.tenant.as_ref().ok_or_else(|| StepFailure::failed("BAD_ORDER", "no tenant is given"))?;
    let id = TenantId::parse(&wire.tenant_id).map_err(|e| StepFailure::failed("BAD_ORDER", e))?;
    let allowlist = wire.allowlist_cidrs.iter().map(|c| Cidr::parse(c)).collect::<Result<Vec<_>, _>>();
    Ok(TenantSpec {
        id,
        slug: wire.slug.clone(),
        connection_limit: wire.connection_limit,
        allowlist: allowlist.map_err(|e| StepFailure::failed("BAD_ORDER", e))?,
        channel: wire.schema_channel.clone(),
        target_version: wire.schema_version,
        active_slot: if wire.active_slot == "b" { Slot::B } else { Slot::A },
        credential_version: wire.credential_version,
        locale: wire.locale.clone(),
        database_settings: wire.database_settings.clone().into_iter().collect(),
        large_objects: wire.large_objects,
    })
}

/// The name of the tenant's adopted database, if the step should use it. The steps that begin or end an adoption must
/// not: the database is not the tenant's yet, or is no longer. They go by the record on the server.
pub(super) fn adopted_name(goal: Goal, order: &StepOrder) -> Option<&str> {
    let begins_or_ends = matches!(
        goal,
        Goal::CreateRoles
            | Goal::TakeOverDatabase
            | Goal::ReturnDatabase
            | Goal::DropRoles
            | Goal::ProveAbsence
            | Goal::EraseTenant
    );
    let name = order.tenant.as_ref()?.adopted_database.as_str();
    (!begins_or_ends && !name.is_empty()).then_some(name)
}

/// How long the step may take.
pub(super) fn limit_of(order: &StepOrder) -> Duration {
    order.timeout.as_ref().and_then(length).unwrap_or(TIMEOUT_DEFAULT)
}

/// Waits until the time in the order's `not_before` field, which comes from the registry's clock. The wait is needed
/// because the registry sends the order for a retry a little early.
pub(super) async fn wait_until_due(order: &StepOrder) {
    let Some(due) = &order.not_before else {
        return;
    };
    let due = Duration::new(due.seconds.max(0) as u64, due.nanos.max(0) as u32);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    // Clocks may disagree, so cap the wait at the longest pause that the registry ever asks for.
    tokio::time::sleep(due.saturating_sub(now).min(Duration::from_secs(30))).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_that_begin_or_end_an_adoption_ignore_the_name_in_the_order() {
        let order = |name: &str| StepOrder {
            tenant: Some(reeve_proto::v1::TenantSpec {
                adopted_database: name.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        assert_eq!(adopted_name(Goal::Migrate, &order("")), None);
        for goal in [Goal::Migrate, Goal::SwapDatabase, Goal::SealDatabase, Goal::DropDatabase] {
            assert_eq!(adopted_name(goal, &order("Clinic A")), Some("Clinic A"), "{goal:?}");
        }
        for goal in [Goal::TakeOverDatabase, Goal::ReturnDatabase, Goal::DropRoles, Goal::ProveAbsence] {
            assert_eq!(adopted_name(goal, &order("Clinic A")), None, "{goal:?}");
        }
    }
}
