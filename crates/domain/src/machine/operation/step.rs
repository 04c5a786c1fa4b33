//! The steps of an operation. Each step has one goal. The step's assignee checks whether the goal is already met, does
//! the work if needed, and verifies the result.

use serde::{Deserialize, Serialize};

use crate::ids::Stamp;
use crate::machine::operation::{Executor, Kind};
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

/// The condition that a step makes true.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    CreateRoles,
    CreateDatabase,
    OpenDoors,
    Migrate,
    Seed,
    Probe,
    Activate,
    CloseDoors,
    DropDatabase,
    DropRoles,
    ProveAbsence,
    Release,
    /// The isolation check has found nothing that would prevent admitting the tenant.
    Audit,
    /// The HBA rules admit only the new allowlist.
    ChangeDoors,
    /// The registry has stored the new allowlist in the `Tenant`.
    KeepDoors,
    /// A tenant has two logins, and uses one at a time. The unused login accepts the next password.
    PrepareLogin,
    /// The next password has become the current password.
    PublishCredential,
    /// No client holds an earlier password, or the grace period is over.
    DrainClients,
    /// The former login is disabled and has no sessions.
    RetireLogin,
    /// The backup is in its store, and has been verified.
    TakeBackup,
    VerifyBackup,
    DeleteBackups,
    /// A side database is loaded and verified. A side database is a second database for the tenant, under another name.
    LoadDatabase,
    /// A side database has replaced the tenant's database. The replaced database is kept.
    SwapDatabase,
    DropSideDatabase,
    /// The operation's actor has received a dump.
    ExportDatabase,
    /// One more migration file is applied to the tenant's database.
    ChangeSchema,
    CheckDrift,
    /// PostgreSQL refuses the tenant's writes, and serves its reads.
    FreezeWrites,
    /// Nothing has been written since `FreezeWrites`, and writes are still impossible.
    ConfirmFreeze,
    /// The tenant is placed on the group that it moves to.
    SwitchGroup,
    /// After a move, the tenant's old database is kept under another name, and no longer depends on the tenant's roles.
    RetireDatabase,
    /// The tenant's database is compared with a backup, and the differences are listed in `Step::proof`.
    CompareBackup,
    /// A lost group's server is restored, and its WAL is replayed. The restored server exists alongside the target
    /// group's current server.
    RestoreServer,
    /// The target group runs the restored server instead of its previous server.
    ReplaceServer,
    /// The tenant's database in the restored server accepts the password that the registry has for the tenant.
    AdoptDatabase,
    /// The caller's migration command has run on the database.
    RunCommand,
    /// A deleted tenant's data is gone from this step's server and stores.
    EraseTenant,
    /// The source is inspected for obstacles to an online move.
    PlanMove,
    /// The source publishes the tenant's changes.
    PublishChanges,
    /// The move's replication slot and publication are gone from the source.
    UnpublishChanges,
    /// The copy on the target has a temporary login and a start position for applying the source's changes.
    AdmitChanges,
    /// The source database is closed, and all of the source's changes are applied to the copy.
    FollowChanges,
    /// The copy has become the tenant's database on the target.
    FinishCopy,
    /// The client that runs an import has applied all changes from the source to the copy.
    ReceiveChanges,
    /// The tenant's tables are vacuumed, analyzed or reindexed.
    Maintain,
    /// The registry knows which tenant databases a lost group's WAL archive holds.
    ListArchive,
    /// An existing database belongs to the tenant's roles and is in service. Its old logins work as before.
    TakeOverDatabase,
    /// An adopted database refuses its old logins, and they have no sessions.
    SealDatabase,
    /// An adopted database has its former owners and grants, and nothing of Reeve's.
    ReturnDatabase,
    /// The target of an undone move has none of the tenant's roles, HBA rules or copied data.
    RemoveCopy,
    /// The tenant's database has the settings that an operator has asked for.
    ChangeSettings,
}

