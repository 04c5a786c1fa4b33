//! The key ring in State, and the steps by which it changes.
//!
//! ```text
//! Stage ─► every node opens the new ring and reports ─► Activate ─┬─► Rewrap*       secrets in State
//!                                                                 ├─► ReportNode    each node's data key
//!                                                                 └─► ReportStore   the keys in each backup store
//! ```
//! A ring is encrypted before it is proposed, so this module never sees a key. To "open" a ring is to decrypt it,
//! using the ring's provider (a key file, Vault or KMS). Each change makes a new ring with a higher generation number.
//! A cluster has no ring until its keys are first changed.

pub mod envelopes;
pub mod needs;
pub mod provider_check;
pub mod rewrap;
mod ring;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::ring::{
    Auth, FormerFile, KeyInfo, Kind, Provider, ProviderKind, Recovery, Ring, wal_key_id, wal_key_number,
};
use crate::backup::Store;
use crate::cluster::version::{RELEASE_0_2, RELEASE_0_3};
use crate::group::{Group, Member, MemberStatus};
use crate::ids::{NodeId, Revision, Stamp};
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Command, Description, Effect, Requirement, on_fleet};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The capability that an agent reports if it can work with a key ring.
pub const CAPABILITY: &str = "keys";
/// The resource name of the key ring in audit records and alerts.
pub const RESOURCE: &str = "keys";
/// The most keys in a ring. The ring must stay small, because each tenant's key object in a backup store holds a copy
/// of the ring.
pub const KEYS_MAX: usize = 100;
/// The shortest interval of scheduled rotation.
pub const EVERY_MS_MIN: u64 = 60_000;

/// The key ring, and the progress of its last change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Keys {
    /// The generation of the last ring that was staged, even if it was cancelled.
    pub generation: u64,
    pub ring: Option<Arc<Ring>>,
    /// The staged ring. It takes effect once every node has opened it.
    pub pending: Option<Arc<Ring>>,
    /// When each key left the ring, by id.
    pub retired: BTreeMap<String, Stamp>,
    pub nodes: BTreeMap<NodeId, NodeReport>,
    pub stores: BTreeMap<Name, StoreReport>,
    pub schedule: Option<Schedule>,
}

/// A node's progress in adopting the ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeReport {
    /// The generation of the last pending ring that the node has opened and saved. If the pending ring changes the
    /// provider, the node must open it with the new provider.
    pub staged: u64,
    /// The generation of the ring that the node uses for encryption. That ring also encrypts the node's own data key.
    pub active: u64,
    /// Why the node cannot proceed. Empty if there is no error.
    pub error: String,
    /// A plain-text key file that the node did not remove. Empty if there is no such file.
    pub key_file: String,
}

/// A backup store's progress in adopting the ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreReport {
    /// Distinguishes the store from a later store with the same name.
    pub store_revision: Revision,
    /// All key objects in the store are encrypted with this generation of the ring.
    pub generation: u64,
    /// The number of the newest WAL key that the store holds. New archives in the store never use a newer key.
    pub wal_key: u64,
    /// The number of key objects that are damaged or belong to another cluster.
    pub unreadable: u32,
    /// Why the last attempt failed. Empty if it succeeded.
    pub error: String,
}

/// Scheduled rotation of the root key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    pub every_ms: u64,
    /// When the schedule was set.
    pub since: Stamp,
}

/// Why a new ring is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    Rotate,
    Retire,
    Provider,
    Recovery,
}

/// The commands about keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum KeysCommand {
    Stage {
        purpose: Purpose,
        ring: Arc<Ring>,
    },
    Activate {
        generation: u64,
    },
    Cancel,
    Rewrap(rewrap::Rewrap),
    ReportNode {
        node: NodeId,
        report: NodeReport,
    },
    ReportStore {
        agent: Name,
        store: Name,
        generation: u64,
        unreadable: u32,
        error: String,
    },
    /// Sets the interval of scheduled rotation. 0 turns scheduled rotation off.
    SetSchedule {
        every_ms: u64,
    },
    /// Reports that a node's provider fails to open the ring. An empty error means that the provider works again.
    ReportProvider {
        node: NodeId,
        error: String,
    },
}

impl Keys {
    /// Returns true if the cluster's keys have never been changed.
    pub fn is_empty(&self) -> bool {
        *self == Keys::default()
    }

