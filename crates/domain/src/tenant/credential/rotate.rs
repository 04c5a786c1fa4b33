//! The operation that rotates a tenant's password. A tenant has two logins, and the inactive one gets the new password.
//!
//! The registry stores the new password, encrypted, before sending it to PostgreSQL. Once a login with the new
//! password succeeds, the registry publishes that password to clients. The former password is retired when no client
//! holds it. A rotation can be undone only until it publishes the new password. After that, the rotation must finish.

use serde::{Deserialize, Serialize};

use crate::cluster::version::RELEASE_0_4;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::frozen_text::LEAKED_ROTATION;
use crate::machine::operation::{
    self, DesiredChange, Goal, Kind, NewOperation, Operation, Priority, SchedulingOptions, Step, Wait,
};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::online::other_operations;
use crate::tenant::credential::{self, NextCredential};
use crate::tenant::{Status, Tenant};

/// The allowed lengths of the grace period in which clients may still use the former password.
pub const GRACE_MS: std::ops::RangeInclusive<u64> = 1_000..=7 * 86_400_000;
/// If a password leak cuts the step `drain_clients` short, the step's timeout is set to this value as a marker. The
/// value is outside [`GRACE_MS`], so it cannot be mistaken for a real grace period.
const NO_GRACE_MS: u64 = 0;
/// The step `drain_clients` reports which clients still hold an old password. It names at most this many.
const NAMED_MAX: usize = 8;

/// Starts a rotation of a tenant's password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rotate {
    pub tenant: TenantId,
    pub operation: OperationId,
    pub etag: String,
    pub next: NextCredential,
    /// The current password has leaked, so the rotation does not wait for clients.
    pub leaked: bool,
    pub grace_ms: u64,
    #[serde(default, skip_serializing_if = "SchedulingOptions::is_plain")]
    pub turn: SchedulingOptions,
}

/// Opens the operation. If the password has leaked and a rotation is already open, speeds up that rotation instead.
///
/// Refuses unless the new password was generated for the next credential version. This check can fail when two
/// rotations are requested at once.
pub fn rotate(state: &mut State, at: Stamp, actor: &str, command: Rotate) -> Result<Change, Refusal> {
    if command.leaked || command.turn.priority == Priority::Urgent {
        other_operations::check_urgent_rotation(state, &command.tenant)?;
    }
    if command.leaked {
        state.tenant(&command.tenant)?.check_etag(&command.etag)?;
        if let Some(change) = hasten(state, at, &command.tenant)? {
            return Ok(change);
        }
    }
    if state.operations.contains_key(&command.operation) {
        return Err(Refusal::AlreadyExists(format!("operation {}", command.operation)));
    }
    if !GRACE_MS.contains(&command.grace_ms) {
        let why = format!("is {} s; 1 s to 7 d are allowed", command.grace_ms / 1000);
        return Err(Refusal::field("grace", why));
    }
    state.tenant(&command.tenant)?.check_etag(&command.etag)?;
    if command.leaked {
        give_up_stuck(state, at, &command)?;
    }
    let tenant = state.tenant(&command.tenant)?;
    let wanted = Some(DesiredChange::Credential(command.next));
    if operation::is_free(state, tenant, command.turn)? {
        state.edit_tenant(&command.tenant, at, |tenant| hold(tenant, &command.operation, wanted.as_ref()))?;
    } else if let Some(before) = unpublished(state, &command.tenant) {
        // Both rotations have a password for the same version. The earlier rotation will publish that version first,
        // so the new rotation could never succeed.
        return Err(Refusal::OperationInProgress { tenant: command.tenant, operation: before });
    }
    let opening = NewOperation {
        id: command.operation.clone(),
        kind: Kind::Rotate,
        tenant: command.tenant,
        wanted,
        priority: match command.leaked {
            true => Priority::Urgent,
            false => command.turn.priority,
        },
    };
    let change = operation::open(state, at, actor, opening)?;
    operation::edit(state, &command.operation, |operation| {
        if command.leaked {
            operation.steps.retain(|step| step.goal != Goal::DrainClients);
        }
        let drain = operation.steps.iter_mut().find(|s| s.goal == Goal::DrainClients);
        if let Some(drain) = drain {
            drain.timeout_ms = command.grace_ms;
        }
    });
    Ok(change)
}

