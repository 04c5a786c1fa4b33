//! The steps of operations. Each step checks whether its goal is already met, and does its work if not. It then
//! reports what it verified.
//!
//! ```text
//! create_roles ─► create_database ─► open_doors ─► migrate ─► seed ─► probe ─► audit   (forwards)
//! drop_roles   ◄─ drop_database   ◄─ close_doors ◄─ a failure at any of them           (back), then prove_absence
//! ```
//! Every step can be repeated after a crash. [`kind`] defines how the executor treats each step.

mod absence;
mod adopt;
pub(crate) mod adoption;
pub(crate) mod backup;
mod change_schema;
mod change_settings;
mod database;
mod deletion_marker;
pub(crate) mod drift;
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
pub(crate) mod slots;
mod standbys;
pub mod tenant_lock;

pub(crate) use self::roles::recreate_if_lost;
pub(crate) use self::rotate::disable as disable_login;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use reeve_database::Error;
use reeve_database::isolation::AllowedObjects;
use reeve_database::progress::Progress;
use reeve_database::schema::Channel;
use reeve_database::tenant::TenantSpec;
use reeve_domain::machine::operation::Goal;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::{MovedStream, StepKey, step_order};

use crate::cdc::arrival::Arrival;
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
    /// How long the step may wait for something else, such as the standbys.
    pub timeout: Duration,
    /// The active password has leaked, so the rotation does not wait for standbys to replay the new password.
    pub leaked: bool,
    /// Change the allowlist even if that disconnects all of the tenant's services.
    pub ends_all: bool,
    /// The step belongs to a tenant's deletion, which is the only operation that may drop an adopted database.
    pub may_drop_adopted: bool,
    pub input: Option<&'a step_order::Input>,
    /// The attempt and its epoch, if the registry ordered the step.
    pub attempt: Option<(&'a StepKey, u64)>,
    pub backups: Option<&'a backup::Services>,
    pub progress: &'a Progress,
    /// Lets a step take the tenant's lock briefly, if the step does not already hold it.
    pub tenant_lock: Option<&'a tenant_lock::TenantLock>,
}

impl Context<'_> {
    /// The streams of the step's tenant, which is being moved to this server or created on it.
    fn arrival<'s>(&'s self, streams: &'s [MovedStream]) -> Arrival<'s> {
        Arrival { hosting: self.hosting, tenant: &self.tenant.id, streams, progress: self.progress }
    }

    fn login(&self) -> Result<&Login, Error> {
        self.login.ok_or_else(|| Error::retry("CREDENTIAL", "the step needs the tenant's credential"))
    }
}

/// Which login must be fetched for a step, if any.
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

/// Runs a step. Each future is boxed, so that the optimizer does not merge all steps into one function.
pub fn forward<'a>(goal: Goal, context: &'a Context<'_>) -> BoxFuture<'a, StepResult> {
    match goal {
        Goal::CreateRoles => Box::pin(roles::check_and_create(context)),
        Goal::CreateDatabase => Box::pin(database::create(context)),
        Goal::OpenDoors => Box::pin(hba::open(context)),
        Goal::Migrate => Box::pin(migrate::migrate(context)),
        Goal::Seed => Box::pin(migrate::seed(context)),
        Goal::ChangeSchema => Box::pin(change_schema::forward(context)),
        Goal::ChangeSettings => Box::pin(change_settings::forward(context)),
        Goal::RunCommand => Box::pin(run_command::forward(context)),
        Goal::CheckDrift => Box::pin(drift::forward(context)),
        Goal::Maintain => Box::pin(maintain::forward(context)),
        Goal::Probe => Box::pin(probe::probe(context)),
        Goal::Audit => Box::pin(isolation_check::audit(context)),
        Goal::ChangeDoors => Box::pin(hba::change(context)),
        Goal::PrepareLogin => Box::pin(rotate::prepare(context)),
        Goal::RetireLogin => Box::pin(rotate::retire(context)),
        Goal::CloseDoors => Box::pin(hba::close(context)),
        Goal::FreezeWrites => Box::pin(relocate::freeze(context)),
        Goal::ConfirmFreeze => Box::pin(relocate::confirm_freeze(context)),
        Goal::RetireDatabase => Box::pin(relocate::retire(context)),
        Goal::RemoveCopy => Box::pin(relocate::remove_copy(context)),
        Goal::TakeOverDatabase => Box::pin(adoption::take_over(context)),
        Goal::SealDatabase => Box::pin(adoption::seal(context)),
        Goal::ReturnDatabase => Box::pin(adoption::release(context)),
        Goal::AdoptDatabase => Box::pin(adopt::adopt(context)),
        Goal::RestoreServer | Goal::ReplaceServer | Goal::ListArchive => Box::pin(backup::forward(context)),
        Goal::DropDatabase => Box::pin(database::mark_and_drop(context)),
        Goal::DropRoles => Box::pin(roles::drop(context)),
        Goal::ProveAbsence => Box::pin(absence::prove(context)),
        Goal::EraseTenant => Box::pin(erase::erase(context)),
        Goal::PlanMove => Box::pin(online::plan::forward(context)),
        Goal::PublishChanges => Box::pin(online::publish::forward(context)),
        Goal::UnpublishChanges => Box::pin(online::publish::unpublish(context)),
        Goal::AdmitChanges => Box::pin(online::admit::forward(context)),
        Goal::FollowChanges => Box::pin(online::follow::forward(context)),
        Goal::ReceiveChanges => Box::pin(online::receive::forward(context)),
        Goal::FinishCopy => Box::pin(online::finish::forward(context)),
        Goal::TakeBackup
        | Goal::VerifyBackup
        | Goal::CompareBackup
        | Goal::DeleteBackups
        | Goal::LoadDatabase
        | Goal::SwapDatabase
        | Goal::DropSideDatabase
        | Goal::ExportDatabase => Box::pin(backup::forward(context)),
        Goal::Activate
        | Goal::Release
        | Goal::KeepDoors
        | Goal::PublishCredential
        | Goal::DrainClients
        | Goal::SwitchGroup => Box::pin(ready(Err(kind::unsupported(goal.as_str())))),
    }
}

