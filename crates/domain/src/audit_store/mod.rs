//! The audit store, and the heads of members' chains of PostgreSQL's audit records. The records are not in State.

pub mod alerts;
pub mod layout;
pub mod search;
pub mod tenants;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::backup::Store;
use crate::digest::Hash;
use crate::ids::{Revision, Stamp};
use crate::state::{Change, State};
use crate::values::Name;

/// What audit records call it.
pub const RESOURCE: &str = "audit";

/// What the registry remembers of the audit store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditStore {
    /// The backup stores that have been the audit store. The last one is in use.
    pub used: Vec<UsedStore>,
    /// Each member's last stored segment, also after the member was removed. It lags by up to a minute.
    pub members: OrdMap<Name, MemberHead>,
    /// The last break in each member's chain.
    pub breaks: OrdMap<Name, Break>,
    pub forwarded: Position,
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
        UsedStore {
            name: store.name.clone(),
            url: store.url.clone(),
        }
    }

    /// The backup store at its URL, which may have been removed, or added again under another name.
    pub fn find<'a>(&self, state: &'a State) -> Option<&'a Store> {
        let named = state.backup_stores.get(&self.name).into_iter();
        named
            .chain(state.backup_stores.values())
            .find(|store| store.url == self.url)
    }
}

/// The last segment of a member that is in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberHead {
    /// The registry numbers a member's segments from 1 without gaps, whatever their chains. See [`layout::entry`].
    pub entry: u64,
    pub chain_id: String,
    pub sequence: u64,
    pub hash: Hash,
}

/// A segment that did not follow the one before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Break {
    pub at: Stamp,
    pub detail: String,
}

/// Up to where the SIEM has received both logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Position {
    pub revision: Revision,
    /// By member.
    pub entries: OrdMap<Name, u64>,
}

impl Position {
    /// Takes whatever is further in `other`.
    pub fn advance(&mut self, other: &Position) {
        self.revision = self.revision.max(other.revision);
        for (member, entry) in &other.entries {
            if self.entries.get(member).is_none_or(|known| known < entry) {
                self.entries.insert(member.clone(), *entry);
            }
        }
    }
}

/// What the leader records. Heads and positions only advance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Order {
    Use(UsedStore),
    Heads(OrdMap<Name, MemberHead>),
    Break { member: Name, detail: String },
    Forwarded(Position),
}

impl Order {
    pub(crate) fn apply(self, state: &mut State, at: Stamp) -> Change {
        let before = state.audit_store.clone();
        let known = &mut state.audit_store;
        match self {
            Order::Use(store) => {
                known.used.retain(|used| used.url != store.url);
                known.used.push(store);
            }
            Order::Heads(heads) => {
                for (member, head) in heads {
                    if known
                        .members
                        .get(&member)
                        .is_none_or(|old| old.entry < head.entry)
                    {
                        known.members.insert(member, head);
                    }
                }
            }
            Order::Break { member, detail } => {
                if known.breaks.get(&member).is_none_or(|old| old.detail != detail) {
                    known.breaks.insert(member, Break { at, detail });
                }
            }
            Order::Forwarded(position) => known.forwarded.advance(&position),
        }
        match *known == before {
            true => Change::none(),
            false => Change::of(RESOURCE.to_owned()),
        }
    }

    /// The action and the reason of its audit record.
    pub(crate) fn summary(&self) -> (&'static str, String) {
        match self {
            Order::Use(store) => ("audit.use_store", store.name.to_string()),
            Order::Heads(heads) => {
                let heads = heads
                    .iter()
                    .map(|(member, head)| format!("{member} {}", head.entry));
                ("audit.heads", crate::audit::summarize(heads))
            }
            Order::Break { member, detail } => ("audit.gap", format!("{member}: {detail}")),
            Order::Forwarded(position) => {
                ("audit.forward", format!("through revision {}", position.revision))
            }
        }
    }
}

/// The audit store: the backup store that `setting` names, or else the one in use, or else the oldest that is no copy.
pub fn choose<'a>(state: &'a State, setting: &str) -> Result<&'a Store, String> {
    let mut stores = state.backup_stores.values();
    if !setting.is_empty() {
        return stores.find(|store| store.name.as_str() == setting).ok_or_else(|| {
            format!("audit.store names the backup store {setting}, which does not exist; add it, or change the setting")
        });
    }
    let in_use = state.audit_store.used.last().and_then(|used| used.find(state));
    let originals = stores.filter(|store| !state.store_copies.contains_key(&store.name));
    in_use
        .or_else(|| originals.min_by_key(|store| store.revision))
        .ok_or_else(|| "there is no audit store; add one with `reeve backup store add`".to_owned())
}