/// Locks the tenant for the operation. Refuses unless the new password was generated for the next credential version.
pub(crate) fn hold(
    tenant: &mut Tenant,
    operation: &OperationId,
    wanted: Option<&DesiredChange>,
) -> Result<(), Refusal> {
    if !matches!(tenant.status, Status::Active | Status::Suspended) {
        return Err(tenant.wrong_state("only an active or a suspended tenant has a credential to change"));
    }
    let credential = &tenant.credential;
    let Some(DesiredChange::Credential(next)) = wanted else {
        // In these messages, "drawn" means "generated".
        return Err(Refusal::Fenced("no credential was drawn".to_owned()));
    };
    if (next.version, next.slot) != (credential.version + 1, credential.active.other()) {
        return Err(Refusal::Fenced(format!(
            // Released wording. Users see: "was generated; retry the request".
            "credential version {} is in force, and {} was drawn; ask again",
            credential.version, next.version
        )));
    }
    tenant.operation = Some(operation.clone());
    Ok(())
}

/// The tenant's rotation that is running or queued.
fn unretired<'a>(state: &'a State, tenant: &'a TenantId) -> Option<&'a Operation> {
    let held = state.holder(tenant).into_iter();
    let mut all = held.chain(operation::queued_of(state, tenant));
    all.find(|operation| operation.kind == Kind::Rotate)
}

/// The tenant's running or queued rotation, if it has not published its password yet.
fn unpublished(state: &State, tenant: &TenantId) -> Option<OperationId> {
    let known = unretired(state, tenant)?;
    known.wanted.as_ref().map(|_| known.id.clone())
}

/// Makes a running or queued rotation stop waiting for clients.
/// Returns `None` if there is no such rotation, or if the rotation has no remaining wait that could be skipped.
fn hasten(state: &mut State, at: Stamp, tenant: &TenantId) -> Result<Option<Change>, Refusal> {
    let Some(known) = unretired(state, tenant) else {
        return Ok(None);
    };
    let mut operation = known.clone();
    if operation.status == operation::Status::Queued {
        operation.steps.retain(|step| step.goal != Goal::DrainClients);
        return Ok(Some(operation::make_urgent(state, at, operation)));
    }
    let drain = operation.steps.iter().position(|s| s.goal == Goal::DrainClients);
    let (Kind::Rotate, operation::Status::Running, Some(drain)) = (operation.kind, operation.status, drain)
    else {
        return Ok(None);
    };
    if drain < operation.cursor {
        return Ok(None);
    }
    if drain == operation.cursor {
        let step = &mut operation.steps[drain];
        if state.cluster.version >= RELEASE_0_4 {
            step.timeout_ms = NO_GRACE_MS;
            step.proof = vec!["clients: not waited for, because the credential leaked".to_owned()];
        } else {
            step.proof = vec![LEAKED_ROTATION.to_owned()];
        }
        operation.wait = None;
        operation::advance(state, at, &mut operation)?;
    } else {
        operation.steps.remove(drain);
    }
    Ok(Some(operation::store(state, at, operation)))
}

/// Ends a stuck rotation, which would otherwise keep a leaked password valid. The caller immediately opens a new
/// rotation, so no other operation can lock the tenant in between. The stuck rotation may have left the inactive login
/// usable, but the new rotation's first step resets that login.
fn give_up_stuck(state: &mut State, at: Stamp, command: &Rotate) -> Result<(), Refusal> {
    let is_stuck = |o: &&Operation| o.kind == Kind::Rotate && o.status == operation::Status::Stuck;
    let Some(mut stuck) = state.holder(&command.tenant).filter(is_stuck).cloned() else {
        return Ok(());
    };
    stuck.reason = operation::IMPOSSIBLE.to_owned();
    stuck.detail = format!("the credential has leaked: {} changes it instead", command.operation);
    operation::end(state, at, &mut stuck, operation::Status::Undone);
    stuck.modified = state.revision.next();
    state.store_operation(stuck);
    Ok(())
}