impl Goal {
    /// Every goal.
    pub const ALL: [Goal; 52] = [
        Goal::CreateRoles,
        Goal::CreateDatabase,
        Goal::OpenDoors,
        Goal::Migrate,
        Goal::Seed,
        Goal::Probe,
        Goal::Activate,
        Goal::CloseDoors,
        Goal::DropDatabase,
        Goal::DropRoles,
        Goal::ProveAbsence,
        Goal::Release,
        Goal::Audit,
        Goal::ChangeDoors,
        Goal::KeepDoors,
        Goal::PrepareLogin,
        Goal::PublishCredential,
        Goal::DrainClients,
        Goal::RetireLogin,
        Goal::TakeBackup,
        Goal::VerifyBackup,
        Goal::DeleteBackups,
        Goal::LoadDatabase,
        Goal::SwapDatabase,
        Goal::DropSideDatabase,
        Goal::ExportDatabase,
        Goal::ChangeSchema,
        Goal::CheckDrift,
        Goal::FreezeWrites,
        Goal::ConfirmFreeze,
        Goal::SwitchGroup,
        Goal::RetireDatabase,
        Goal::CompareBackup,
        Goal::RestoreServer,
        Goal::ReplaceServer,
        Goal::AdoptDatabase,
        Goal::RunCommand,
        Goal::EraseTenant,
        Goal::PlanMove,
        Goal::PublishChanges,
        Goal::UnpublishChanges,
        Goal::AdmitChanges,
        Goal::FollowChanges,
        Goal::FinishCopy,
        Goal::ReceiveChanges,
        Goal::Maintain,
        Goal::ListArchive,
        Goal::TakeOverDatabase,
        Goal::SealDatabase,
        Goal::ReturnDatabase,
        Goal::RemoveCopy,
        Goal::ChangeSettings,
    ];

