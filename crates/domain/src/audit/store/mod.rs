//! Tracks the store that keeps PostgreSQL's audit records, and the last segment that each member has stored there.
//!
//! A member is one PostgreSQL server of a group. It sends its records in batches, called segments, which are chained
//! by hash. The records themselves are not in `State`.

pub mod copy;
pub mod layout;
pub mod regional;
pub mod reports;
pub mod search;
pub mod tenants;
pub mod verification;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::backup::Store;
use crate::cluster::version::{RELEASE_0_2, RELEASE_0_3, RELEASE_0_5};
use crate::digest::Hash;
use crate::ids::{Revision, Stamp};
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Description, Effect, Requirement};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The resource name of the audit store in audit records and alerts.
pub const RESOURCE: &str = "audit";

/// The registry's state for the audit store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditStore {
    /// The backup stores that have been the fleet's audit store. The last one is in use.
    pub used: Vec<UsedStore>,
    /// Each member's last stored segment. An entry can be up to a minute out of date, and stays after its member is
    /// removed.
    pub members: OrdMap<Name, MemberHead>,
    /// The last break in each member's chain.
    pub breaks: OrdMap<Name, Break>,
    pub forwarded: Position,
    /// For each removed store, the copy that took its place. The setting `audit.store` may still name the former.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub replaced: OrdMap<Name, Name>,
}

impl AuditStore {
    pub fn is_empty(&self) -> bool {
        *self == AuditStore::default()
    }
}

/// A store that audit records were written to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UsedStore {
    pub name: Name,
    pub url: String,
}

impl UsedStore {
    pub fn of(store: &Store) -> UsedStore {
        UsedStore { name: store.name.clone(), url: store.url.clone() }
    }

    /// Finds the backup store, or returns `None` if it was removed. This compares URLs, because the store may have
    /// been added again under another name.
    pub fn find<'a>(&self, state: &'a State) -> Option<&'a Store> {
        let named = state.backup_stores.get(&self.name).into_iter();
        named.chain(state.backup_stores.values()).find(|store| store.url == self.url)
    }
}

/// A member's last stored segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberHead {
    /// The segment's number. The registry numbers a member's segments from 1 without gaps, and keeps counting when the
    /// member starts a new hash chain. See [`layout::entry`].
    pub entry: u64,
    pub chain_id: String,
    pub sequence: u64,
    pub hash: Hash,
}

/// A break in a member's hash chain: a segment did not continue from the previous segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Break {
    pub at: Stamp,
    pub detail: String,
}

/// How much of the registry's and PostgreSQL's audit logs the SIEM has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Position {
    pub revision: Revision,
    /// For each member, the number of the last segment that was forwarded.
    pub entries: OrdMap<Name, u64>,
}

impl Position {
    /// Raises the revision and each member's entry to the value in `other`, if that value is higher.
    pub fn advance(&mut self, other: &Position) {
        self.revision = self.revision.max(other.revision);
        for (member, entry) in &other.entries {
            if self.entries.get(member).is_none_or(|known| known < entry) {
                self.entries.insert(member.clone(), *entry);
            }
        }
    }
}

/// The commands with which the leader updates the audit store's state. They never move a [`MemberHead`] or the
/// forwarded [`Position`] backwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum AuditStoreCommand {
    Use(UsedStore),
    Heads(OrdMap<Name, MemberHead>),
    Break { member: Name, detail: String },
    Forwarded(Position),
    UseRegional(UsedStore),
    Verified(verification::Attempt),
    Copied(copy::Report),
}

/// An admin's change to the audit stores. A field that is `None` or false changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// A backup store that becomes the audit store of its region.
    pub regional_store: Option<Name>,
    /// A region whose records go to the fleet's audit store, wherever that is.
    pub clear_region: Option<Name>,
    pub verify_every_ms: Option<u64>,
    /// Accepts the problems that the last verification found.
    pub accept_problems: bool,
}

impl Settings {
    pub fn is_empty(&self) -> bool {
        *self == Settings::default()
    }

    /// Returns whether anything has changed.
    pub(crate) fn apply(&self, state: &mut State, at: Stamp) -> Result<bool, Refusal> {
        let before = (state.audit_regions.clone(), state.audit_verification.clone());
        if self.verify_every_ms.is_some_and(|ms| !verification::EVERY_MS.contains(&ms)) {
            return Err(Refusal::field("verify_every", "must be from one second to 90 days"));
        }
        if let Some(region) = &self.clear_region {
            regional::clear(state, at, region)?;
        }
        if let Some(store) = &self.regional_store {
            regional::assign(state, at, store)?;
        }
        let known = &mut state.audit_verification;
        known.every_ms = self.verify_every_ms.or(known.every_ms);
        if self.accept_problems {
            known.accepted = known.problems.as_ref().map(|problems| problems.digest);
        }
        Ok(before.0 != state.audit_regions || before.1 != state.audit_verification)
    }

