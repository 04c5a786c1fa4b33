//! Lists the steps that an agent runs. Defines each step's lock and timeout, and which member of a group may run it.

use std::fmt;

use reeve_database::Error;
use reeve_domain::backup::restore::differences;
use reeve_domain::machine::operation::Goal;
use reeve_domain::tenant::database_settings;
use reeve_proto::v1::load_database::Source;
use reeve_proto::v1::step_order::Input;

use crate::hosting::Hosting;

/// A step that this agent supports. The step name in an order is parsed into this type once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepKind {
    goal: Goal,
    spec: StepSpec,
}

/// How the executor treats a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepSpec {
    pub lock: Lock,
    pub timeout: Timeout,
    pub runs_on: RunsOn,
    /// Whether the step's changes must reach the standbys before its result is reported.
    pub waits_for_quorum: bool,
    pub files: ChannelFiles,
}

/// The lock that a step holds while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lock {
    /// Blocks the tenant's isolation checks, and other steps that need the tenant's lock.
    Tenant,
    /// Blocks only steps of the same operation. For example, a backup does not delay a password rotation.
    Operation,
    /// Locks the shadow database, in which a drift check builds the expected schema. The check needs no lock on the
    /// tenant's database, because it only reads that database.
    Shadow,
}

/// What the order's time limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// The limit applies to the whole step. The registry enforces this limit too.
    Total,
    /// The limit applies to the time since the step last made progress. Only the agent enforces this limit, because
    /// its heartbeats show the registry that the step is still running.
    NoProgress,
}

/// Which member of a group may run a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunsOn {
    Primary,
    AnyMember,
}

/// What a step does with the files of its tenant's channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelFiles {
    Unused,
    /// The step reads the files. The undo does not need them.
    Read,
    /// Both the step and its undo read the files.
    ReadBothWays,
    /// The step runs the files in the tenant's database. The undo does not need them.
    Run,
    /// The step runs the files in the tenant's database. The undo reads them.
    RunAndReadInUndo,
}

impl StepKind {
    /// Parses a step's name. Fails if the step belongs to a later release, or if the registry runs the step itself.
    pub fn parse(name: &str) -> Result<StepKind, Error> {
        let kind = StepKind::all().find(|kind| kind.name() == name);
        kind.ok_or_else(|| unsupported(name))
    }

    /// The steps and capabilities that this agent announces to the registry. The registry uses them only after the
    /// agent has announced them.
    pub fn announced() -> Vec<String> {
        let kinds = StepKind::all().filter(|kind| kind.goal.must_be_announced());
        let capabilities = [
            reeve_domain::cluster::agent_record::CAPABILITY,
            differences::CAPABILITY,
            differences::DEFINITIONS_CAPABILITY,
            reeve_domain::relocation::online::switch::COMPARE_CAPABILITY,
            database_settings::CAPABILITY,
            reeve_domain::tenant::profile::CAPABILITY,
            reeve_domain::schema::CAPABILITY,
            reeve_domain::schema::options::CAPABILITY,
            reeve_domain::schema::migration::data_loss::CAPABILITY,
            reeve_domain::schema::migration::mark::CAPABILITY,
            reeve_domain::stream::cdc::handover::CAPABILITY,
            reeve_domain::tenant::slots::CAPABILITY,
            reeve_domain::backup::mask::CAPABILITY,
            reeve_domain::backup::store::encryption::CAPABILITY,
            reeve_domain::backup::wal_archive::bases::CAPABILITY,
            reeve_domain::relocation::survey::CAPABILITY,
        ];
        let names = kinds.map(StepKind::name).chain(capabilities);
        names.map(str::to_owned).collect()
    }

    fn all() -> impl Iterator<Item = StepKind> {
        let kind = |goal| spec_of(goal).map(|spec| StepKind { goal, spec });
        Goal::ALL.into_iter().filter_map(kind)
    }

    pub fn goal(self) -> Goal {
        self.goal
    }

    pub fn name(self) -> &'static str {
        self.goal.as_str()
    }

    pub fn spec(self) -> StepSpec {
        self.spec
    }

    /// Which member may run the step. For an external server, only one agent runs steps at a time. That agent counts
    /// as the primary.
    pub fn runs_on(self, hosting: &Hosting) -> RunsOn {
        hosting.own().map_or(RunsOn::Primary, |_| self.spec.runs_on)
    }

    /// The step's lock. An import takes the tenant's lock,
    /// because it may run the channel's files in the tenant's database.
    pub fn lock(self, input: Option<&Input>) -> Lock {
        match input {
            Some(Input::LoadDatabase(load)) if matches!(load.source, Some(Source::Upload(_))) => Lock::Tenant,
            _ => self.spec.lock,
        }
    }

    /// Whether the step may run for days. Such a step does not count towards the agent's limit of concurrent tenants.
    pub fn may_run_for_days(self) -> bool {
        matches!(self.goal, Goal::FollowChanges | Goal::ReceiveChanges)
    }

    /// Whether the step runs the tenant's own SQL, which can take arbitrarily long.
    pub fn runs_files(self, undo: bool) -> bool {
        !undo && matches!(self.spec.files, ChannelFiles::Run | ChannelFiles::RunAndReadInUndo)
    }

    /// Whether the files of a pushed channel must be fetched before the step runs.
    pub fn needs_files(self, undo: bool) -> bool {
        match self.spec.files {
            ChannelFiles::Unused => false,
            ChannelFiles::Read | ChannelFiles::Run => !undo,
            ChannelFiles::ReadBothWays | ChannelFiles::RunAndReadInUndo => true,
        }
    }
}

