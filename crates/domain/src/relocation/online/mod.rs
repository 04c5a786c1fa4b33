//! The state of an online move, which copies a tenant while writes continue. An online import works in a similar way,
//! and uses the same state.
//!
//! ```text
//! source: plan_move ─(an obstacle)─► the steps of an offline move, if that is allowed
//! target:   └─► roles, an empty database, HBA rules, checks
//! source:         └─► publish_changes ─► take_backup            follow_changes ─┐   the pause begins
//! target:                                  └─► load ─► admit_changes ─┘         └─► finish_copy
//!                     switch_group: the pause ends, and there is no way back ◄───────┘
//! source:               └─► unpublish_changes ─► take_backup ─► the same cleanup as in an offline move
//! ```
//! During the pause, the source is "closed", which means that it refuses the tenant's writes. If the move is undone,
//! the steps on the source are reversed first. The source therefore accepts writes again even if the target is down.

pub mod loadable;
pub(crate) mod other_operations;
pub mod plan;
pub(crate) mod supervise;
pub mod switch;

use serde::{Deserialize, Serialize};

use self::plan::Plan;
use self::switch::{Closed, Hold};
use crate::backup::take::Take;
use crate::consequence::Kind;
use crate::ids::{OperationId, Stamp};
use crate::machine::operation::{Goal, Operation, Task};
use crate::machine::refusal::Refusal;
use crate::values::Name;

/// The default time that a switch waits for open transactions.
pub const TRANSACTION_WAIT_MS: u64 = 2_000;

/// How a tenant is to be moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    pub offline: bool,
    pub max_pause_ms: Option<u64>,
    pub switch_mode: SwitchMode,
    /// `None`: [`TRANSACTION_WAIT_MS`].
    pub transaction_wait_ms: Option<u64>,
    /// Never move offline, not even a suspended tenant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub online_only: bool,
    /// The target may run a newer major version of PostgreSQL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_major_upgrade: bool,
    /// The target may lack the point-in-time recovery that the source has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_no_pitr: bool,
    /// The tenant may lose the parts of its profile that the target cannot take.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_other_settings: bool,
    /// The move may be offline if it cannot be online. Before cluster version 13, every move may.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_offline: bool,
    /// The replication slots of the source's database may be dropped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_slots: bool,
}

/// When the switch may begin. In every mode, the copy must first have caught up with the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchMode {
    /// Inside the maintenance window, if there is one.
    #[default]
    Automatic,
    /// When an operator asks for it.
    Manual,
    Now,
}

/// The additional state of an online move. A move that has fallen back to offline keeps this state, so that its plan
/// can still be shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Online {
    pub options: Options,
    pub plan: Option<Plan>,
    /// The expected pause of an offline move.
    pub offline_pause_ms: Option<u64>,
    /// The backup that the copy is loaded from. It lacks the later changes, so `reeve tenant move-back` must not use
    /// it.
    pub first: Option<Take>,
    /// The SCRAM verifier for the password of the move's temporary login. The field is cleared once the target has
    /// received the verifier.
    pub verifier: String,
    /// The position in the source's WAL at which the backup `first` was taken.
    pub start_lsn: u64,
    pub is_switch_requested: bool,
    pub is_switch_forced: bool,
    /// How often an operator has asked to repeat the comparison of the copy with its source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparisons_requested: Option<u32>,
    pub hold: Option<Hold>,
    pub closed: Option<Closed>,
    pub switched: Option<Stamp>,
    /// When an import's client closed the source. An import has no hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_closed: Option<Stamp>,
}

/// The phase of an online move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    Preparing,
    Copying,
    Loading,
    CatchingUp,
    Comparing,
    Ready,
    Switching,
    CleaningUp,
}

/// An agent's progress report for a move. It is sent with heartbeats, and is never written to the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveProgress {
    pub phase: Option<Phase>,
    pub done_bytes: u64,
    pub total_bytes: u64,
    pub lag_bytes: Option<u64>,
    pub lag_ms: Option<u64>,
    pub remaining_ms: Option<u64>,
    pub waiting_for: String,
    pub switch_attempts: u32,
    pub applied_rows: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
}

/// The last comparison of a copy with its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Comparison {
    /// When it began, in microseconds since the Unix epoch.
    pub micros: Option<i64>,
    /// `Online::comparisons_requested` when it began.
    pub request: u32,
    pub results: Vec<String>,
}

impl Options {
    /// The options of a command. A command without options asks for an offline move.
    pub(super) fn or_offline(options: Option<Options>) -> Options {
        options.unwrap_or(Options { offline: true, ..Options::default() })
    }

    /// Whether the move may have a consequence of this kind.
    pub fn allows(&self, kind: Kind) -> bool {
        let kinds = [
            (Kind::MajorUpgrade, self.allow_major_upgrade),
            (Kind::NoPitr, self.allow_no_pitr),
            (Kind::OtherSettings, self.allow_other_settings),
            (Kind::Offline, self.offline || self.allow_offline),
            (Kind::SlotLoss, self.drop_slots),
        ];
        kinds.contains(&(kind, true))
    }

    pub(crate) fn needs_release_0_5(&self) -> bool {
        self.allow_other_settings || self.allow_offline || self.drop_slots
    }

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if self.offline && self.online_only {
            let why = "a move cannot be both offline and online only; leave out one of the two";
            return Err(Refusal::field("options.online_only", why));
        }
        match self.offline && self.switch_mode == SwitchMode::Manual {
            true => Err(Refusal::field(
                "options.switch_mode",
                "an offline move cannot wait for a manual switch; leave out one of the two",
            )),
            false => Ok(()),
        }
    }
}

impl Online {
    pub(crate) fn new(options: Options) -> Box<Online> {
        Box::new(Online { options, ..Online::default() })
    }

    /// The measured length of the pause. The pause begins when clients start to delay new transactions, or when an
    /// import closes its source. It ends at the switch.
    pub fn paused_ms(&self) -> Option<u64> {
        let began = self.source_closed.or(self.hold.map(|hold| hold.since))?;
        Some(self.switched?.millis_since(began))
    }
}

/// The operation's [`Online`] state. Three kinds of operation have this state: a move that was started with options,
/// the planning of a move, and an online import.
pub fn of(operation: &Operation) -> Option<&Online> {
    match operation.task.as_deref()? {
        Task::Move(task) => task.online.as_deref(),
        Task::PlanMove(task) => Some(&*task.online),
        Task::Restore(restore) => restore.follow.as_deref(),
        _ => None,
    }
}

fn of_mut(operation: &mut Operation) -> Option<&mut Online> {
    match operation.task.as_deref_mut()? {
        Task::Move(task) => task.online.as_deref_mut(),
        Task::Restore(restore) => restore.follow.as_deref_mut(),
        _ => None,
    }
}

/// The source and target groups, if the operation is a move or plans a move.
pub fn groups(operation: &Operation) -> Option<(&Name, &Name)> {
    match operation.task.as_deref()? {
        Task::Move(task) => Some((&task.from, &task.to)),
        Task::PlanMove(task) => Some((&task.from, &task.to)),
        _ => None,
    }
}

/// Whether the operation is at a step that applies the source's changes to the copy. Such a step may run for days.
pub fn is_following(operation: &Operation) -> bool {
    operation.is_running(Goal::FollowChanges) || operation.is_running(Goal::ReceiveChanges)
}

/// The name of a move's slot and publication.
pub fn slot_name(operation: &OperationId) -> String {
    format!("reeve_move_{}", operation.digits())
}
