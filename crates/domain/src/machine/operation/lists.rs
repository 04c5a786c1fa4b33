//! The runs of steps that several operations share, and the steps of the operations that have no task.
//!
//! The state machine builds an operation's steps from these lists when it applies a command. A change to a list
//! therefore needs a new cluster version.

use super::{Executor, Goal, Kind, Step};
use crate::values::Name;

/// Gives a tenant an empty database that accepts its logins.
pub(crate) const CREATE: &[Goal] = &[Goal::CreateRoles, Goal::CreateDatabase, Goal::AddHbaRules];
/// Verifies that the tenant can log in, and that it is isolated.
pub(crate) const CHECK: &[Goal] = &[Goal::Probe, Goal::Audit];
/// Removes a tenant's roles, once its database is gone or given back, and then the tenant itself.
pub(crate) const RELEASE: &[Goal] = &[Goal::DropRoles, Goal::ProveAbsence, Goal::Release];
/// Takes a tenant off the group that it has moved from.
pub(crate) const LEAVE: &[Goal] = &[Goal::RemoveHbaRules, Goal::RetireDatabase, Goal::DropRoles];

/// The given steps, followed by the checks and the tenant's activation.
pub(crate) fn then_activate(first: &[&[Goal]]) -> Vec<Goal> {
    join(&[&join(first), CHECK, &[Goal::Activate]])
}

/// Removes a tenant with its database. The steps in `before_drop` run once the tenant's logins are refused.
pub(crate) fn remove(before_drop: &[Goal]) -> Vec<Goal> {
    join(&[&[Goal::RemoveHbaRules], before_drop, &[Goal::DropDatabase], RELEASE])
}

/// Creates a tenant that never becomes active, runs the given steps on it, and removes it.
pub(crate) fn on_scratch_tenant(steps: &[&[Goal]]) -> Vec<Goal> {
    join(&[CREATE, &join(steps), &remove(&[])])
}

pub(crate) fn join(parts: &[&[Goal]]) -> Vec<Goal> {
    parts.concat()
}

/// Assigns each step to the primary of the tenant's group.
pub(crate) fn on_primary(goals: Vec<Goal>) -> Vec<(Goal, Executor)> {
    goals.into_iter().map(|goal| (goal, Executor::Primary)).collect()
}

/// Assigns each run of steps to the primary of the group beside it.
pub(crate) fn on_primaries(parts: &[(&[Goal], &Name)]) -> Vec<(Goal, Executor)> {
    let mut steps = Vec::new();
    for (goals, group) in parts {
        steps.extend(goals.iter().map(|goal| (*goal, Executor::PrimaryOf((*group).clone()))));
    }
    steps
}

/// The steps for a kind of operation, in order.
pub fn steps(kind: Kind, agent: &Name) -> Vec<Step> {
    let goals = match kind {
        Kind::Onboard => then_activate(&[CREATE, &[Goal::Migrate, Goal::Seed]]),
        Kind::Offboard => remove(&[]),
        Kind::Scan => vec![Goal::Audit, Goal::Probe],
        Kind::Allow => vec![Goal::UpdateHbaRules, Goal::SaveAllowlist],
        Kind::Rotate => {
            vec![Goal::PrepareLogin, Goal::PublishCredential, Goal::DrainClients, Goal::RetireLogin]
        }
        // The other kinds choose their steps when they start.
        _ => Vec::new(),
    };
    goals.into_iter().map(|goal| Step::new(goal, goal.assignee(agent))).collect()
}
