//! The steps of operations. Each checks whether its goal holds, acts if not, and reports what it verified.
//!
//! ```text
//! create_roles ─► create_database ─► open_doors ─► migrate ─► seed ─► probe ─► audit   (forwards)
//! drop_roles   ◄─ drop_database   ◄─ close_doors ◄─ a failure at any of them           (back), then prove_absence
//! ```
//! Each can be repeated after a crash. [`kind`] says how the executor treats it.

mod absence;
mod adopt;
pub(crate) mod backup;
mod change_schema;
mod database;
mod drift;
mod erase;
mod escape_probe;
mod hba;
mod isolation_check;
pub mod kind;
mod maintain;
pub mod migrate;
mod migration_role;
pub(crate) mod online;
mod probe;
mod relay;
mod relocate;
mod roles;
mod rotate;
mod run_command;
mod shared_probe;
mod standbys;
pub mod tenant_lock;

pub(crate) use self::roles::recreate_if_lost;
pub(crate) use self::rotate::disable as disable_login;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::isolation::AllowedObjects;
use reeve_database::progress::Progress;
use reeve_database::schema::Channel;
use reeve_database::tenant::TenantSpec;
use reeve_domain::operation::Goal;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::{StepKey, step_order};

use crate::credentials::{CredentialSelector, Login};
use crate::hosting::Hosting;

#[cfg(feature = "mutants")]
pub use self::escape_probe::refused_statements;

/// What a step works with.
pub struct Context<'a> {
    pub hosting: &'a Hosting,
    pub tenant: &'a TenantSpec,
    pub login: Option<&'a Login>,
    /// The agent's own migration folders, by channel.
    pub schemas: &'a BTreeMap<String, PathBuf>,
    /// The tenant's channel if it was pushed to the registry; it takes precedence over a folder.
    pub pushed: Option<Arc<Channel>>,
    /// The roles, databases and extensions that may exist in addition to Reeve's own.
    pub allowed: &'a AllowedObjects,
    /// How long the step may wait for others, such as standbys.
    pub timeout: Duration,
    /// The active password has leaked, so the rotation does not wait for standbys to get the next one.
    pub leaked: bool,
    /// Change the allowlist even if that disconnects all of the tenant's services.
    pub ends_all: bool,
    pub input: Option<&'a step_order::Input>,
    /// The attempt and its epoch, if the registry ordered the step.
    pub attempt: Option<(&'a StepKey, u64)>,
    pub backups: Option<&'a backup::Services>,
    pub progress: &'a Progress,
    /// For a step that runs without the tenant's lock, and needs it for a moment.
    pub tenant_lock: Option<&'a tenant_lock::TenantLock>,
}

impl Context<'_> {
    fn login(&self) -> Result<&Login, Error> {
        self.login
            .ok_or_else(|| Error::retry("CREDENTIAL", "the step needs the tenant's credential"))
    }
}

/// The login that a step must be given.
pub fn needs(goal: Goal, undo: bool, tenant: &TenantSpec) -> Option<CredentialSelector> {
    match (goal, undo) {
        (Goal::CloseDoors, true)
        | (Goal::CreateRoles | Goal::AdoptDatabase | Goal::Probe | Goal::RetireLogin, false) => {
            Some(CredentialSelector::InForce)
        }
        (Goal::PrepareLogin, false) => Some(CredentialSelector::Next {
            slot: tenant.active_slot.other(),
            version: tenant.credential_version + 1,
        }),
        _ => None,
    }
}