    /// The last report about a store. `None` if that report is about an earlier store with the same name.
    pub fn report_of(&self, store: &Store) -> Option<&StoreReport> {
        let report = self.stores.get(&store.name);
        report.filter(|report| report.store_revision == store.revision)
    }

    /// The generation of the ring that encrypts the key objects in a store, according to the store's last report.
    pub fn generation_of(&self, store: &Store) -> u64 {
        self.report_of(store).map_or(0, |report| report.generation)
    }

    /// The WAL key with which archives in this store are written.
    pub fn wal_key_of(&self, store: &Store) -> u64 {
        let Some(ring) = &self.ring else { return 0 };
        let held = self.report_of(store).map(|report| report.wal_key);
        held.filter(|held| ring.wal_keys().any(|number| number == *held)).unwrap_or_else(|| ring.wal_key())
    }

    fn is_being_retired(&self, id: &str) -> bool {
        let has = |ring: &Option<Arc<Ring>>| ring.as_ref().map(|ring| ring.key(id).is_some());
        self.retired.contains_key(id) || (has(&self.ring), has(&self.pending)) == (Some(true), Some(false))
    }
}

impl KeysCommand {
    pub(crate) fn apply(self, state: &mut State, at: Stamp) -> Result<Change, Refusal> {
        let before = state.keys.clone();
        match self {
            KeysCommand::Stage { ring, purpose } => {
                stage(state, ring)?;
                if purpose == Purpose::Rotate {
                    crate::tenant::erasure::erase::note_resolved_alias(state);
                }
            }
            KeysCommand::ReportProvider { node, error } => {
                return provider_check::report(state, node, error).map(change_if);
            }
            KeysCommand::Activate { generation } => activate(state, at, generation),
            KeysCommand::Cancel => state.keys.pending = None,
            KeysCommand::Rewrap(command) => {
                return Ok(change_if(rewrap::apply(state, &command, state.revision.next())));
            }
            KeysCommand::ReportNode { node, report } if state.nodes.contains_key(&node) => {
                state.keys.nodes.retain(|id, _| state.nodes.contains_key(id));
                state.keys.nodes.insert(node, report);
            }
            KeysCommand::ReportNode { node, .. } => return Err(Refusal::NodeNotFound(node.0)),
            KeysCommand::ReportStore { agent, store, generation, unreadable, error } => {
                report_store(state, &agent, &store, generation, unreadable, error)
            }
            KeysCommand::SetSchedule { every_ms } => set_schedule(state, at, every_ms)?,
        }
        Ok(change_if(state.keys != before))
    }

    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::ChangeCluster;
        match self {
            KeysCommand::Stage { purpose, .. } => {
                let name = match purpose {
                    Purpose::Rotate => "key.rotate",
                    Purpose::Retire => "key.retire",
                    Purpose::Provider => "key.set_provider",
                    Purpose::Recovery => "key.set_recovery_key",
                };
                Description::new(RELEASE_0_2, name, Requirement::ControllerOr(ChangeCluster, None), Effect::Plain)
            }
            KeysCommand::Activate { generation } =>
                Description::new(RELEASE_0_2, "key.activate", Requirement::Controller, Effect::Plain)
                    .detail(move || format!("generation {generation}")),
            KeysCommand::Cancel =>
                Description::new(RELEASE_0_2, "key.cancel", on_fleet(ChangeCluster), Effect::Plain),
            KeysCommand::Rewrap(command) =>
                Description::new(RELEASE_0_2, "key.rewrap", Requirement::Controller, Effect::Plain)
                    .detail(move || format!("{} secrets", command.secrets.len())),
            KeysCommand::ReportNode { node, report } => {
                let requirement = Requirement::ActionOrNode(ChangeCluster, *node);
                Description::new(RELEASE_0_2, "key.report_node", requirement, Effect::Plain)
                    .detail(move || format!("node {node} uses generation {}", report.active))
            }
            KeysCommand::ReportStore { agent, store, error, .. } =>
                Description::new(RELEASE_0_2, "key.report_store", Requirement::Agent(agent), Effect::Plain)
                    .detail(move || match error.is_empty() {
                        true => format!("store {store} is up to date"),
                        false => format!("store {store}: {error}"),
                    }),
            KeysCommand::SetSchedule { .. } =>
                Description::new(RELEASE_0_2, "key.schedule", on_fleet(ChangeCluster), Effect::Plain),
            KeysCommand::ReportProvider { node, error } => {
                let requirement = Requirement::ActionOrNode(ChangeCluster, *node);
                Description::new(RELEASE_0_3, "key.report_provider", requirement, Effect::Plain)
                    .detail(move || match error.is_empty() {
                        true => format!("node {node} can open the ring"),
                        false => format!("node {node}: {error}"),
                    })
            }
        }
    }
}

