//! Rollouts, which migrate a channel's tenants in waves and pause when migrations fail or break the application.
//!
//! ```text
//! running ◄─► paused ─► aborted        any of them ─(rollback)─► running ◄─► paused
//!    └─► done                                                       └─► rolled back
//! ```
//! A rollout does not store which tenants are done; it derives that from their versions. So a tenant that is created or
//! restored during the rollout is migrated like any other.

mod acceptance;
mod advance;
mod counters;
mod errors;
mod exec;
mod manage;
mod new_tenants;
mod pause;
mod progress;
mod start;
mod watch;
mod waves;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub(super) use self::acceptance::accept;
pub(crate) use self::acceptance::files_pushed;
pub use self::advance::{Advance, Move};
pub(super) use self::advance::{advance, migration_ended};
pub use self::errors::{Comparison, Watched};
pub(super) use self::exec::exec;
pub use self::exec::{Exec, JOBS, NO_RUNNER};
pub(super) use self::manage::manage;
pub use self::manage::{Action, Manage};
pub(crate) use self::manage::{channel_replaced, pause_restored};
pub use self::progress::{Counts, Stage, Totals};
pub(super) use self::start::start;
pub use self::start::{Budget, PER_INSTANCE, Start};
pub use self::watch::{Busy, Watch};
pub use self::waves::{Canary, WAVES_MAX, WaveRule};
use super::migrate::LockLimits;
use crate::digest::{self, Hash};
use crate::ids::{OperationId, Revision, RolloutId, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::Tenant;
use crate::values::Name;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rollout {
    pub id: RolloutId,
    pub channel: Name,
    pub status: Status,
    pub is_rolling_back: bool,
    /// The most common version among the selected tenants when the rollout started, including the tenants that were
    /// already up to date.
    pub from: u32,
    pub to: u32,
    pub selection: Selection,
    /// The waves' names. Tenants that are added later join the last wave.
    pub waves: Vec<String>,
    pub has_canary: bool,
    /// The current wave, as an index into `waves`.
    pub wave: u32,
    pub per_instance: u32,
    pub max_failures: u32,
    pub soak_ms: u64,
    pub locks: LockLimits,
    /// The rollout may drop the values of tenants that are at this version or a later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_loss_accepted_from: Option<u32>,
    /// The tenants that the rollout has to migrate. The map is emptied when the channel's next rollout starts.
    pub members: OrdMap<TenantId, Member>,
    pub failures: OrdMap<TenantId, Failure>,
    /// Why the rollout was paused or aborted, or by whom.
    pub detail: String,
    /// When the rollout last started or finished a migration. During the soak time between two waves, this is the time
    /// at which the soak ends.
    pub progressed: Stamp,
    /// The earliest time at which the current wave may start a migration.
    pub wave_opens: Stamp,
    /// The final tenant counts. `None` while the rollout is open.
    pub totals: Option<Totals>,
    pub actor: String,
    pub created: Stamp,
    pub ended: Option<Stamp>,
    /// The revision at which the rollout started. Rollouts are ordered by this field.
    pub started: Revision,
    /// How many migration commands run at once, across all instances. Set only for rollouts of `reeve rollout exec`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jobs: Option<u32>,
    /// The rollout pauses before the next wave if a migrated tenant has more new errors than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_errors: Option<u32>,
    /// The current wave must not start until the errors of the previous wave have been checked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_error_check: bool,
    /// How long each wave with traffic is watched for new errors. `None` if no tenant had traffic at the start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    Running,
    /// Paused by an operator.
    Paused,
    /// Paused automatically, for example because a canary failed or the failure budget was exceeded.
    Halted,
    Done,
    Aborted,
    RolledBack,
}

/// Which of the channel's tenants a rollout is for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    /// The tenant must be in one of these regions. An empty list matches any region.
    pub regions: Vec<Name>,
    /// The tenant must have all of these labels.
    pub labels: BTreeMap<String, String>,
}

/// A tenant that the rollout has to migrate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub wave: u32,
    /// The version to which a rollback returns the tenant.
    pub from: u32,
    /// Whether the tenant is in [`Watch::busy`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_traffic: bool,
}

/// Why a tenant was not migrated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Failure {
    /// The operation that failed. `None` if the migration was refused before it started.
    pub operation: Option<OperationId>,
    pub code: String,
    pub detail: String,
    /// Whether an operator chose to skip this tenant. A skipped tenant does not count against the failure budget.
    pub is_skipped: bool,
}

