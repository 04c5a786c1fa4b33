//! Adoption: a database on an external or a taken-over group becomes a tenant where it is, and keeps its name.
//!
//! ```text
//! adopt ─► open: the old logins work ─► seal ─► sealed: they are refused ─► move ─► an ordinary tenant
//!                   └───────────────────────────────┴─► release: the former owners have the database again
//! ```
//! Get the name of a tenant's database from [`State::database_of`], never from the tenant's id.

pub mod adopt;
pub mod release;
pub mod seal;
pub mod watch;

use serde::{Deserialize, Serialize};

use crate::cluster::version::RELEASE_0_4;
use crate::ids::{Stamp, TenantId};
use crate::machine::command::{Answer, Description, Effect, on_fleet, on_tenant};
use crate::machine::operation::{Kind, Operation};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::Tenant;
use crate::values::Name;

/// A tenant's adopted database. Edit the `Tenant` whenever this changes, because caches, watches and agents' records
/// notice only changes of the tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Adoption {
    pub group: Name,
    pub database: String,
    /// `None` until the adoption has finished.
    pub adopted: Option<Stamp>,
    /// `None` while the old logins can connect.
    pub sealed: Option<Stamp>,
    /// A release has begun. Also set if a restored registry learns that the tenant is gone, but not whether it was
    /// deleted or released.
    pub is_releasing: bool,
}

/// An adopted database that is no longer a tenant's, and that Reeve did not drop. An erasure's receipt lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeftDatabase {
    pub group: Name,
    pub database: String,
    /// False if the database stayed on a lost group.
    pub is_released: bool,
}

/// The commands of this module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum AdoptionCommand {
    Adopt(Box<adopt::Start>),
    Seal(seal::Start),
    Release(release::Start),
}

impl AdoptionCommand {
    pub(crate) fn apply(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
    ) -> Result<(Change, Answer), Refusal> {
        let (operation, tenant) = match &self {
            AdoptionCommand::Adopt(command) => (command.create.operation.clone(), command.create.id.clone()),
            AdoptionCommand::Seal(command) => (command.operation.clone(), command.tenant.clone()),
            AdoptionCommand::Release(command) => (command.operation.clone(), command.tenant.clone()),
        };
        let change = match self {
            AdoptionCommand::Adopt(command) => adopt::start(state, at, actor, *command),
            AdoptionCommand::Seal(command) => seal::start(state, at, actor, command),
            AdoptionCommand::Release(command) => release::start(state, at, actor, command),
        };
        Ok((change?, Answer::Operation { operation, tenant }))
    }

    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::{ChangeTenant, ExportTenant};
        match self {
            AdoptionCommand::Adopt(command) =>
                Description::new(RELEASE_0_4, "tenant.adopt", on_fleet(ExportTenant), Effect::Creates(&command.create))
                    .detail(move || {
                        format!("{} from database {} on group {}", command.create.slug, command.database, command.group)
                    }),
            AdoptionCommand::Seal(command) =>
                Description::new(RELEASE_0_4, "tenant.seal", on_tenant(ChangeTenant, &command.tenant), Effect::Plain)
                    .detail(move || if command.force { "forced" } else { "" }.to_owned()),
            // A release removes the tenant, so a policy that protects a tenant from deletion applies too.
            AdoptionCommand::Release(command) =>
                Description::new(RELEASE_0_4, "tenant.release", on_tenant(ExportTenant, &command.tenant), Effect::Plain)
                    .implies(&["tenant.delete"]),
        }
    }
}

impl Adoption {
    /// Whether the adoption has finished, and no release has begun. Otherwise the database may belong to its former
    /// owners, so Reeve must neither close nor drop it.
    pub fn is_in_effect(&self) -> bool {
        self.adopted.is_some() && !self.is_releasing
    }
}

impl State {
    /// The name of a tenant's database on the tenant's current group. It can be any text.
    pub fn database_of<'a>(&'a self, tenant: &'a Tenant) -> &'a str {
        self.adoption_of(tenant).map_or(tenant.id.as_str(), |adoption| adoption.database.as_str())
    }

    /// The adoption of a tenant's current database. `None` if Reeve created that database.
    pub fn adoption_of(&self, tenant: &Tenant) -> Option<&Adoption> {
        self.adoption_on(&tenant.id, &tenant.placement.group)
    }

