//! Tests that a node never applies log entries or snapshots in the format of a later release. Instead, the node stops
//! and reports what it could not read.

use std::sync::Arc;

use openraft::EntryPayload;
use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;
use reeve_domain::audit::Seed;
use reeve_domain::cluster::version::RaiseVersion;
use reeve_domain::{Actor, Command, State, Versions};
use reeve_storage::envelope::EnvelopeKey;
use serde::Serialize;
use tempfile::TempDir;

use super::log_store::NoopSink;
use crate::Fatal;
use crate::snapshot::SnapshotStore;
use crate::state_machine::{SharedState, StateMachine};
use crate::types::{Entry, Payload, SnapshotMeta, log_id};

type FatalMessage = Arc<Mutex<String>>;

fn store(folder: &TempDir) -> SnapshotStore {
    SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap()
}

/// Opens a state machine. Also returns the slot that receives its fatal error message.
fn open(folder: &TempDir) -> (std::io::Result<StateMachine>, FatalMessage) {
    let message = FatalMessage::default();
    let captured = message.clone();
    let fatal = Fatal::new(move |why| *captured.lock() = why.to_owned());
    let store = store(folder);
    let best = store.best(None);
    (StateMachine::begin(best, store, SharedState::new(), Arc::new(NoopSink), fatal), message)
}

/// An entry as a later release might write it.
#[derive(Serialize)]
struct LaterEntry<T> {
    format: u16,
    stamp: u64,
    actor: Actor,
    principal_rev: u64,
    policy_rev: u64,
    request: Option<()>,
    seed: Seed,
    command: T,
}

#[derive(Serialize)]
enum LaterCommand {
    Migrate { tenant: String },
    Rest,
    CreateRegion { name: String, display_name: String, law: String },
}

fn later<T: Serialize>(format: u16, command: T) -> Vec<u8> {
    let entry = LaterEntry {
        format,
        stamp: 1,
        actor: Actor::Controller,
        principal_rev: 0,
        policy_rev: 0,
        request: None,
        seed: Seed::default(),
        command,
    };
    rmp_serde::to_vec_named(&entry).unwrap()
}

async fn fatal_message(payload: Vec<u8>) -> String {
    let folder = tempfile::tempdir().unwrap();
    let (machine, message) = open(&folder);
    let mut machine = machine.unwrap();
    let entry = Entry { log_id: log_id(1, 1, 41), payload: EntryPayload::Normal(Payload(payload.into())) };
    let applied = machine.apply(futures::stream::iter([Ok((entry, None))])).await;
    assert!(applied.is_err(), "the entry was applied");
    assert_eq!(machine.applied_state().await.unwrap().0, None, "the entry was skipped");
    message.lock().clone()
}

#[tokio::test]
async fn an_unknown_entry_is_reported_and_never_skipped() {
    let migrate = LaterCommand::Migrate { tenant: "t".into() };
    let region =
        LaterCommand::CreateRegion { name: "vn".into(), display_name: String::new(), law: "vn".into() };
    let cases = [
        (later(1, migrate), "holds command Migrate, which"),
        (later(1, LaterCommand::Rest), "holds command Rest, which"),
        (later(1, region), "does not know: unknown field `law`"),
        (later(9, LaterCommand::Rest), "holds layout 9 of an entry, with command Rest"),
        (b"no entry".to_vec(), "holds something other than an entry"),
    ];
    for (payload, what) in cases {
        let message = fatal_message(payload).await;
        assert!(
            message.contains("log entry 41 ") && message.contains(what),
            "{what:?} is missing in: {message}"
        );
        assert!(
            message.contains(env!("CARGO_PKG_VERSION")) && message.contains("install the program"),
            "{message}"
        );
    }
}

#[tokio::test]
async fn raising_the_cluster_to_an_unsupported_version_stops_the_node() {
    let to = Versions::KNOWN.max + 1;
    let folder = tempfile::tempdir().unwrap();
    let state = founded(Versions::KNOWN.min);
    store(&folder).write(&at(40), &state, || Ok(())).unwrap();
    let (machine, message) = open(&folder);
    let mut machine = machine.unwrap();
    let known = state.nodes.keys().map(|id| (*id, Versions { min: 1, max: to }));
    let raise = Command::RaiseVersion(RaiseVersion { to, known: known.collect() });
    let mut entry: reeve_domain::Entry = reeve_codec::entry::decode(&later(1, raise)).unwrap();
    entry.policy_rev = state.policy_rev;
    let entry = Entry {
        log_id: log_id(1, 1, 41),
        payload: EntryPayload::Normal(Payload(reeve_codec::entry::encode(&entry).unwrap().into())),
    };
    assert!(machine.apply(futures::stream::iter([Ok((entry, None))])).await.is_err());
    let message = message.lock();
    assert!(message.contains(&format!("log entry 41: this cluster is at version {to}")), "{message}");
}

fn founded(version: u32) -> State {
    let mut state = State::default();
    (state.cluster.id, state.cluster.version) = ("c-1".into(), version);
    state
}

fn at(index: u64) -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(log_id(1, 1, index)), ..Default::default() }
}

/// Encodes a State with an extra field that this release does not know.
fn with_a_later_field(state: &State) -> Vec<u8> {
    let mut bytes = reeve_codec::state::encode(state).unwrap();
    // A MessagePack map of more than fifteen pairs starts with a type byte and a two-byte count of the pairs.
    assert_eq!(bytes[0], 0xde);
    bytes[2] += 1;
    bytes.extend(rmp_serde::to_vec(&"law").unwrap());
    bytes.extend(rmp_serde::to_vec(&"vn").unwrap());
    bytes
}

#[tokio::test]
async fn a_snapshot_of_a_later_release_is_refused_but_not_treated_as_damage() {
    let plain = |state: &State| reeve_codec::state::encode(state).unwrap();
    let next = Versions::KNOWN.max + 1;
    let cases = [
        (plain(&founded(next)), format!("this cluster is at version {next}")),
        (with_a_later_field(&founded(next)), format!("a state of cluster version {next}, which")),
    ];
    for (bytes, what) in &cases {
        // The node's own snapshot, at startup.
        let folder = tempfile::tempdir().unwrap();
        let make = |folder: &TempDir| {
            let mut writer = store(folder).writer(&at(7)).unwrap();
            std::io::Write::write_all(&mut writer, bytes).unwrap();
            writer.finish().unwrap()
        };
        store(&folder).take_in(&make(&folder), &at(7)).unwrap();
        let (machine, message) = open(&folder);
        assert!(machine.is_err());
        assert!(message.lock().contains(what), "{}", message.lock());
        let kept = store(&folder).newest().unwrap();
        assert!(kept.is_some(), "the snapshot was set aside as damaged");

        // A snapshot received from the leader.
        let folder = tempfile::tempdir().unwrap();
        let (machine, message) = open(&folder);
        let mut machine = machine.unwrap();
        assert!(machine.install_snapshot(&at(7), make(&folder)).await.is_err());
        assert!(message.lock().contains(what), "{}", message.lock());
        assert!(store(&folder).newest().unwrap().is_none(), "the snapshot was installed");
    }
}
