//! Backup schedules, retention settings and legal holds.

use serde::{Deserialize, Serialize};

use super::{DAY_MS, deleted};
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::operation::{self, Cancel, Kind};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::profile::registered;

/// The maximum number of scheduled backups that a policy may keep per tenant. This bounds the size of State.
pub const KEPT_BY_POLICY_MAX: u64 = 1_000;

/// When a tenant is backed up, and how long its backups are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The interval between backups. 0 means that no backups are scheduled.
    pub every_ms: u64,
    /// Every backup is kept for this many days.
    pub daily: u32,
    /// The first backup of each week is kept for this many weeks. `monthly` and `yearly` work the same way.
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
    /// The interval between drills, which are test restores. 0 means that no drills are scheduled.
    pub drill_every_ms: u64,
    /// How long the old database is kept after a restore has replaced it.
    pub keep_replaced_ms: u64,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            every_ms: DAY_MS,
            daily: 7,
            weekly: 4,
            monthly: 12,
            yearly: 0,
            drill_every_ms: 30 * DAY_MS,
            keep_replaced_ms: 7 * DAY_MS,
        }
    }
}

impl Policy {
    /// The longest of the policy's retention periods.
    pub fn span_ms(&self) -> u64 {
        let periods = [(self.daily, 1), (self.weekly, 7), (self.monthly, 31), (self.yearly, 366)];
        let days = periods.map(|(count, days)| u64::from(count) * days);
        days.into_iter().max().unwrap_or_default().saturating_mul(DAY_MS)
    }

    pub fn check(&self) -> Result<(), Refusal> {
        let lengths = [
            ("policy.every", self.every_ms),
            ("policy.drill_every", self.drill_every_ms),
            ("policy.keep_replaced", self.keep_replaced_ms),
        ];
        for (field, ms) in lengths {
            if ms != 0 && !(1_000..=366 * DAY_MS).contains(&ms) {
                return Err(Refusal::field(field, "must be 0, or from 1 second to 366 days"));
            }
        }
        let days = u64::from(self.daily);
        let recent = (days * DAY_MS).checked_div(self.every_ms).unwrap_or(0).max(days);
        let kept = recent + u64::from(self.weekly) + u64::from(self.monthly) + u64::from(self.yearly);
        if kept > KEPT_BY_POLICY_MAX {
            let why = format!(
                "would keep {kept} backups of a tenant, and at most {KEPT_BY_POLICY_MAX} are allowed; back up less \
                 often, or keep fewer days and more weeks or months"
            );
            return Err(Refusal::field("policy", why));
        }
        Ok(())
    }
}

/// The policy that a tenant follows.
pub fn of(state: &State, tenant: &TenantId) -> Policy {
    let own = state.backups.get(tenant).and_then(|catalog| catalog.policy);
    own.or(state.backup_policy).unwrap_or_default()
}

/// Changes a policy. A field that is `None` keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Update {
    /// The tenant whose policy changes. `None` changes the fleet's default policy.
    pub tenant: Option<TenantId>,
    /// Reset the policy to the default before applying the other fields.
    pub reset: bool,
    pub every_ms: Option<u64>,
    pub daily: Option<u32>,
    pub weekly: Option<u32>,
    pub monthly: Option<u32>,
    pub yearly: Option<u32>,
    pub drill_every_ms: Option<u64>,
    pub keep_replaced_ms: Option<u64>,
}

impl Update {
    fn values(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let values = [
            ("every_ms", self.every_ms),
            ("daily", self.daily.map(u64::from)),
            ("weekly", self.weekly.map(u64::from)),
            ("monthly", self.monthly.map(u64::from)),
            ("yearly", self.yearly.map(u64::from)),
            ("drill_every_ms", self.drill_every_ms),
            ("keep_replaced_ms", self.keep_replaced_ms),
        ];
        values.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }

    pub(super) fn summary(&self) -> String {
        let values = self.values().map(|(name, value)| format!("{name}={value}"));
        let parts: Vec<String> = self.reset.then(|| "reset".to_owned()).into_iter().chain(values).collect();
        parts.join(" ")
    }

    /// Applies this update to the policy `own`, and returns the new policy. `None` means that `default` applies.
    fn applied_to(&self, own: Option<Policy>, default: Policy) -> Result<Option<Policy>, Refusal> {
        let own = own.filter(|_| !self.reset);
        if self.values().next().is_none() {
            return Ok(own);
        }
        let before = own.unwrap_or(default);
        let policy = Policy {
            every_ms: self.every_ms.unwrap_or(before.every_ms),
            daily: self.daily.unwrap_or(before.daily),
            weekly: self.weekly.unwrap_or(before.weekly),
            monthly: self.monthly.unwrap_or(before.monthly),
            yearly: self.yearly.unwrap_or(before.yearly),
            drill_every_ms: self.drill_every_ms.unwrap_or(before.drill_every_ms),
            keep_replaced_ms: self.keep_replaced_ms.unwrap_or(before.keep_replaced_ms),
        };
        policy.check().map(|()| Some(policy))
    }
}

pub(super) fn update(state: &mut State, command: &Update) -> Result<Change, Refusal> {
    let Some(tenant) = &command.tenant else {
        let policy = command.applied_to(state.backup_policy, Policy::default())?;
        return Ok(Change {
            happened: std::mem::replace(&mut state.backup_policy, policy) != policy,
            ..Change::of(AuditResource::DefaultBackupPolicy)
        });
    };
    deleted::slug_of(state, tenant)?;
    let own = state.backups.get(tenant).and_then(|catalog| catalog.policy);
    let policy = command.applied_to(own, state.backup_policy.unwrap_or_default())?;
    super::edit(state, tenant, |catalog| catalog.policy = policy);
    if own != policy {
        registered::note_change(state, tenant);
    }
    Ok(Change {
        happened: own != policy,
        resource: AuditResource::BackupPolicy(tenant.clone()),
        ..Change::tenant(tenant)
    })
}

/// Places or lifts a legal hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hold {
    pub tenant: TenantId,
    pub hold: bool,
}

/// Whether a tenant, which may have been deleted, is under a legal hold.
pub fn is_held(state: &State, tenant: &TenantId) -> bool {
    match state.tenants.get(tenant) {
        Some(tenant) => tenant.legal_hold,
        None => deleted::get(state, tenant).is_some_and(|deleted| deleted.legal_hold),
    }
}

/// Places or lifts a hold.
/// A new hold cancels the operations that would destroy the tenant's data: backup expiry, erasure and deletion.
pub(super) fn hold(state: &mut State, at: Stamp, command: &Hold) -> Result<Change, Refusal> {
    let id = &command.tenant;
    deleted::slug_of(state, id)?;
    if is_held(state, id) == command.hold {
        return Ok(Change::none());
    }
    if state.tenants.contains_key(id) {
        state.edit_tenant(id, at, |tenant| {
            tenant.legal_hold = command.hold;
            Ok(())
        })?;
    }
    super::edit(state, id, |catalog| {
        if let Some(deleted) = &mut catalog.deleted {
            deleted.legal_hold = command.hold;
        }
    });
    let destructive = state.open_operations().filter(|o| {
        command.hold
            && o.tenant == *id
            && matches!(o.kind, Kind::Expire | Kind::Erase | Kind::Offboard | Kind::Release)
    });
    let mut change = Change::tenant(id);
    for operation in destructive.map(|o| o.id.clone()).collect::<Vec<OperationId>>() {
        let cancel = Cancel { operation, reason: "its tenant was put under a legal hold".to_owned() };
        // Cancelling a deletion fails once the final backup has been taken. The deletion then continues, and the hold
        // protects the tenant's backups.
        if let Ok(cancelled) = operation::cancel(state, at, cancel) {
            change.operation = cancelled.operation.or(change.operation);
        }
    }
    Ok(change)
}