impl fmt::Display for StepKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Returns `None` for a step that the registry runs itself. The `match` has no wildcard, so that a new step does not
/// compile until it is listed here.
fn spec_of(goal: Goal) -> Option<StepSpec> {
    use ChannelFiles::Read;
    use ChannelFiles::ReadBothWays;
    use ChannelFiles::Run;
    use ChannelFiles::RunAndReadInUndo;
    use ChannelFiles::Unused;
    use Lock::Operation;
    use Lock::Shadow;
    use Lock::Tenant;
    use RunsOn::AnyMember;
    use RunsOn::Primary;
    use Timeout::NoProgress;
    use Timeout::Total;

    let (lock, timeout, runs_on, waits_for_quorum, files) = match goal {
        Goal::CreateRoles
        | Goal::CreateDatabase
        | Goal::OpenDoors
        | Goal::Audit
        | Goal::ChangeDoors
        | Goal::ChangeSettings
        | Goal::PrepareLogin
        | Goal::RetireLogin
        | Goal::CloseDoors
        | Goal::FreezeWrites
        | Goal::ConfirmFreeze
        | Goal::RetireDatabase
        | Goal::DropDatabase
        | Goal::DropRoles
        | Goal::ProveAbsence => (Tenant, Total, Primary, true, Unused),
        // Each attempt of the probe starts from the beginning. So with `Total` here, the probe might never finish on
        // an overloaded machine.
        Goal::Probe => (Tenant, NoProgress, Primary, true, Unused),
        Goal::Migrate | Goal::Seed => (Tenant, Total, Primary, true, Run),
        Goal::ChangeSchema => (Tenant, NoProgress, Primary, true, RunAndReadInUndo),
        Goal::RunCommand => (Tenant, NoProgress, Primary, true, RunAndReadInUndo),
        Goal::CheckDrift => (Shadow, NoProgress, Primary, true, ReadBothWays),
        Goal::TakeBackup => (Operation, NoProgress, AnyMember, false, Unused),
        Goal::VerifyBackup => (Operation, NoProgress, Primary, false, Unused),
        Goal::CompareBackup => (Operation, NoProgress, Primary, false, Unused),
        Goal::DeleteBackups => (Operation, NoProgress, Primary, false, Unused),
        Goal::ExportDatabase => (Operation, NoProgress, Primary, false, Unused),
        Goal::LoadDatabase => (Operation, NoProgress, Primary, true, Read),
        Goal::DropSideDatabase => (Operation, NoProgress, Primary, true, Unused),
        Goal::SwapDatabase => (Tenant, NoProgress, Primary, true, Read),
        Goal::RestoreServer | Goal::ListArchive => (Operation, NoProgress, Primary, false, Unused),
        // This step briefly closes the server, so the member leaves `Mode::Primary`. That cancels every step that
        // must run on the primary. With `Primary` here, this step would therefore cancel itself.
        Goal::ReplaceServer => (Operation, NoProgress, AnyMember, false, Unused),
        Goal::EraseTenant | Goal::RemoveCopy => (Tenant, NoProgress, Primary, true, Unused),
        Goal::AdoptDatabase => (Tenant, Total, Primary, true, Read),
        Goal::PlanMove => (Operation, NoProgress, Primary, false, Unused),
        // These steps of an online move can take days if an operator has to approve the switch to the copy. The
        // tenant stays in use meanwhile. The steps do not take the tenant's lock, so that isolation checks can
        // continue.
        Goal::PublishChanges
        | Goal::UnpublishChanges
        | Goal::AdmitChanges
        | Goal::FollowChanges
        | Goal::ReceiveChanges => (Operation, NoProgress, Primary, true, Unused),
        // Maintenance may take hours. It does not take the tenant's lock, so that rotations and isolation checks can
        // continue.
        Goal::Maintain => (Operation, NoProgress, Primary, false, Unused),
        Goal::FinishCopy => (Tenant, NoProgress, Primary, true, Unused),
        // A busy table can delay this step for any time. With `Run`, cancelling the operation interrupts it.
        Goal::TakeOverDatabase => (Tenant, NoProgress, Primary, true, Run),
        Goal::SealDatabase => (Tenant, NoProgress, Primary, true, Unused),
        Goal::ReturnDatabase => (Tenant, NoProgress, Primary, true, Read),
        Goal::Activate
        | Goal::Release
        | Goal::KeepDoors
        | Goal::PublishCredential
        | Goal::DrainClients
        | Goal::SwitchGroup => return None,
    };
    Some(StepSpec { lock, timeout, runs_on, waits_for_quorum, files })
}

pub(super) fn unsupported(name: &str) -> Error {
    Error::permanent("UNKNOWN_STEP", format!("this agent does not support the step {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_parses_only_if_an_agent_runs_the_step() {
        assert_eq!(StepKind::parse("open_doors").unwrap().goal(), Goal::OpenDoors);
        for name in ["activate", "Probe", "a_later_step", ""] {
            assert_eq!(StepKind::parse(name).unwrap_err().code(), "UNKNOWN_STEP", "{name}");
        }
    }

    /// A registry of release 0.1 sends these steps only to an agent that announces them.
    #[test]
    fn the_steps_of_release_0_1_are_announced() {
        let announced = StepKind::announced();
        let released = "take_backup verify_backup delete_backups load_database swap_database drop_side_database \
            export_database change_schema check_drift freeze_writes retire_database";
        for name in released.split(' ') {
            assert!(announced.iter().any(|step| step == name), "{name}");
        }
        assert!(!announced.iter().any(|step| step == "create_roles"));
    }
}
