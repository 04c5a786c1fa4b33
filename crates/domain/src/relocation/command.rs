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
        let drop_slots = matches!(&self, Command::MoveBack(command) if command.drop_slots);
        let change = match self {
            Command::Evacuate(command) => evacuation::start(state, at, actor, command),
            Command::AdvanceEvacuation(command) => evacuation::advance(state, at, &command),
            Command::CancelEvacuation(command) => evacuation::cancel(state, at, &command),
            Command::Move(command) => move_tenant::start(state, at, actor, command),
            Command::PlanMove(command) => plan::start(state, at, actor, command),
            Command::Switch(command) => switch::request(state, at, &command),
            Command::SetMoveHold(command) => switch::set_hold(state, at, &command),
            Command::MoveBack(command) => move_back::start(state, at, actor, command),
        }?;
        slots::record_acceptance(state, &change, drop_slots);
        let answer = Answer::of_change(&change);
        Ok((change, answer))
    }

    #[rustfmt::skip]
    pub fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::{ChangeTenant, DeleteTenant};
        match self {
            Command::Move(command) => {
                let effect = Effect::Relocates("tenant.move", command.to.as_ref());
                Description::new(RELEASE_0_1, "tenant.move", on_tenant(ChangeTenant, &command.tenant), effect)
                    .accepting(command.accept_differences)
                    .since_if(RELEASE_0_5, command.options.is_some_and(|options| options.needs_release_0_5()))
                    .detail(move || command.operation.to_string())
            }
            Command::PlanMove(command) =>
                Description::new(RELEASE_0_3, "tenant.plan_move", on_tenant(ChangeTenant, &command.tenant), Effect::Plain)
                    .accepting(command.accept_differences)
                    .since_if(RELEASE_0_5, command.options.is_some_and(|options| options.needs_release_0_5()))
                    .checked_as("tenant.plan_move")
                    .detail(move || command.operation.to_string()),
            Command::Switch(command) =>
                Description::new(RELEASE_0_3, "tenant.switch", on_tenant(ChangeTenant, &command.tenant), Effect::Plain)
                    .detail(move || if command.compare_only { "compare only" } else if command.force { "forced" } else { "" }.to_owned()),
            Command::SetMoveHold(command) => {
                let name = if command.hold { "move.hold" } else { "move.end_hold" };
                Description::new(RELEASE_0_3, name, Requirement::Agent(&command.agent), Effect::Plain)
                    .detail(move || format!("{} attempt {}", command.operation, command.attempt))
            }
            Command::MoveBack(command) => {
                let name = if command.compare_only { "backup.compare" } else { "tenant.move_back" };
                Description::new(RELEASE_0_2, name, on_tenant(DeleteTenant, &command.tenant), Effect::MovesBack(&command.tenant))
                    .since_if(RELEASE_0_5, command.drop_slots)
                    .accepting(command.accept_differences)
                    .since_if(RELEASE_0_5, command.refuses_reused_ids)
                    .detail(move || command.operation.to_string())
            }
            Command::Evacuate(command) => {
                let requirement = match command.plan {
                    evacuation::Plan::Drain { .. } | evacuation::Plan::Upgrade(_) => on_fleet(ChangeTenant),
                    evacuation::Plan::Recover(_) => on_fleet(DeleteTenant),
                };
                Description::new(RELEASE_0_2, command.plan.action(), requirement, Effect::Evacuates(command))
                    .accepting(command.accept_differences)
                    .since_if(RELEASE_0_5, command.options.is_some_and(|options| options.needs_release_0_5()))
                    .detail(move || command.group.to_string())
            }
            Command::AdvanceEvacuation(command) =>
                Description::new(RELEASE_0_2, "evacuation.advance", Requirement::Controller, Effect::Plain)
                    .detail(move || command.group.to_string()),
            Command::CancelEvacuation(command) =>
                Description::new(RELEASE_0_2, "evacuation.cancel", on_fleet(ChangeTenant), Effect::Evacuation(&command.group))
                    .detail(move || command.group.to_string()),
        }
    }
}
