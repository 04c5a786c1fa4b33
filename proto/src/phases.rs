//! Groups the many steps of a move or an online import into a few phases, for the CLI and the console.

use crate::v1::operation::Kind;
use crate::v1::step::State;
use crate::v1::{Operation, Step};

const LABELS: [&str; 5] = ["prepare", "copy", "catch up", "switch", "clean up"];

/// Consecutive steps that are shown as one.
pub struct Phase<'a> {
    /// The phase's name for people. It may change between releases.
    pub label: &'static str,
    /// Never empty.
    pub steps: &'a [Step],
}

/// The phases of a move or an online import, in order. Empty for any other operation.
pub fn phases(operation: &Operation) -> Vec<Phase<'_>> {
    let kind = operation.kind();
    if kind == Kind::PlanMove || (kind != Kind::Move && operation.move_status.is_none()) {
        return Vec::new();
    }
    let (mut current, mut has_switched) = (0, false);
    let mut lengths = [0; LABELS.len()];
    for step in &operation.steps {
        // A step that begins no phase belongs to the phase of the step before it.
        let begins = match step.name.as_str() {
            _ if has_switched => 4,
            "finish_copy" | "swap_database" => 3,
            "follow_changes" | "receive_changes" => 2,
            "freeze_writes" | "take_backup" | "load_database" => 1,
            _ => 0,
        };
        current = usize::max(current, begins);
        lengths[current] += 1;
        has_switched |= matches!(step.name.as_str(), "switch_group" | "activate");
    }
    let (mut all, mut rest) = (Vec::new(), operation.steps.as_slice());
    for (label, length) in LABELS.into_iter().zip(lengths).filter(|(_, length)| *length > 0) {
        let (steps, later) = rest.split_at(length);
        all.push(Phase { label, steps });
        rest = later;
    }
    all
}

impl Phase<'_> {
    /// The state of the phase as a whole. It is `Done` only if all of its steps are.
    pub fn state(&self) -> State {
        let has = |state: &State| self.steps.iter().any(|step| step.state() == *state);
        let by_precedence = [State::Open, State::Undoing, State::Failed, State::Undone, State::Waiting];
        by_precedence.into_iter().find(has).unwrap_or(State::Done)
    }

    /// When its first step began.
    pub fn start_time(&self) -> Option<prost_types::Timestamp> {
        self.steps.first()?.start_time
    }

    /// When its last step ended.
    pub fn end_time(&self) -> Option<prost_types::Timestamp> {
        self.steps.last()?.end_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_of_a_move_or_an_online_import_is_in_one_phase() {
        for (kind, steps, expected) in [
            (
                Kind::Move,
                "plan_move probe take_backup load_database follow_changes finish_copy switch_group take_backup drop_roles",
                "prepare 2, copy 2, catch up 1, switch 2, clean up 2",
            ),
            (
                Kind::Move,
                "create_roles freeze_writes take_backup swap_database probe switch_group drop_roles",
                "prepare 1, copy 2, switch 3, clean up 1",
            ),
            (
                Kind::Onboard,
                "create_roles load_database receive_changes finish_copy probe activate",
                "prepare 1, copy 1, catch up 1, switch 3",
            ),
            (Kind::PlanMove, "plan_move", ""),
        ] {
            let step = |name: &str| Step { name: name.to_owned(), ..Step::default() };
            let operation = Operation {
                kind: kind.into(),
                steps: steps.split(' ').map(step).collect(),
                move_status: Some(Default::default()),
                ..Operation::default()
            };
            let all = phases(&operation);
            let found =
                Vec::from_iter(all.iter().map(|phase| format!("{} {}", phase.label, phase.steps.len())));
            assert_eq!(found.join(", "), expected);
        }
    }
}
