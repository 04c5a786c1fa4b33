//! Defines the commands about moves and evacuations. Applies each command to State, and describes it for authorization
//! and auditing.

use serde::{Deserialize, Serialize};

use super::online::{plan, switch};
use super::{evacuation, move_back, move_tenant};
use crate::cluster::version::{RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_5};
use crate::ids::Stamp;
use crate::machine::command::{Answer, Description, Effect, Requirement, on_fleet, on_tenant};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::slots;

/// A command about moves and evacuations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Command {
    Evacuate(evacuation::Start),
    AdvanceEvacuation(evacuation::Advance),
    CancelEvacuation(evacuation::Cancel),
    Move(move_tenant::Start),
    MoveBack(move_back::Start),
    PlanMove(move_tenant::Start),
    Switch(switch::Request),
    SetMoveHold(switch::SetHold),
}

impl Command {
    /// The stored name of each variant. The log has these commands under the same tag as the backup commands, so no
    /// backup command may have one of these names.
    pub const NAMES: [&'static str; 8] = [
        "Evacuate",
        "AdvanceEvacuation",
        "CancelEvacuation",
        "Move",
        "MoveBack",
        "PlanMove",
        "Switch",
        "SetMoveHold",
    ];

    pub(crate) fn apply(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
    ) -> Result<(Change, Answer), Refusal> {
        let drop_slots = matches!(&self, Command::MoveBack(order) if order.drop_slots);
        let change = match self {
            Command::Evacuate(order) => evacuation::start(state, at, actor, order),
            Command::AdvanceEvacuation(order) => evacuation::advance(state, at, &order),
            Command::CancelEvacuation(order) => evacuation::cancel(state, at, &order),
            Command::Move(order) => move_tenant::start(state, at, actor, order),
            Command::PlanMove(order) => plan::start(state, at, actor, order),
            Command::Switch(order) => switch::request(state, at, &order),
            Command::SetMoveHold(order) => switch::set_hold(state, at, &order),
            Command::MoveBack(order) => move_back::start(state, at, actor, order),
        }?;
        slots::record_acceptance(state, &change, drop_slots);
        let answer = Answer::of_change(&change);
        Ok((change, answer))
    }

    #[rustfmt::skip]
    pub fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::{ChangeTenant, DeleteTenant};
        match self {
            Command::Move(order) => {
                let effect = Effect::Relocates("tenant.move", order.to.as_ref());
                Description::new(RELEASE_0_1, "tenant.move", on_tenant(ChangeTenant, &order.tenant), effect)
                    .accepting(order.accept_differences)
                    .since_if(RELEASE_0_5, order.options.is_some_and(|options| options.needs_release_0_5()))
                    .detail(move || order.operation.to_string())
            }
            Command::PlanMove(order) =>
                Description::new(RELEASE_0_3, "tenant.plan_move", on_tenant(ChangeTenant, &order.tenant), Effect::Plain)
                    .accepting(order.accept_differences)
                    .since_if(RELEASE_0_5, order.options.is_some_and(|options| options.needs_release_0_5()))
                    .checked_as("tenant.plan_move")
                    .detail(move || order.operation.to_string()),
            Command::Switch(order) =>
                Description::new(RELEASE_0_3, "tenant.switch", on_tenant(ChangeTenant, &order.tenant), Effect::Plain)
                    .detail(move || if order.compare_only { "compare only" } else if order.force { "forced" } else { "" }.to_owned()),
            Command::SetMoveHold(order) => {
                let name = if order.hold { "move.hold" } else { "move.end_hold" };
                Description::new(RELEASE_0_3, name, Requirement::Agent(&order.agent), Effect::Plain)
                    .detail(move || format!("{} attempt {}", order.operation, order.attempt))
            }
            Command::MoveBack(order) => {
                let name = if order.compare_only { "backup.compare" } else { "tenant.move_back" };
                Description::new(RELEASE_0_2, name, on_tenant(DeleteTenant, &order.tenant), Effect::MovesBack(&order.tenant))
                    .since_if(RELEASE_0_5, order.drop_slots)
                    .accepting(order.accept_differences)
                    .since_if(RELEASE_0_5, order.refuses_reused_ids)
                    .detail(move || order.operation.to_string())
            }
            Command::Evacuate(order) => {
                let requirement = match order.plan {
                    evacuation::Plan::Drain { .. } | evacuation::Plan::Upgrade(_) => on_fleet(ChangeTenant),
                    evacuation::Plan::Recover(_) => on_fleet(DeleteTenant),
                };
                Description::new(RELEASE_0_2, order.plan.action(), requirement, Effect::Evacuates(order))
                    .accepting(order.accept_differences)
                    .since_if(RELEASE_0_5, order.options.is_some_and(|options| options.needs_release_0_5()))
                    .detail(move || order.group.to_string())
            }
            Command::AdvanceEvacuation(order) =>
                Description::new(RELEASE_0_2, "evacuation.advance", Requirement::Controller, Effect::Plain)
                    .detail(move || order.group.to_string()),
            Command::CancelEvacuation(order) =>
                Description::new(RELEASE_0_2, "evacuation.cancel", on_fleet(ChangeTenant), Effect::Evacuation(&order.group))
                    .detail(move || order.group.to_string()),
        }
    }
}
