//! Signed checkpoints of the audit logs. This module keeps the signing key, the schedule, the last checkpoint, and the
//! retention period of audit records.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::audit;
use crate::backup::{DAY_MS, policy};
use crate::cluster::version::RELEASE_0_2;
use crate::digest::{self, Hash};
use crate::ids::{Revision, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Description, Effect, Requirement, on_fleet};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::secret::Sealed;
use crate::values::Name;

/// The resource name of checkpoints in audit records and alerts.
pub const RESOURCE: &str = "checkpoints";
/// The action of the audit record that follows each checkpoint.
pub const RECORD_ACTION: &str = "audit.checkpoint";
/// The associated data with which the root key encrypts the signing key.
pub const KEY_AAD: &str = "cluster/checkpoint_key";
/// Six years, with two leap days.
pub const RETENTION_DAYS_DEFAULT: u32 = 2_192;
const RETENTION_DAYS_MAX: u32 = 36_525;
const EVERY_MS_DEFAULT: u64 = 3_600_000;
const EVERY_MS_MIN: u64 = 1_000;

/// The registry's state for checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Checkpoints {
    /// Created for the first checkpoint, and never replaced.
    pub key: Option<SigningKey>,
    /// `None` means the default settings.
    pub settings: Option<Settings>,
    pub last: Option<Written>,
    /// The revision at which someone requested a checkpoint. Cleared when a checkpoint that covers this revision is
    /// written.
    pub requested: Option<Revision>,
    /// The error of the first failed attempt since a checkpoint was last written or requested.
    pub failure: Option<String>,
}

/// An Ed25519 key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SigningKey {
    pub public: [u8; 32],
    pub seed: Sealed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub retention_days: u32,
    pub every_ms: u64,
}

/// A checkpoint that has been written to a backup store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Written {
    pub number: u64,
    pub at: Stamp,
    /// The checkpoint covers the records up to this revision.
    pub revision: Revision,
    /// The SHA-256 of the checkpoint's object in the store.
    pub hash: Hash,
    pub store: Name,
    pub lock: Lock,
}

/// Whether objects were written under S3 Object Lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lock {
    Locked,
    NotLocked,
    NotChecked,
}

/// The commands about checkpoints. Only the leader proposes `CreateKey`, `Record` and `Fail`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum CheckpointCommand {
    /// `None` leaves a setting as it is.
    Configure {
        retention_days: Option<u32>,
        every_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "crate::audit::store::Settings::is_empty")]
        stores: audit::store::Settings,
    },
    Request,
    CreateKey(SigningKey),
    Record(Written),
    Fail {
        error: String,
    },
}

impl Checkpoints {
    /// Whether nothing is set. An empty value is left out when State is serialized.
    pub fn is_empty(&self) -> bool {
        *self == Checkpoints::default()
    }

    /// The settings in force.
    pub fn settings(&self) -> Settings {
        self.settings
            .unwrap_or(Settings { retention_days: RETENTION_DAYS_DEFAULT, every_ms: EVERY_MS_DEFAULT })
    }

    /// The minimum time for which the store keeps an audit record.
    pub fn retention_ms(&self) -> u64 {
        u64::from(self.settings().retention_days) * DAY_MS
    }

    /// The Object Lock status at the last checkpoint.
    pub fn lock(&self) -> Lock {
        self.last.as_ref().map_or(Lock::NotChecked, |last| last.lock)
    }
}

impl Lock {
    /// The status as operators see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Lock::Locked => "locked",
            Lock::NotLocked => "not locked",
            Lock::NotChecked => "not checked",
        }
    }
}

