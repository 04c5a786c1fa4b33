//! Lists the remaining uses of each key, and the work that a key change is still waiting for.

use std::collections::BTreeMap;

use super::{KeyInfo, Kind, ProviderKind, envelopes, first_id, next_rotation, nodes_behind, store_workers};
use crate::ids::{NodeId, Stamp};
use crate::machine::frozen_text::STILL_NEEDED;
use crate::machine::state::State;

/// The keys of the ring, oldest first. Until the keys are first changed, there is only the cluster's first key.
pub fn keys(state: &State) -> Vec<KeyInfo> {
    match &state.keys.ring {
        Some(ring) => ring.keys.clone(),
        None => vec![KeyInfo::first(first_id(state))],
    }
}

/// Each key, with a list of its remaining uses. A key with no uses can be retired. This reads all of State.
pub fn all(state: &State) -> Vec<(KeyInfo, Vec<String>)> {
    with_secrets(state, &secrets(state))
}

/// Counts the secrets in State, grouped by the root key that encrypts them.
pub fn secrets(state: &State) -> BTreeMap<String, u64> {
    // Skip three fields that are large and hold no secrets.
    envelopes::count(&State {
        requests: Default::default(),
        claims: Default::default(),
        heads: Default::default(),
        ..state.clone()
    })
}

/// Like [`secrets`], but faster, because it does not serialize every tenant. Use it only to show progress, never to
/// decide whether a key can be retired.
pub fn secrets_quickly(state: &State) -> BTreeMap<String, u64> {
    let mut counts =
        secrets(&State { tenants: Default::default(), placed: Default::default(), ..state.clone() });
    for sealed in state.tenants.values().flat_map(|tenant| super::rewrap::of_tenant(tenant)) {
        let id = sealed.parts().kid;
        match counts.get_mut(id) {
            Some(count) => *count += 1,
            None => {
                counts.insert(id.to_owned(), 1);
            }
        }
    }
    counts
}

/// Like [`all`], but uses the caller's counts of the secrets instead of counting them again.
pub fn with_secrets(state: &State, secrets: &BTreeMap<String, u64>) -> Vec<(KeyInfo, Vec<String>)> {
    let keys = keys(state);
    let needs = |(at, key): (usize, &KeyInfo)| {
        let successor = keys[at + 1..].iter().find(|later| later.kind == key.kind);
        (key.clone(), of(state, key, successor, secrets))
    };
    keys.iter().enumerate().map(needs).collect()
}

fn of(
    state: &State,
    key: &KeyInfo,
    successor: Option<&KeyInfo>,
    secrets: &BTreeMap<String, u64>,
) -> Vec<String> {
    let ring = state.keys.ring.as_deref();
    let mut needs = Vec::new();
    match (successor, key.kind) {
        (None, Kind::Root) => needs.push("new secrets".to_owned()),
        (None, Kind::Backup) => needs.push("new backups".to_owned()),
        (_, Kind::Wal) => {}
        (Some(successor), kind) => {
            let active = |id: &NodeId| state.keys.nodes.get(id).map_or(0, |report| report.active);
            let nodes = state.nodes.keys().filter(|id| active(id) < successor.generation);
            needs.extend(nodes.filter(|_| kind == Kind::Root).map(|id| format!("node {id}")));
            let stores = state.backup_stores.values();
            let stores = stores.filter(|store| state.keys.generation_of(store) < successor.generation);
            needs.extend(stores.map(|store| format!("tenants' keys in store {}", store.name)));
        }
    }
    needs.extend(secrets.get(&key.id).map(|count| format!("{count} secrets")));
    if let Some(number) = key.wal_number() {
        let mut stores = state.backup_stores.values();
        if ring.is_none_or(|ring| ring.wal_key() == number)
            || stores.any(|store| state.keys.wal_key_of(store) == number)
        {
            needs.push("new WAL archives".to_owned());
        }
        let archives = state.wal_archives.values().flatten();
        let archives = archives.filter(|archive| archive.at.wal_key == number);
        needs.extend(archives.map(|archive| format!("WAL archive {}", archive.at.folder())));
    }
    if ring.is_none_or(|ring| ring.provider.kind == ProviderKind::File && ring.provider.key == key.id) {
        needs.push("the file provider".to_owned());
    }
    needs
}

/// The work that the last key change is still waiting for. Empty if the change is complete.
pub fn waiting_for(state: &State, secrets: &BTreeMap<String, u64>) -> Vec<String> {
    let because = |what: String, error: &str| match error.is_empty() {
        true => what,
        false => format!("{what}: {error}"),
    };
    let report = |id: NodeId| state.keys.nodes.get(&id).cloned().unwrap_or_default();
    if state.keys.pending.is_some() {
        let nodes = nodes_behind(state)
            .map(|id| because(format!("node {id} to open the new ring"), &report(id).error));
        let mut waits: Vec<String> = nodes.collect();
        if waits.is_empty() {
            waits.push("the leader to activate the new ring".to_owned());
        }
        return waits;
    }
    let Some(ring) = &state.keys.ring else {
        return Vec::new();
    };
    let nodes = state.nodes.keys().filter(|id| report(**id).active != ring.generation);
    let nodes = nodes.map(|id| because(format!("node {id} to use the new ring"), &report(*id).error));
    let mut waits: Vec<String> = nodes.collect();
    let current = ring.current(Kind::Root).map(|key| &key.id);
    let old = secrets.iter().filter(|(id, _)| Some(*id) != current && ring.key(id).is_some());
    let old: u64 = old.map(|(_, count)| count).sum();
    if old > 0 {
        waits.push(format!("{old} secrets to be encrypted again"));
    }
    for store in state.backup_stores.values() {
        if state.keys.generation_of(store) != ring.generation {
            let error = match store_workers(state, store).next() {
                Some(_) => state.keys.report_of(store).map_or("", |report| &report.error),
                None => "its region has no primary with a current agent",
            };
            waits.push(because(format!("store {} to get the new ring", store.name), error));
        }
    }
    waits
}

/// The plain-text key files that an operator must remove from nodes.
pub fn key_files(state: &State) -> Vec<String> {
    reported_files(state).filter(|file| !file.ends_with(STILL_NEEDED)).collect()
}

/// The recovery key files that must stay for now, because their nodes have no other way to open the ring.
pub fn needed_files(state: &State) -> Vec<String> {
    reported_files(state).filter(|file| file.ends_with(STILL_NEEDED)).collect()
}

fn reported_files(state: &State) -> impl Iterator<Item = String> + '_ {
    let reports = state.keys.nodes.iter();
    let left = reports.filter(|(id, report)| state.nodes.contains_key(*id) && !report.key_file.is_empty());
    left.map(|(id, report)| format!("node {id}: {}", report.key_file))
}

/// Lists unfinished work on the keys. An alert is raised if the work stays unfinished. Secrets that await
/// re-encryption are left out, because counting them is slow.
pub fn overdue(state: &State, now: Stamp) -> Vec<String> {
    let waits = waiting_for(state, &BTreeMap::new()).into_iter();
    let due = next_rotation(state).filter(|due| *due <= now);
    waits
        .map(|what| format!("waiting for {what}"))
        .chain(due.map(|due| format!("the root key was to be rotated at {}", due.rfc3339())))
        .chain(reported_files(state))
        .collect()
}