/// Makes a step's goal true.
pub async fn forward(goal: Goal, context: &Context<'_>) -> StepResult {
    match goal {
        Goal::CreateRoles => roles::create(context).await,
        Goal::CreateDatabase => database::create(context).await,
        Goal::OpenDoors => hba::open(context).await,
        Goal::Migrate => migrate::migrate(context).await,
        Goal::Seed => migrate::seed(context).await,
        Goal::ChangeSchema => change_schema::forward(context).await,
        Goal::RunCommand => Box::pin(run_command::forward(context)).await,
        Goal::CheckDrift => drift::forward(context).await,
        Goal::Maintain => Box::pin(maintain::forward(context)).await,
        Goal::Probe => probe::probe(context).await,
        Goal::Audit => isolation_check::audit(context).await,
        Goal::ChangeDoors => hba::change(context).await,
        Goal::PrepareLogin => rotate::prepare(context).await,
        Goal::RetireLogin => rotate::retire(context).await,
        Goal::CloseDoors => hba::close(context).await,
        Goal::FreezeWrites => relocate::freeze(context).await,
        Goal::ConfirmFreeze => relocate::confirm_freeze(context).await,
        Goal::RetireDatabase => relocate::retire(context).await,
        Goal::AdoptDatabase => adopt::adopt(context).await,
        Goal::RestoreServer | Goal::ReplaceServer => Box::pin(backup::forward(context)).await,
        Goal::DropDatabase => database::drop(context).await,
        Goal::DropRoles => roles::drop(context).await,
        Goal::ProveAbsence => absence::prove(context).await,
        Goal::EraseTenant => Box::pin(erase::erase(context)).await,
        Goal::PlanMove => Box::pin(online::plan::forward(context)).await,
        Goal::PublishChanges => Box::pin(online::publish::forward(context)).await,
        Goal::UnpublishChanges => Box::pin(online::publish::unpublish(context)).await,
        Goal::AdmitChanges => Box::pin(online::admit::forward(context)).await,
        Goal::FollowChanges => Box::pin(online::follow::forward(context)).await,
        Goal::ReceiveChanges => Box::pin(online::receive::forward(context)).await,
        Goal::FinishCopy => Box::pin(online::finish::forward(context)).await,
        Goal::TakeBackup
        | Goal::VerifyBackup
        | Goal::CompareBackup
        | Goal::DeleteBackups
        | Goal::LoadDatabase
        | Goal::SwapDatabase
        | Goal::DropSideDatabase
        | Goal::ExportDatabase => Box::pin(backup::forward(context)).await,
        Goal::Activate
        | Goal::Release
        | Goal::KeepDoors
        | Goal::PublishCredential
        | Goal::DrainClients
        | Goal::SwitchGroup => Err(kind::unsupported(goal.as_str())),
    }
}

/// Removes what a step left.
pub async fn undo(goal: Goal, context: &Context<'_>) -> StepResult {
    match goal {
        Goal::CreateRoles => roles::drop(context).await,
        Goal::CreateDatabase => database::undo_create(context).await,
        Goal::OpenDoors => hba::close(context).await,
        Goal::CloseDoors => hba::reopen(context).await,
        Goal::FreezeWrites => relocate::unfreeze(context).await,
        Goal::AdoptDatabase => adopt::undo(context).await,
        Goal::RestoreServer => backup::undo(context).await,
        // The order of an undo carries the tenant's unchanged allowlist.
        Goal::ChangeDoors => hba::set(context).await,
        Goal::PrepareLogin => rotate::undo_prepare(context).await,
        Goal::ChangeSchema => change_schema::undo(context).await,
        Goal::RunCommand => run_command::undo(context).await,
        Goal::CheckDrift => drift::undo(context).await,
        Goal::Maintain => Box::pin(maintain::undo(context)).await,
        Goal::PublishChanges => Box::pin(online::publish::undo(context)).await,
        Goal::FollowChanges => Box::pin(online::follow::undo(context)).await,
        // The undo of `load_database` drops the copy and its login, and that of `create_database` a swapped copy.
        Goal::PlanMove | Goal::AdmitChanges | Goal::ReceiveChanges | Goal::FinishCopy => {
            Ok(Outcome::AlreadyTrue(Proof::of("the work has stopped")))
        }
        Goal::Migrate | Goal::Seed | Goal::Probe | Goal::Audit | Goal::ConfirmFreeze => {
            Ok(Outcome::AlreadyTrue(Proof::of("nothing to undo")))
        }
        Goal::ProveAbsence => absence::prove(context).await,
        Goal::TakeBackup
        | Goal::VerifyBackup
        | Goal::CompareBackup
        | Goal::DeleteBackups
        | Goal::LoadDatabase
        | Goal::SwapDatabase
        | Goal::DropSideDatabase
        | Goal::ExportDatabase => backup::undo(context).await,
        Goal::RetireLogin
        | Goal::EraseTenant
        | Goal::ReplaceServer
        | Goal::UnpublishChanges
        | Goal::RetireDatabase
        | Goal::DropDatabase
        | Goal::DropRoles
        | Goal::Activate
        | Goal::Release
        | Goal::KeepDoors
        | Goal::PublishCredential
        | Goal::DrainClients
        | Goal::SwitchGroup => Err(Error::permanent(
            "UNKNOWN_STEP",
            format!("this agent cannot undo {}", goal.as_str()),
        )),
    }
}