/// Undoes a step's changes.
pub fn undo<'a>(goal: Goal, context: &'a Context<'_>) -> BoxFuture<'a, StepResult> {
    match goal {
        Goal::CreateRoles => Box::pin(roles::undo_create(context)),
        Goal::CreateDatabase => Box::pin(database::undo_create(context)),
        Goal::OpenDoors => Box::pin(hba::close(context)),
        Goal::CloseDoors => Box::pin(hba::reopen(context)),
        Goal::FreezeWrites => Box::pin(relocate::unfreeze(context)),
        Goal::AdoptDatabase => Box::pin(adopt::undo(context)),
        Goal::TakeOverDatabase => Box::pin(adoption::give_back(context)),
        Goal::RestoreServer => Box::pin(backup::undo(context)),
        // When the registry orders this undo, it sends the allowlist that the tenant had before the change.
        Goal::ChangeDoors => Box::pin(hba::set(context)),
        Goal::PrepareLogin => Box::pin(rotate::undo_prepare(context)),
        Goal::ChangeSchema => Box::pin(change_schema::undo(context)),
        Goal::ChangeSettings => Box::pin(change_settings::undo(context)),
        Goal::RunCommand => Box::pin(run_command::undo(context)),
        Goal::CheckDrift => Box::pin(drift::undo(context)),
        Goal::Maintain => Box::pin(maintain::undo(context)),
        Goal::PublishChanges => Box::pin(online::publish::undo(context)),
        Goal::FollowChanges => Box::pin(online::follow::undo(context)),
        // These steps of an online move or import need no undo of their own. The undo of `load_database` drops the
        // copy of the database, and the copy's login. If the copy has already replaced the tenant's database, the
        // undo of `create_database` drops the copy.
        Goal::PlanMove | Goal::AdmitChanges | Goal::ReceiveChanges | Goal::FinishCopy => {
            Box::pin(ready(Ok(Outcome::AlreadyTrue(Proof::of("the work has stopped")))))
        }
        Goal::Migrate | Goal::Seed | Goal::Probe | Goal::Audit | Goal::ConfirmFreeze | Goal::ListArchive => {
            Box::pin(ready(Ok(Outcome::AlreadyTrue(Proof::of("nothing to undo")))))
        }
        Goal::ProveAbsence => Box::pin(absence::prove(context)),
        Goal::TakeBackup
        | Goal::VerifyBackup
        | Goal::CompareBackup
        | Goal::DeleteBackups
        | Goal::LoadDatabase
        | Goal::SwapDatabase
        | Goal::DropSideDatabase
        | Goal::ExportDatabase => Box::pin(backup::undo(context)),
        Goal::RetireLogin
        | Goal::EraseTenant
        | Goal::ReplaceServer
        | Goal::UnpublishChanges
        | Goal::RetireDatabase
        | Goal::RemoveCopy
        | Goal::SealDatabase
        | Goal::ReturnDatabase
        | Goal::DropDatabase
        | Goal::DropRoles
        | Goal::Activate
        | Goal::Release
        | Goal::KeepDoors
        | Goal::PublishCredential
        | Goal::DrainClients
        | Goal::SwitchGroup => Box::pin(ready(Err(Error::permanent(
            "UNKNOWN_STEP",
            format!("this agent cannot undo {}", goal.as_str()),
        )))),
    }
}
