//! The result of a recovery for one tenant.

use reeve_client::v1::{self, EvacuatedTenant, evacuated_tenant};
use serde::{Deserialize, Serialize};

use crate::commands::group::evacuation;
use crate::output::time;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub state: State,
    /// "server", "archive" or "backup".
    pub method: String,
    /// The tenant has everything that was committed by this time. With the state `expected`, the time is an estimate.
    pub data_time: String,
    pub operation: String,
    /// The error's code, for use with `reeve explain`. Empty if the recovery stopped before it reached this tenant.
    pub reason: String,
    pub error: String,
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Recovered,
    /// A dry run predicts that the tenant will be recovered.
    Expected,
    /// The tenant was deleted after the registry's backup was taken, or an operator has deleted it instead of
    /// recovering it.
    Deleted,
    /// The tenant's operation needs an operator.
    Stuck,
    #[default]
    NotRecovered,
}

impl Outcome {
    pub(super) fn of(tenant: &EvacuatedTenant) -> Outcome {
        Outcome {
            state: match tenant.state() {
                evacuated_tenant::State::Done => State::Recovered,
                evacuated_tenant::State::Deleted => State::Deleted,
                evacuated_tenant::State::Stuck => State::Stuck,
                _ => State::NotRecovered,
            },
            method: evacuation::method_of(tenant),
            data_time: time(tenant.data_time),
            operation: tenant.operation_id.clone(),
            reason: tenant.reason.clone(),
            error: evacuation::error_of(tenant),
            warnings: tenant.warnings.clone(),
        }
    }

    pub(super) fn expected(method: &str, data_time: String) -> Outcome {
        Outcome { state: State::Expected, method: method.to_owned(), data_time, ..Outcome::default() }
    }

    /// The outcome for a tenant that an operator has recovered, reclaimed or deleted with another command. `now` is
    /// the tenant's current record in the registry. Returns `None` if the tenant is still on the group `from`, or is
    /// neither active nor suspended.
    pub(super) fn by_hand(now: Option<&v1::Tenant>, from: &str) -> Option<Outcome> {
        let Some(tenant) = now.filter(|tenant| tenant.state() != v1::tenant::State::Deleted) else {
            return Some(Outcome::deleted("it is no longer in the registry".to_owned()));
        };
        let has_left = tenant.placement.as_ref().is_some_and(|placement| placement.group != from);
        let has_database = matches!(tenant.state(), v1::tenant::State::Active | v1::tenant::State::Suspended);
        (has_left && has_database).then(|| Outcome { state: State::Recovered, ..Outcome::default() })
    }

    pub(super) fn deleted(error: String) -> Outcome {
        Outcome { state: State::Deleted, error, ..Outcome::default() }
    }

    pub(super) fn failed(error: String) -> Outcome {
        Outcome { error, ..Outcome::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_counts_as_recovered_by_hand_once_it_has_a_database_on_another_group() {
        let on = |group: &str, state: v1::tenant::State| v1::Tenant {
            state: state.into(),
            placement: Some(v1::Placement { group: group.to_owned(), ..Default::default() }),
            ..Default::default()
        };
        for (now, expected) in [
            (Some(on("vn-1", v1::tenant::State::Active)), None),
            (Some(on("vn-2", v1::tenant::State::Provisioning)), None),
            (Some(on("vn-2", v1::tenant::State::Active)), Some(State::Recovered)),
            (None, Some(State::Deleted)),
        ] {
            assert_eq!(Outcome::by_hand(now.as_ref(), "vn-1").map(|outcome| outcome.state), expected);
        }
    }
}