/// Makes the new password current. Clients are notified of that change. After a registry restore, the new password
/// may already be current. In that case it is not published again.
pub(crate) fn publish(state: &mut State, at: Stamp, operation: &mut Operation) -> Result<(), Refusal> {
    let Some(DesiredChange::Credential(next)) = operation.wanted.clone() else {
        return Ok(());
    };
    let tenant = state.tenant(&operation.tenant)?;
    let unknown = credential::may_be_unknown(state, tenant.credential_published());
    let is_new = tenant.credential.version < next.version;
    // A restored registry may not know every client that holds the old password. It cannot wait for acknowledgements
    // from unknown clients, so in that case the rotation waits for the whole grace period.
    let drains = operation.steps.iter().any(|s| s.goal == Goal::DrainClients);
    operation.wait = (drains && !unknown).then(|| Wait::Acknowledged(state.revision.next()));
    let index = operation.cursor;
    operation.steps[index].proof =
        vec![format!("credential: v{} is in force, on login {}", next.version, next.slot.letter())];
    let activated = state.edit_tenant(&operation.tenant, at, |tenant| {
        if is_new {
            tenant.credential.activate(at, next);
        }
        Ok(())
    });
    if is_new {
        state.readers.forget(&operation.tenant);
    }
    // The password is now stored in the tenant's row.
    operation.wanted = None;
    activated.map(drop)
}

/// Whether the rotation can stop waiting, because every client has released the former password.
pub fn is_drained(state: &State, operation: &Operation) -> bool {
    let version = state.tenants.get(&operation.tenant).map(|t| t.credential.version);
    let settled = version.is_none_or(|version| credential::settled(state, &operation.tenant, version));
    settled && matches!(operation.wait, Some(Wait::Acknowledged(_)))
}

/// Whether the rotation replaces a leaked password. If so, its step `drain_clients` is missing or was cut short.
pub fn is_leaked(operation: &Operation) -> bool {
    let is_ended = |step: &Step| step.timeout_ms == NO_GRACE_MS || step.proof == [LEAKED_ROTATION];
    let waits = |step: &Step| step.goal == Goal::DrainClients && !is_ended(step);
    operation.kind == Kind::Rotate && !operation.steps.iter().any(waits)
}

/// The lines that the step `drain_clients` records in `proof`. They show whether the grace period ran out, and which
/// clients still held an old password at that time.
pub(crate) fn drained(state: &State, operation: &Operation, grace_ms: u64) -> Vec<String> {
    let Ok(tenant) = state.tenant(&operation.tenant) else {
        return Vec::new();
    };
    let version = tenant.credential.version;
    if is_drained(state, operation) {
        // Released wording. Users see: "none holds a credential older than v…".
        return vec![format!("clients: nobody holds anything before v{version}")];
    }
    let mut behind = credential::behind(state, &tenant.id, version);
    let mut lines = vec![format!(
        "clients: the grace of {} s is over; {} did not acknowledge v{version}",
        grace_ms / 1000,
        credential::behind(state, &tenant.id, version).count()
    )];
    let named = behind.by_ref().take(NAMED_MAX);
    lines.extend(named.map(|h| format!("{} {} holds v{}", h.principal, h.instance, h.oldest)));
    lines
}

/// Forgets the holders of the former password, now that its login is retired.
pub(crate) fn retired(state: &mut State, tenant: &TenantId) -> Result<(), Refusal> {
    let version = state.tenant(tenant)?.credential.version;
    credential::forget_older(state, tenant, version);
    Ok(())
}
