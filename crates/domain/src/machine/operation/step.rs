//! The steps of an operation. Each step has one goal. The step's assignee checks whether the goal is already met, does
//! the work if needed, and verifies the result.

use serde::{Deserialize, Serialize};

use crate::ids::Stamp;
use crate::machine::operation::{Executor, Goal};
use crate::values::Name;

/// One step of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    pub goal: Goal,
    pub addressee: StepAssignee,
    pub state: StepState,
    /// The number of the current attempt. A number is never reused in the same direction.
    pub attempt: u32,
    /// The number of the first attempt since the step was opened.
    pub first_attempt: u32,
    /// The highest attempt number used so far for undoing this step. If the undo is restarted, its attempt numbers
    /// continue from here.
    pub tried_back: u32,
    pub started: Option<Stamp>,
    pub ended: Option<Stamp>,
    pub proof: Vec<String>,
    pub error: String,
    /// The timeout of one attempt. For a step that reports progress, this limits the time without progress.
    pub timeout_ms: u64,
    #[serde(default, skip_serializing_if = "Executor::is_primary")]
    pub executor: Executor,
}

/// The component that runs a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum StepAssignee {
    /// The state machine itself, which completes the step as soon as the operation reaches it.
    Registry,
    /// The agent of a member.
    Agent(Name),
}

/// The state of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepState {
    Waiting,
    Open,
    Done,
    Failed,
    Undoing,
    Undone,
}

/// Whether an operation is running its steps or undoing them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Direction {
    Forward,
    Undo,
}

impl Step {
    /// A step that has not started.
    pub fn new(goal: Goal, addressee: StepAssignee) -> Step {
        Step {
            goal,
            addressee,
            state: StepState::Waiting,
            attempt: 0,
            first_attempt: 0,
            tried_back: 0,
            started: None,
            ended: None,
            proof: Vec::new(),
            error: String::new(),
            timeout_ms: goal.declaration().timeout_ms,
            executor: Executor::Primary,
        }
    }

    /// Begins the first forward attempt.
    pub fn open(&mut self, at: Stamp) {
        self.state = StepState::Open;
        self.attempt = 1;
        self.first_attempt = 1;
        self.started = Some(at);
        self.ended = None;
    }

    /// Begins the next attempt in the given direction.
    pub fn open_again(&mut self, at: Stamp, direction: Direction) {
        self.attempt += 1;
        if direction == Direction::Undo {
            self.tried_back = self.attempt;
        }
        self.started = Some(at);
    }

    /// Begins the next forward attempt, and resets the count of attempts.
    pub fn reopen(&mut self, at: Stamp) {
        self.state = StepState::Open;
        self.attempt += 1;
        self.first_attempt = self.attempt;
        self.started = Some(at);
        self.ended = None;
    }

    /// The number of attempts since the step was opened.
    pub fn tries(&self) -> u32 {
        self.attempt + 1 - self.first_attempt
    }

    /// Begins the undo, with an attempt number that has not been used.
    pub fn open_undo(&mut self, at: Stamp) {
        self.state = StepState::Undoing;
        self.attempt = self.tried_back + 1;
        self.first_attempt = self.attempt;
        self.tried_back = self.attempt;
        self.started = Some(at);
        self.ended = None;
    }
}
