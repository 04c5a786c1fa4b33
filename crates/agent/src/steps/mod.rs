//! The steps of operations. Each checks whether its goal holds, acts if not, and reports what it verified.
//!
//! ```text
//! create_roles ─► create_database ─► open_doors ─► migrate ─► seed ─► probe ─► audit   (forwards)
//! drop_roles   ◄─ drop_database   ◄─ close_doors ◄─ a failure at any of them           (back), then prove_absence
//! ```
//! Safe to say again after any crash.

mod absence;
mod change_schema;
pub(crate) mod database;
mod drift;
mod escape_probe;
mod grants;
mod hba;
mod isolation_check;
mod locale;
pub(crate) mod migrate;
mod migration_role;
mod probe;
mod relocate;
mod roles;
mod rotate;
mod sessions;
mod standbys;

pub(crate) use database::outside as rights_on_database;
pub(crate) use drift::shadow_id;
pub(crate) use migration_role::close_role;
pub(crate) use roles::{acts_as_owner, own_nothing_elsewhere};

#[cfg(feature = "mutants")]
pub use escape_probe::refused_ways;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use reeve_domain::TenantId;
use reeve_domain::values::Cidr;
use reeve_proto::v1::{step_order, step_report};

use crate::backup;
use crate::checks::isolation::AllowedObjects;
use crate::credentials::{CredentialSelector, Login, Slot};
use crate::executor::progress::Progress;
use crate::postgres::{self, Instance};
use crate::schema::Channel;

/// What a step must know of its tenant.
#[derive(Clone, Debug)]
pub struct TenantSpec {
    pub id: TenantId,
    pub connection_limit: u32,
    pub allowlist: Vec<Cidr>,
    pub channel: String,
    /// 0: the newest.
    pub target_version: u32,
    pub active_slot: Slot,
    pub credential_version: u64,
    /// An ICU locale; empty for the instance's default.
    pub locale: String,
}

/// What a step works with.
pub struct Context<'a> {
    pub host: &'a Instance,
    pub tenant: &'a TenantSpec,
    pub login: Option<&'a Login>,
    /// The agent's own migration folders, by channel.
    pub schemas: &'a BTreeMap<String, PathBuf>,
    /// The tenant's channel if it was pushed to the registry; it takes precedence over a folder.
    pub pushed: Option<Arc<Channel>>,
    /// What the instance may hold besides what Reeve made.
    pub allowed: &'a AllowedObjects,
    /// How long it may wait for what others do.
    pub timeout: Duration,
    /// Somebody has the password in force who must not: its successor waits for nobody.
    pub leaked: bool,
    /// The doors are changed, also when no session that is inside may stay.
    pub ends_all: bool,
    pub input: Option<&'a step_order::Input>,
    pub progress: &'a Progress,
}

impl Context<'_> {
    fn login(&self) -> Result<&Login, postgres::Error> {
        self.login
            .ok_or_else(|| postgres::Error::retry("CREDENTIAL", "the step needs the tenant's credential"))
    }
}

/// How a step ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Done(Proof),
    AlreadyTrue(Proof),
}

/// What was checked, done and proved, in plain words.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Proof {
    pub lines: Vec<String>,
    /// After a migration: the version and the checksum of all that is applied.
    pub schema: Option<(u32, String)>,
    pub result: Option<step_report::Result>,
}

impl Proof {
    pub(crate) fn of(line: impl Into<String>) -> Proof {
        Proof {
            lines: vec![line.into()],
            ..Proof::default()
        }
    }
}

pub(crate) type StepResult = Result<Outcome, postgres::Error>;

/// The steps that migrate and check a database that is in use. They need the channel's files in both directions.
pub(crate) const SCHEMA_STEPS: [&str; 2] = ["change_schema", "check_drift"];

/// The steps that the registry orders only from an agent that lists them.
pub fn announced() -> Vec<String> {
    let names = backup::STEPS
        .into_iter()
        .chain(SCHEMA_STEPS)
        .chain(relocate::STEPS);
    names.map(str::to_owned).collect()
}

/// Whether heartbeats list the step, so that only the agent times it out.
pub fn is_long(name: &str) -> bool {
    backup::STEPS.contains(&name) || SCHEMA_STEPS.contains(&name)
}

/// The login that a step must be given.
pub fn needs(name: &str, undo: bool, tenant: &TenantSpec) -> Option<CredentialSelector> {
    match name {
        "close_doors" if undo => Some(CredentialSelector::InForce),
        _ if undo => None,
        "create_roles" | "probe" | "retire_login" => Some(CredentialSelector::InForce),
        "prepare_login" => Some(CredentialSelector::Next {
            slot: tenant.active_slot.other(),
            version: tenant.credential_version + 1,
        }),
        _ => None,
    }
}

/// Whether it runs files of the tenant's schema, which take as long as they take.
pub fn runs_files(name: &str, undo: bool) -> bool {
    !undo && matches!(name, "migrate" | "seed" | "change_schema")
}

/// Makes a step's goal true.
pub async fn forward(name: &str, context: &Context<'_>) -> StepResult {
    match name {
        "create_roles" => roles::create(context).await,
        "create_database" => database::create(context).await,
        "open_doors" => hba::open(context).await,
        "migrate" => migrate::migrate(context).await,
        "seed" => migrate::seed(context).await,
        "change_schema" => change_schema::forward(context).await,
        "check_drift" => drift::forward(context).await,
        "probe" => probe::probe(context).await,
        "audit" => isolation_check::audit(context).await,
        "change_doors" => hba::change(context).await,
        "prepare_login" => rotate::prepare(context).await,
        "retire_login" => rotate::retire(context).await,
        "close_doors" => hba::close(context).await,
        "freeze_writes" => relocate::freeze(context).await,
        "retire_database" => relocate::retire(context).await,
        "drop_database" => database::drop(context).await,
        "drop_roles" => roles::drop(context).await,
        "prove_absence" => absence::prove(context).await,
        _ => Err(postgres::Error::permanent(
            "UNKNOWN_STEP",
            format!("this agent does not support the step {name}"),
        )),
    }
}

/// Takes back what a step left.
pub async fn undo(name: &str, context: &Context<'_>) -> StepResult {
    match name {
        "create_roles" => roles::drop(context).await,
        "create_database" => database::drop(context).await,
        "open_doors" => hba::close(context).await,
        "close_doors" => hba::reopen(context).await,
        "freeze_writes" => relocate::unfreeze(context).await,
        // The order says what the tenant's own list is still.
        "change_doors" => hba::set(context).await,
        "prepare_login" => rotate::take_back(context).await,
        "change_schema" => change_schema::undo(context).await,
        "check_drift" => drift::undo(context).await,
        "migrate" | "seed" | "probe" | "audit" => Ok(Outcome::AlreadyTrue(Proof::of("nothing to undo"))),
        "prove_absence" => absence::prove(context).await,
        _ => Err(postgres::Error::permanent(
            "UNKNOWN_STEP",
            format!("this agent cannot undo {name}"),
        )),
    }
}
