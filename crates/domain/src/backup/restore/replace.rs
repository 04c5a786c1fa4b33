//! Starts a restore that replaces a tenant's database, and the undo of such a restore.

use serde::{Deserialize, Serialize};

use super::differences::Accept;
use super::{Point, Purpose, Restore, Source, window};
use crate::backup::KeptDatabase;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::SchedulingOptions;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::Tenant;

/// Replaces a tenant's database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replace {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The caller accepts the loss of the database's replication slots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_slots: bool,
    pub point: Point,
    /// The tenant's slug, typed as confirmation.
    pub confirm: String,
    pub turn: SchedulingOptions,
    #[serde(default, skip_serializing_if = "Accept::is_nothing")]
    pub accept_differences: Accept,
    /// Stop before the swap if the loaded database has an older schema version than the tenant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_older_schema: bool,
    /// Stop before the swap if a sequence cannot be advanced to its position in the replaced database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_reused_ids: bool,
}

/// Swaps the most recently replaced database back in. The current database is then kept as a replaced database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Undo {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The caller accepts the loss of the database's replication slots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_slots: bool,
    /// The tenant's slug, typed as confirmation.
    pub confirm: String,
    pub turn: SchedulingOptions,
    /// See [`Replace::refuses_reused_ids`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_reused_ids: bool,
}

pub(crate) fn replace(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: Replace,
) -> Result<Change, Refusal> {
    state.tenant(&command.tenant)?.check_confirmed(&command.confirm)?;
    let source = Source::at(state, at, &command.tenant, &command.point, &command.operation)?;
    let mut restore = Restore::new(source, Purpose::Replace).accepting(command.accept_differences);
    restore.refuses_older_schema = command.refuses_older_schema;
    restore.refuses_reused_ids = command.refuses_reused_ids;
    restore.start(state, at, actor, command.operation, command.tenant, command.turn)
}

pub(crate) fn undo(state: &mut State, at: Stamp, actor: &str, command: Undo) -> Result<Change, Refusal> {
    let tenant = state.tenant(&command.tenant)?;
    tenant.check_confirmed(&command.confirm)?;
    let mut restore = Restore::new(Source::Kept(last_kept(state, tenant)?.clone()), Purpose::Replace);
    restore.refuses_reused_ids = command.refuses_reused_ids;
    restore.start(state, at, actor, command.operation, command.tenant, command.turn)
}

/// The database that an undo would bring back.
pub fn last_kept<'a>(state: &'a State, tenant: &Tenant) -> Result<&'a KeptDatabase, Refusal> {
    let last = state.backups.get(&tenant.id).and_then(|c| c.kept.last());
    // A database that a move left behind cannot be swapped in: it has lost its owner and its grants.
    last.filter(|kept| Some(kept.replaced) > window::arrival(state, &tenant.id))
        .filter(|kept| kept.group == tenant.placement.group && !kept.dropping)
        .ok_or_else(|| {
            tenant.wrong_state("it has no replaced database to bring back; restore a backup instead")
        })
}
