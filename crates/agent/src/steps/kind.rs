//! Parses the name of a step that an agent runs, and applies the step's declaration to an order.

use std::fmt;

use reeve_database::Error;
use reeve_database::tenant::TenantSpec;
use reeve_domain::backup::restore::differences;
use reeve_domain::machine::operation::Goal;
use reeve_domain::machine::operation::declaration::{AgentSpec, ChannelFiles, Lock, Login, RunsOn};
use reeve_domain::tenant::database_settings;
use reeve_proto::v1::load_database::Source;
use reeve_proto::v1::step_order::Input;

use crate::credentials::CredentialSelector;
use crate::hosting::Hosting;

/// A step that this agent supports. The step name in an order is parsed into this type once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepKind {
    goal: Goal,
    spec: AgentSpec,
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
        let kind = |goal: Goal| goal.agent_spec().map(|spec| StepKind { goal, spec });
        Goal::ALL.into_iter().filter_map(kind)
    }

    pub fn goal(self) -> Goal {
        self.goal
    }

    pub fn name(self) -> &'static str {
        self.goal.as_str()
    }

    pub fn spec(self) -> AgentSpec {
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

    /// The login that must be fetched for the step, if any.
    pub fn login(self, undo: bool, tenant: &TenantSpec) -> Option<CredentialSelector> {
        match self.spec.login {
            Login::NotNeeded => None,
            Login::Current => (!undo).then_some(CredentialSelector::InForce),
            Login::CurrentInUndo => undo.then_some(CredentialSelector::InForce),
            Login::Next => (!undo).then(|| CredentialSelector::Next {
                slot: tenant.active_slot.other(),
                version: tenant.credential_version + 1,
            }),
        }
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

pub(super) fn unsupported(name: &str) -> Error {
    Error::permanent("UNKNOWN_STEP", format!("this agent does not support the step {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_parses_only_if_an_agent_runs_the_step() {
        assert_eq!(StepKind::parse("open_doors").unwrap().goal(), Goal::AddHbaRules);
        for name in ["activate", "Probe", "a_later_step", ""] {
            assert_eq!(StepKind::parse(name).unwrap_err().code(), "UNKNOWN_STEP", "{name}");
        }
    }

    /// The registry sends these steps only to an agent that announces them.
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