fn change_if(happened: bool) -> Change {
    match happened {
        true => Change::of(AuditResource::Keys),
        false => Change::none(),
    }
}

/// Refuses a command if any of its secrets is encrypted with a key that is retired or being retired. Nothing could
/// decrypt such a secret later.
pub(crate) fn check(state: &State, command: &Command) -> Result<(), Refusal> {
    if state.keys.retired.is_empty() && state.keys.pending.is_none() {
        return Ok(());
    }
    let ids = envelopes::count(command);
    match ids.keys().find(|id| state.keys.is_being_retired(id)) {
        Some(id) => Err(Refusal::Keys(format!(
            "key {id} was retired while this request was on its way; send it again"
        ))),
        None => Ok(()),
    }
}

/// The id of the key that the cluster was created with.
pub fn first_id(state: &State) -> &str {
    match (&state.keys.ring, &state.cluster.audit_key) {
        (Some(ring), _) => &ring.first,
        (None, Some(sealed)) => sealed.parts().kid,
        (None, None) => "",
    }
}

/// Whether a member's agent can work with a key ring.
pub fn is_capable(member: &Member) -> bool {
    member.facts.steps.contains(CAPABILITY)
}

/// Checks that a new ring can be staged now. Fails if another change is pending, or if an agent is too old to support
/// key rings.
pub fn check_idle(state: &State) -> Result<(), Refusal> {
    if state.keys.pending.is_some() {
        let why =
            "another change of keys is waiting for nodes; see `reeve key ls`, or run `reeve key cancel`";
        return Err(Refusal::Keys(why.to_owned()));
    }
    let groups = state.groups.values().filter(|group| !group.fenced);
    let mut members = groups.flat_map(|group| &group.members);
    match members.find(|member| member.status != MemberStatus::Joining && !is_capable(member)) {
        Some(member) => Err(Refusal::Keys(format!(
            "agent {} cannot work with replaced keys; upgrade it first",
            member.name
        ))),
        None => Ok(()),
    }
}

fn stage(state: &mut State, ring: Arc<Ring>) -> Result<(), Refusal> {
    let refused = |why: String| Err(Refusal::Keys(why));
    check_idle(state)?;
    if ring.generation != state.keys.generation + 1 || ring.first != first_id(state) {
        return refused("the keys changed since this request was made; send it again".to_owned());
    }
    if ring.keys.len() > KEYS_MAX {
        return refused(format!("the ring holds {KEYS_MAX} keys; retire some with `reeve key retire`"));
    }
    let (provider, had_recovery) = match &state.keys.ring {
        Some(old) => (old.provider.clone(), old.recovery.is_some()),
        None => (Provider::first_file(&ring.first), false),
    };
    // After a change of provider, the operator's offline copy of `root.key` cannot open the ring, so the operator
    // needs a recovery key for emergencies. Both the old and the new ring must have a recovery key.
    if ring.provider != provider && !(had_recovery && ring.recovery.is_some()) {
        return refused(
            "the root.key in your safe will not open what is written with another provider; first create a \
             recovery key with `reeve key recovery`"
                .to_owned(),
        );
    }
    if needs::keys(state).iter().any(|key| ring.key(&key.id).is_none()) {
        for (key, needs) in needs::all(state) {
            if ring.key(&key.id).is_none() && !needs.is_empty() {
                return refused(format!(
                    "key {} is still needed by {}; `reeve key ls` shows when it is free",
                    key.id,
                    needs.join(", ")
                ));
            }
        }
    }
    state.keys.generation = ring.generation;
    state.keys.pending = Some(ring);
    crate::tenant::erasure::erase::note_providers(state);
    Ok(())
}

/// The nodes that have yet to open the pending ring.
pub fn nodes_behind(state: &State) -> impl Iterator<Item = NodeId> + '_ {
    let pending = state.keys.pending.as_ref().map(|ring| ring.generation);
    let staged = |id: &NodeId| state.keys.nodes.get(id).map(|report| report.staged);
    let nodes = state.nodes.keys().copied();
    nodes.filter(move |id| pending.is_some() && staged(id) != pending)
}