impl CheckpointCommand {
    /// Checks the settings. An error names the invalid field and the reason.
    pub fn validate(&self) -> Result<(), (&'static str, String)> {
        match self {
            CheckpointCommand::Configure { retention_days: Some(days), .. }
                if !(1..=RETENTION_DAYS_MAX).contains(days) =>
            {
                Err(("retention_days", format!("must be from 1 to {RETENTION_DAYS_MAX}")))
            }
            CheckpointCommand::Configure { every_ms: Some(ms), .. }
                if !(EVERY_MS_MIN..=DAY_MS).contains(ms) =>
            {
                Err(("checkpoint_every", "must be from one second to one day".to_owned()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn apply(self, state: &mut State, at: Stamp) -> Result<Change, Refusal> {
        let (before, revision) = (state.checkpoints.clone(), state.revision.next());
        self.validate().map_err(|(field, why)| Refusal::field(field, why))?;
        let has_changed_stores = match &self {
            CheckpointCommand::Configure { stores, .. } => stores.apply(state, at)?,
            _ => false,
        };
        let known = &mut state.checkpoints;
        match self {
            CheckpointCommand::Configure { retention_days, every_ms, .. } => {
                let old = known.settings();
                let new = Settings {
                    retention_days: retention_days.unwrap_or(old.retention_days),
                    every_ms: every_ms.unwrap_or(old.every_ms),
                };
                if new != old {
                    known.settings = Some(new);
                }
            }
            CheckpointCommand::Request if state.backup_stores.is_empty() => {
                let why = "checkpoints need a backup store; add one with `reeve backup store add`";
                return Err(Refusal::StoreNotFound(why.to_owned()));
            }
            CheckpointCommand::Request => (known.requested, known.failure) = (Some(revision), None),
            CheckpointCommand::CreateKey(key) => {
                known.key.get_or_insert(key);
            }
            CheckpointCommand::Record(written) => {
                if known.last.as_ref().is_none_or(|last| last.number < written.number) {
                    known.requested = known.requested.filter(|wanted| *wanted > written.revision);
                    (known.last, known.failure) = (Some(written), None);
                }
            }
            CheckpointCommand::Fail { error } => {
                known.failure.get_or_insert(crate::machine::operation::clip_line(&error));
            }
        }
        Ok(match *known == before && !has_changed_stores {
            true => Change::none(),
            false => Change::of(AuditResource::Checkpoints),
        })
    }

    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::ChangeCluster;
        match self {
            CheckpointCommand::Configure { retention_days, every_ms, stores } =>
                Description::new(RELEASE_0_2, "audit.configure", on_fleet(ChangeCluster), Effect::Plain)
                    .detail(move || {
                        let retention = retention_days.map(|days| format!("retention {days} days"));
                        let every = every_ms.map(|ms| format!("checkpoint every {} s", ms / 1_000));
                        let parts: Vec<String> = retention.into_iter().chain(every).chain(stores.summary()).collect();
                        parts.join(", ")
                    }),
            CheckpointCommand::Request =>
                Description::new(RELEASE_0_2, "audit.request_checkpoint", on_fleet(ChangeCluster), Effect::Plain),
            CheckpointCommand::CreateKey(key) =>
                Description::new(RELEASE_0_2, "audit.create_key", Requirement::Controller, Effect::Plain)
                    .detail(move || digest::hex(&key.public)),
            CheckpointCommand::Record(written) =>
                Description::new(RELEASE_0_2, RECORD_ACTION, Requirement::Controller, Effect::Plain)
                    .detail(move || format!("{} {}", written.number, digest::hex(&written.hash))),
            CheckpointCommand::Fail { error } =>
                Description::new(RELEASE_0_2, "audit.checkpoint_failed", Requirement::Controller, Effect::Plain)
                    .detail(move || crate::machine::operation::clip_line(error)),
        }
    }
}

/// Whether the leader should write a checkpoint now.
pub fn is_due(state: &State, now: Stamp) -> bool {
    let every_ms = state.checkpoints.settings().every_ms;
    state.checkpoints.requested.is_some() || waited_ms(state, now).is_some_and(|ms| ms >= every_ms)
}

/// Returns the reason why a checkpoint is overdue, or `None` if no checkpoint is overdue. A checkpoint is overdue if
/// it was requested and writing it failed. It is also overdue if there are unsigned records and no checkpoint has been
/// written for two intervals.
pub fn overdue(state: &State, now: Stamp) -> Option<String> {
    let known = &state.checkpoints;
    let is_late = waited_ms(state, now).is_some_and(|ms| ms >= 2 * known.settings().every_ms);
    let is_refused = known.requested.is_some() && known.failure.is_some();
    // The leader creates the key before its first attempt to write a checkpoint. Without a key, there has been no
    // attempt yet, so nothing counts as overdue.
    (known.key.is_some() && (is_late || is_refused)).then(|| match &known.failure {
        Some(failure) => failure.clone(),
        None => "the leader has not finished writing a checkpoint".to_owned(),
    })
}

/// The time since the last checkpoint. Before the first checkpoint, it is the time since the first backup store was
/// added.
///
/// Each checkpoint is followed by an audit record that reports the checkpoint. Returns `None` if that record is the
/// only new one. Without this exception, each checkpoint would make the next one due, even in an idle fleet.
fn waited_ms(state: &State, now: Stamp) -> Option<u64> {
    let known = &state.checkpoints;
    let since = match &known.last {
        Some(last) if last.revision.next() == state.revision => return None,
        Some(last) => last.at,
        None => state.backup_stores.values().map(|store| store.added).min()?,
    };
    Some(now.millis_since(since))
}

/// The ids of the tenants that are under a legal hold. Their audit records must not expire. A tenant gets a new id
/// when it is undeleted, so the result also includes such a tenant's former ids.
pub fn held(state: &State) -> BTreeSet<TenantId> {
    let mut held = BTreeSet::new();
    let known = state.tenants.keys().chain(state.backups.keys());
    for id in known.filter(|id| policy::is_held(state, id)) {
        held.insert(id.clone());
        if let Some(catalog) = state.backups.get(id) {
            held.extend(catalog.backups.iter().map(|backup| backup.at.owner.clone()));
            held.extend(catalog.former.iter().map(|stay| stay.database.clone()));
        }
    }
    held
}