    /// The goal's name in the protocol and in the CLI's output.
    pub fn as_str(self) -> &'static str {
        match self {
            Goal::CreateRoles => "create_roles",
            Goal::CreateDatabase => "create_database",
            Goal::OpenDoors => "open_doors",
            Goal::Migrate => "migrate",
            Goal::Seed => "seed",
            Goal::Probe => "probe",
            Goal::Activate => "activate",
            Goal::CloseDoors => "close_doors",
            Goal::DropDatabase => "drop_database",
            Goal::DropRoles => "drop_roles",
            Goal::ProveAbsence => "prove_absence",
            Goal::Release => "release",
            Goal::Audit => "audit",
            Goal::ChangeDoors => "change_doors",
            Goal::KeepDoors => "keep_doors",
            Goal::PrepareLogin => "prepare_login",
            Goal::PublishCredential => "publish_credential",
            Goal::DrainClients => "drain_clients",
            Goal::RetireLogin => "retire_login",
            Goal::TakeBackup => "take_backup",
            Goal::VerifyBackup => "verify_backup",
            Goal::DeleteBackups => "delete_backups",
            Goal::LoadDatabase => "load_database",
            Goal::SwapDatabase => "swap_database",
            Goal::DropSideDatabase => "drop_side_database",
            Goal::ExportDatabase => "export_database",
            Goal::ChangeSchema => "change_schema",
            Goal::ChangeSettings => "change_settings",
            Goal::CheckDrift => "check_drift",
            Goal::FreezeWrites => "freeze_writes",
            Goal::ConfirmFreeze => "confirm_freeze",
            Goal::SwitchGroup => "switch_group",
            Goal::RetireDatabase => "retire_database",
            Goal::CompareBackup => "compare_backup",
            Goal::RestoreServer => "restore_server",
            Goal::ReplaceServer => "replace_server",
            Goal::AdoptDatabase => "adopt_database",
            Goal::RunCommand => "run_command",
            Goal::EraseTenant => "erase_tenant",
            Goal::PlanMove => "plan_move",
            Goal::PublishChanges => "publish_changes",
            Goal::UnpublishChanges => "unpublish_changes",
            Goal::AdmitChanges => "admit_changes",
            Goal::FollowChanges => "follow_changes",
            Goal::FinishCopy => "finish_copy",
            Goal::ReceiveChanges => "receive_changes",
            Goal::Maintain => "maintain",
            Goal::ListArchive => "list_archive",
            Goal::RemoveCopy => "remove_copy",
            Goal::TakeOverDatabase => "take_over_database",
            Goal::SealDatabase => "seal_database",
            Goal::ReturnDatabase => "return_database",
        }
    }

    /// Whether the step has an effect that an undo must reverse.
    pub fn leaves_something(self) -> bool {
        matches!(
            self,
            Goal::CreateRoles
                | Goal::CreateDatabase
                | Goal::OpenDoors
                | Goal::ChangeDoors
                | Goal::ChangeSettings
                | Goal::PrepareLogin
                | Goal::CloseDoors
                | Goal::LoadDatabase
                | Goal::FreezeWrites
                | Goal::RestoreServer
                | Goal::AdoptDatabase
                | Goal::PublishChanges
                | Goal::FollowChanges
                | Goal::TakeOverDatabase
                // The following goals leave nothing behind, but need an undo to stop work that is still running.
                | Goal::TakeBackup
                | Goal::VerifyBackup
                | Goal::CompareBackup
                | Goal::ExportDatabase
                | Goal::ChangeSchema
                | Goal::RunCommand
                | Goal::CheckDrift
                | Goal::ReceiveChanges
                | Goal::Maintain
        )
    }

    /// Whether an agent must report support for this goal. This applies to the goals that were added after the first
    /// release.
    pub fn must_be_announced(self) -> bool {
        self as usize > Goal::RetireLogin as usize && !self.is_registrys()
    }

    fn is_registrys(self) -> bool {
        matches!(
            self,
            Goal::Activate
                | Goal::Release
                | Goal::KeepDoors
                | Goal::PublishCredential
                | Goal::DrainClients
                | Goal::SwitchGroup
        )
    }

    pub(super) fn assignee(self, agent: &Name) -> StepAssignee {
        match self.is_registrys() {
            true => StepAssignee::Registry,
            false => StepAssignee::Agent(agent.clone()),
        }
    }

    fn timeout_ms(self) -> u64 {
        match self {
            Goal::Migrate | Goal::Seed => 600_000,
            // A single statement, such as an index build, can run for hours without reporting progress.
            Goal::ChangeSchema | Goal::RunCommand => 24 * 3_600_000,
            Goal::CheckDrift => 1_200_000,
            Goal::TakeBackup | Goal::VerifyBackup | Goal::DeleteBackups => 600_000,
            Goal::LoadDatabase | Goal::DropSideDatabase | Goal::ExportDatabase => 600_000,
            Goal::CompareBackup | Goal::EraseTenant | Goal::Maintain | Goal::RemoveCopy => 600_000,
            Goal::RestoreServer | Goal::ReplaceServer | Goal::ListArchive => 600_000,
            Goal::PlanMove | Goal::PublishChanges | Goal::UnpublishChanges => 600_000,
            Goal::FollowChanges | Goal::FinishCopy | Goal::ReceiveChanges => 600_000,
            Goal::TakeOverDatabase | Goal::SealDatabase | Goal::ReturnDatabase => 600_000,
            _ => 60_000,
        }
    }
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
            timeout_ms: goal.timeout_ms(),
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

/// The steps for a kind of operation, in order.
pub fn steps(kind: Kind, agent: &Name) -> Vec<Step> {
    let goals: &[Goal] = match kind {
        Kind::Onboard => &[
            Goal::CreateRoles,
            Goal::CreateDatabase,
            Goal::OpenDoors,
            Goal::Migrate,
            Goal::Seed,
            Goal::Probe,
            Goal::Audit,
            Goal::Activate,
        ],
        Kind::Offboard => {
            &[Goal::CloseDoors, Goal::DropDatabase, Goal::DropRoles, Goal::ProveAbsence, Goal::Release]
        }
        Kind::Scan => &[Goal::Audit, Goal::Probe],
        Kind::Allow => &[Goal::ChangeDoors, Goal::KeepDoors],
        Kind::Rotate => &[Goal::PrepareLogin, Goal::PublishCredential, Goal::DrainClients, Goal::RetireLogin],
        // The other kinds choose their steps when they start.
        _ => &[],
    };
    goals.iter().map(|goal| Step::new(*goal, goal.assignee(agent))).collect()
}