fn activate(state: &mut State, at: Stamp, generation: u64) {
    let ring = state.keys.pending.clone();
    let Some(ring) = ring.filter(|ring| ring.generation == generation) else {
        return;
    };
    if nodes_behind(state).next().is_some() {
        return;
    }
    for key in needs::keys(state) {
        if ring.key(&key.id).is_none() {
            state.keys.retired.insert(key.id, at);
        }
    }
    // Each store keeps using its present WAL key until an agent has written the new ring to the store.
    let reports = state.backup_stores.values().map(|store| {
        let report = StoreReport {
            store_revision: store.revision,
            wal_key: state.keys.wal_key_of(store),
            ..state.keys.report_of(store).cloned().unwrap_or_default()
        };
        (store.name.clone(), report)
    });
    state.keys.stores = reports.collect();
    state.keys.pending = None;
    state.keys.ring = Some(ring);
    // Each agent stores a signed record of its group, and that record includes the ring. Mark every group as
    // modified, so that the agents get new records.
    for mut group in state.groups.clone().values().cloned() {
        group.modified = state.revision.next();
        state.groups.insert(group.name.clone(), group);
    }
}

/// The groups whose primary may re-encrypt a store's key objects. Empty if the store is up to date.
pub fn store_workers<'a>(state: &'a State, store: &'a Store) -> impl Iterator<Item = &'a Group> {
    let ring = state.keys.ring.as_ref();
    let is_due = ring.is_some_and(|ring| state.keys.generation_of(store) != ring.generation);
    state.groups.values().filter(move |group| {
        let mut primary = group.members.iter().filter(|member| member.name == group.primary);
        is_due && group.region == store.region && !group.fenced && primary.any(is_capable)
    })
}

fn report_store(
    state: &mut State,
    agent: &Name,
    name: &Name,
    generation: u64,
    unreadable: u32,
    error: String,
) {
    let ring = state.keys.ring.clone();
    let ring = ring.filter(|ring| ring.generation == generation);
    let (Some(ring), Some(store)) = (ring, state.backup_stores.get(name)) else {
        return;
    };
    if !store_workers(state, store).any(|group| group.primary == *agent) {
        return;
    }
    let (generation, wal_key) = match error.is_empty() {
        true => (generation, ring.wal_key()),
        false => (state.keys.generation_of(store), state.keys.wal_key_of(store)),
    };
    let report = StoreReport { store_revision: store.revision, generation, wal_key, unreadable, error };
    state.keys.stores.insert(name.clone(), report);
}

fn set_schedule(state: &mut State, at: Stamp, every_ms: u64) -> Result<(), Refusal> {
    if (1..EVERY_MS_MIN).contains(&every_ms) {
        return Err(Refusal::BadField {
            field: "rotate_every".to_owned(),
            why: "must be at least one minute".to_owned(),
        });
    }
    if state.keys.schedule.map_or(0, |schedule| schedule.every_ms) != every_ms {
        state.keys.schedule = (every_ms > 0).then_some(Schedule { every_ms, since: at });
    }
    Ok(())
}

/// When the root key is next rotated. The cluster's first key has no creation time, so its age is measured from when
/// the schedule was set.
pub fn next_rotation(state: &State) -> Option<Stamp> {
    let schedule = state.keys.schedule?;
    let current = state.keys.ring.as_ref().and_then(|ring| ring.current(Kind::Root));
    let created = current.filter(|key| key.generation > 0).map(|key| key.created);
    Some(created.unwrap_or(schedule.since).plus_millis(schedule.every_ms))
}

/// Makes a restored State use `ring`, the newest ring that the restore found. Resets the progress of every store and
/// node, so that each is checked again.
pub fn restore(state: &mut State, ring: Arc<Ring>) {
    state.keys.generation = state.keys.generation.max(ring.generation);
    state.keys.pending = None;
    state.keys.nodes.clear();
    for report in state.keys.stores.values_mut() {
        report.generation = 0;
    }
    // Forget the archives whose WAL key is not in the ring. A WAL key is retired only after its archives were deleted,
    // so those archives no longer exist.
    for (group, mut archives) in state.wal_archives.clone() {
        archives.retain(|archive| ring.wal_keys().any(|number| number == archive.at.wal_key));
        match archives.is_empty() {
            true => state.wal_archives.remove(&group),
            false => state.wal_archives.insert(group, archives),
        };
    }
    state.keys.ring = Some(ring);
}