    /// Describes the change for its audit record.
    pub(crate) fn summary(&self) -> impl Iterator<Item = String> + use<> {
        let parts = [
            (self.clear_region.as_ref()).map(|region| format!("region {region} uses the fleet's store")),
            (self.regional_store.as_ref()).map(|store| format!("store {store} keeps its region's records")),
            self.verify_every_ms.map(|ms| format!("verify every {} s", ms / 1_000)),
            self.accept_problems.then(|| "the last verification's problems are accepted".to_owned()),
        ];
        parts.into_iter().flatten()
    }
}

impl AuditStoreCommand {
    pub(crate) fn apply(self, state: &mut State, at: Stamp) -> Change {
        let before = state.audit_store.clone();
        let known = &mut state.audit_store;
        match self {
            AuditStoreCommand::Use(store) => {
                known.used.retain(|used| used.url != store.url);
                known.used.push(store);
            }
            AuditStoreCommand::Heads(heads) => {
                for (member, head) in heads {
                    if known.members.get(&member).is_none_or(|old| old.entry < head.entry) {
                        known.members.insert(member, head);
                    }
                }
            }
            AuditStoreCommand::Break { member, detail } => {
                if known.breaks.get(&member).is_none_or(|old| old.detail != detail) {
                    known.breaks.insert(member, Break { at, detail });
                }
            }
            AuditStoreCommand::Forwarded(position) => known.forwarded.advance(&position),
            AuditStoreCommand::UseRegional(store) => {
                return match regional::record_use(state, at, store) {
                    true => Change::of(AuditResource::AuditStore),
                    false => Change::none(),
                };
            }
            AuditStoreCommand::Copied(report) => return report.apply(state, at),
            AuditStoreCommand::Verified(attempt) => {
                state.audit_verification.record(attempt, at);
                return Change::of(AuditResource::AuditStore);
            }
        }
        match *known == before {
            true => Change::none(),
            false => Change::of(AuditResource::AuditStore),
        }
    }

    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        match self {
            AuditStoreCommand::Use(store) | AuditStoreCommand::UseRegional(store) =>
                Description::new(RELEASE_0_2, "audit.use_store", Requirement::Controller, Effect::Plain)
                    .detail(move || store.name.to_string()),
            AuditStoreCommand::Verified(attempt) =>
                Description::new(RELEASE_0_3, "audit.verify", Requirement::Controller, Effect::Plain)
                    .detail(move || attempt.summary()),
            AuditStoreCommand::Copied(report) =>
                Description::new(RELEASE_0_5, "audit.copy", Requirement::Controller, Effect::Plain)
                    .detail(move || report.summary()),
            AuditStoreCommand::Heads(heads) =>
                Description::new(RELEASE_0_2, "audit.heads", Requirement::Controller, Effect::Plain).detail(move || {
                    crate::machine::audit_summary::summarize(heads.iter().map(|(member, head)| format!("{member} {}", head.entry)))
                }),
            AuditStoreCommand::Break { member, detail } =>
                Description::new(RELEASE_0_2, "audit.gap", Requirement::Controller, Effect::Plain)
                    .detail(move || format!("{member}: {detail}")),
            AuditStoreCommand::Forwarded(position) =>
                Description::new(RELEASE_0_2, "audit.forward", Requirement::Controller, Effect::Plain)
                    .detail(move || format!("through revision {}", position.revision)),
        }
    }
}

/// Chooses the fleet's audit store. `setting` is the value of `audit.store`; if it names a store, that store is
/// chosen, or the copy that has taken its place. If it is empty, the store in use is kept. If no store is in use
/// either, this picks the oldest store that is not a copy of another store.
pub fn choose<'a>(state: &'a State, setting: &str) -> Result<&'a Store, String> {
    let stores = state.backup_stores.values();
    if !setting.is_empty() {
        let named = |name: Name| {
            let successor = || state.backup_stores.get(state.audit_store.replaced.get(&name)?);
            state.backup_stores.get(&name).or_else(successor)
        };
        return Name::parse(setting).ok().and_then(named).ok_or_else(|| {
            format!("audit.store names the backup store {setting}, which does not exist; add it, or change the setting")
        });
    }
    let in_use = state.audit_store.used.last().and_then(|used| used.find(state));
    let originals = stores.filter(|store| !state.store_copies.contains_key(&store.name));
    in_use
        .or_else(|| originals.min_by_key(|store| store.revision))
        .ok_or_else(|| "there is no audit store; add one with `reeve backup store add`".to_owned())
}