    /// The adoption of a tenant's database on one group. During a move or a recovery, the tenant also has a database
    /// on another group, which is named after the tenant.
    pub fn adoption_on(&self, tenant: &TenantId, group: &Name) -> Option<&Adoption> {
        self.adoptions.get(tenant).filter(|adoption| adoption.group == *group)
    }

    /// Whether logins from before the adoption may connect to the tenant's database.
    pub fn is_unsealed(&self, tenant: &Tenant) -> bool {
        self.adoption_of(tenant).is_some_and(|adoption| adoption.sealed.is_none())
    }

    /// The tenant that has adopted this database, or is adopting it.
    pub fn adopter_of(&self, group: &Name, database: &str) -> Option<&Tenant> {
        let mut all = self.adoptions.iter();
        let (id, _) = all.find(|(_, adoption)| adoption.database == database && adoption.group == *group)?;
        self.tenant(id).ok()
    }
}

/// Whether this operation's steps may drop the tenant's adopted database.
pub fn may_drop(adoption: &Adoption, operation: &Operation) -> bool {
    operation.kind == Kind::Offboard && adoption.is_in_effect()
}

/// Refuses a tenant whose adoption or release has no known result.
pub(crate) fn check_in_effect(state: &State, tenant: &Tenant) -> Result<(), Refusal> {
    let Some(adoption) = state.adoption_of(tenant).filter(|adoption| !adoption.is_in_effect()) else {
        return Ok(());
    };
    if let Some(operation) = tenant.operation.clone() {
        return Err(Refusal::OperationInProgress { tenant: tenant.id.clone(), operation });
    }
    Err(tenant.wrong_state(&format!(
        "its database {} may belong to its former owners; run `reeve tenant release {}`, which keeps the \
         database, and adopt it again if you need it",
        adoption.database, tenant.slug
    )))
}

/// Checks a deletion. `loses_data` is true if no final backup can be taken, and the caller did not ask to skip it.
pub(crate) fn check_deletion(state: &State, tenant: &Tenant, loses_data: bool) -> Result<(), Refusal> {
    check_in_effect(state, tenant)?;
    let Some(Adoption { database, .. }) = state.adoption_of(tenant) else {
        return Ok(());
    };
    let keep = format!("To keep the database, run `reeve tenant release {}`", tenant.slug);
    if tenant.dispute.is_some() {
        return Err(tenant.wrong_state(&format!(
            "a restore of the registry has fenced it; inspect its adopted database {database}, and resume the \
             tenant before you delete it. {keep}"
        )));
    }
    if loses_data {
        return Err(tenant.wrong_state(&format!(
            "its adopted database {database} would be dropped without a backup; add a backup store, or pass \
             --no-backup. {keep}"
        )));
    }
    Ok(())
}

/// Refuses to move a tenant that is not sealed, because the old logins' URL cannot follow the database.
pub(crate) fn check_movable(state: &State, tenant: &Tenant) -> Result<(), Refusal> {
    check_in_effect(state, tenant)?;
    if !state.is_unsealed(tenant) {
        return Ok(());
    }
    let next =
        format!("its old logins could not follow a move; run `reeve tenant seal {}` first", tenant.slug);
    Err(Refusal::WrongState { tenant: tenant.slug.to_string(), state: "not sealed".to_owned(), next })
}

/// Records that the tenant's adopted database stays on its server, although the tenant leaves it.
pub(crate) fn record_left(state: &mut State, id: &TenantId, is_released: bool) {
    if let Some(Adoption { group, database, .. }) = state.adoptions.get(id).cloned() {
        state.left_databases.entry(id.clone()).or_insert(LeftDatabase { group, database, is_released });
    }
}

/// The tenant's adoption, or the refusal of a command that needs one.
fn require<'a>(state: &'a State, tenant: &Tenant) -> Result<&'a Adoption, Refusal> {
    state.adoption_of(tenant).ok_or_else(|| Refusal::WrongState {
        tenant: tenant.slug.to_string(),
        state: "not adopted".to_owned(),
        next: "Reeve created its database, so it has no former owners or old logins".to_owned(),
    })
}