impl Rollout {
    pub fn is_open(&self) -> bool {
        self.ended.is_none()
    }

    /// The rollout's target version for the channel as a whole.
    pub fn version(&self) -> u32 {
        if self.is_rolling_back { self.from } else { self.to }
    }

    /// The rollout's target version for one tenant.
    pub fn goal(&self, tenant: &TenantId) -> u32 {
        match self.members.get(tenant).filter(|_| self.is_rolling_back) {
            Some(member) => member.from,
            None => self.version(),
        }
    }

    /// The rollout's hash for an audit record. The members are left out, because there may be thousands.
    pub(crate) fn hash(&self) -> Hash {
        digest::of(&Rollout { members: OrdMap::new(), failures: OrdMap::new(), ..self.clone() })
    }

    fn refuse(&self, next: impl Into<String>) -> Refusal {
        Refusal::RolloutState {
            rollout: self.id.clone(),
            state: self.status.name().to_owned(),
            next: next.into(),
        }
    }

    fn end(&mut self, state: &State, at: Stamp, status: Status) {
        self.totals = Some(self.count(state));
        self.status = status;
        self.ended = Some(at);
    }

    fn store(self, state: &mut State) -> Change {
        new_tenants::follow(state, &self);
        let change = Change::of(AuditResource::Rollout(self.id.clone()));
        state.migrations.rollouts.insert(self.id.clone(), Arc::new(self));
        change
    }

    /// Makes the rollout's target the channel's current version, which all of the channel's tenants should have. Does
    /// nothing if a SQL rollout selected only some tenants, or if an `exec` rollout had only failures.
    fn set_current(&self, state: &mut State) {
        let is_decisive = match crate::schema::code_migrations::is_exec(state, &self.channel) {
            true => !self.has_only_failures(),
            false => self.selection.is_everything(),
        };
        let channel = state.schemas.get_mut(&self.channel);
        if let Some(channel) = channel.filter(|_| is_decisive) {
            let current = Some(self.version()).filter(|version| *version as usize != channel.versions.len());
            if channel.current != current {
                Arc::make_mut(channel).current = current;
            }
        }
    }
}

impl Status {
    pub fn name(self) -> &'static str {
        match self {
            Status::Running => "running",
            Status::Paused | Status::Halted => "paused",
            Status::Done => "done",
            Status::Aborted => "aborted",
            Status::RolledBack => "rolled back",
        }
    }
}

impl Selection {
    pub fn is_everything(&self) -> bool {
        self.regions.is_empty() && self.labels.is_empty()
    }

    pub fn holds(&self, state: &State, tenant: &Tenant) -> bool {
        let in_region = || region_of(state, tenant).is_some_and(|region| self.regions.contains(region));
        (self.regions.is_empty() || in_region())
            && self.labels.iter().all(|(key, value)| tenant.labels.get(key) == Some(value))
    }
}

fn region_of<'a>(state: &'a State, tenant: &Tenant) -> Option<&'a Name> {
    state.groups.get(&tenant.placement.group).map(|group| &group.region)
}

/// A channel's open rollout.
pub fn open<'a>(state: &'a State, channel: &Name) -> Option<&'a Rollout> {
    all(state).find(|rollout| rollout.is_open() && rollout.channel == *channel)
}

/// Fails if the channel has an open rollout.
pub(super) fn check_none_open(state: &State, channel: &Name) -> Result<(), Refusal> {
    let Some(open) = open(state, channel) else {
        return Ok(());
    };
    let id = &open.id;
    Err(open.refuse(format!(
        "a channel has one rollout at a time: see `reeve rollout status {id}`, then resume or abort it"
    )))
}

/// All stored rollouts, in no particular order.
pub fn all(state: &State) -> impl Iterator<Item = &Rollout> {
    state.migrations.rollouts.values().map(AsRef::as_ref)
}

fn latest<'a>(state: &'a State, channel: &str) -> Option<&'a Rollout> {
    let of_channel = all(state).filter(|rollout| rollout.channel.as_str() == channel);
    of_channel.max_by_key(|rollout| rollout.started)
}

/// Finds a rollout by its id. If `text` is a channel's name instead, returns that channel's latest rollout.
pub fn find<'a>(state: &'a State, text: &str) -> Result<&'a Rollout, Refusal> {
    let by_id = RolloutId::parse(text).ok().and_then(|id| state.migrations.rollouts.get(&id));
    let found = by_id.map(AsRef::as_ref).or_else(|| latest(state, text));
    found.ok_or_else(|| Refusal::RolloutNotFound(text.to_owned()))
}
