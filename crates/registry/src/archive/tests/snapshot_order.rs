//! The archive must be flushed before a snapshot replaces the log. Otherwise a power cut could lose changes that the
//! log can no longer replay.

use std::path::Path;
use std::sync::Arc;

use reeve_domain::audit::Seed;
use reeve_domain::cluster::bootstrap::BootstrapCluster;
use reeve_domain::group::Region;
use reeve_domain::machine::entry::FORMAT;
use reeve_domain::secret::{Parts, Sealed};
use reeve_domain::values::Name;
use reeve_domain::{Actor, Command, Entry, NodeId, Revision, Stamp, Versions};
use reeve_storage::envelope::EnvelopeKey;
use tempfile::TempDir;

use super::copy_folder;
use crate::archive::Archive;
use crate::node::ArchiveCipher;
use crate::node::applied_sink::ChangeSink;
use crate::telemetry::Metrics;
use crate::watch::WatchHub;
use reeve_consensus::mutant::Mutant;
use reeve_consensus::mutant::simulated::INJECTED;
use reeve_consensus::test_support::StandaloneStateMachine;

/// A node's archive and state machine, opened from a folder.
fn open(folder: &Path) -> (Archive, StandaloneStateMachine) {
    let key = || EnvelopeKey::new(&[1; 32]);
    let archive = Archive::open(folder.join("archive"), Arc::new(ArchiveCipher::new(key()))).unwrap();
    let sink = ChangeSink {
        archive: archive.clone(),
        hub: WatchHub::default(),
        metrics: Arc::new(Metrics::new(1, "test")),
    };
    let machine = StandaloneStateMachine::open(folder.join("snapshots"), key(), Arc::new(sink)).unwrap();
    archive.follow(machine.state_reader()).unwrap();
    (archive, machine)
}

fn bootstrap_command() -> Command {
    let parts = Parts { kid: "k", version: 1, nonce: &[], aad: "", ciphertext: &[] };
    let key = Sealed::new(parts).unwrap();
    Command::Bootstrap(BootstrapCluster {
        cluster: Name::parse("test").unwrap(),
        cluster_id: "c".into(),
        root_ca_pem: String::new(),
        issuing_chain_pem: String::new(),
        root_ca_key: None,
        issuing_key: key.clone(),
        audit_key: key,
        regions: vec![],
        admin: "spiffe://test/person/ann".into(),
        node: NodeId(1),
        api_address: String::new(),
        peer_address: "n1".into(),
        version: Versions::KNOWN.max,
    })
}

async fn apply(machine: &mut StandaloneStateMachine, indexes: std::ops::Range<u64>) {
    for index in indexes {
        let (actor, command) = match index {
            1 => (Actor::FirstNode, bootstrap_command()),
            _ => {
                let region =
                    Region { name: Name::parse(&format!("r{index}")).unwrap(), display_name: String::new() };
                (Actor::Controller, Command::CreateRegion(region))
            }
        };
        let entry = Entry {
            format: FORMAT,
            stamp: Stamp(index),
            actor,
            principal_rev: 0,
            policy_rev: u64::from(index > 1),
            request: None,
            seed: Seed::default(),
            command,
        };
        machine.apply(index, &entry).await.unwrap();
    }
}

fn copy(from: &Path) -> TempDir {
    let to = tempfile::tempdir().unwrap();
    copy_folder(from, to.path());
    to
}

/// Reads the durable watermark, which the archive advances only after a sync.
fn synced_upto(folder: &Path) -> Revision {
    let text = std::fs::read_to_string(folder.join("archive/durable/revision")).unwrap();
    Revision(text.split_once(' ').unwrap().0.parse().unwrap())
}

/// Takes a snapshot, simulates a power cut, and returns the revisions that the archive has lost, if any. A node could
/// not recover those revisions from its Raft log, because the log is purged after a snapshot.
async fn missing_after_a_cut() -> Option<(Revision, Revision)> {
    let folder = tempfile::tempdir().unwrap();
    let (archive, mut machine) = open(folder.path());
    apply(&mut machine, 1..10).await;
    archive.flush_durable().unwrap();
    let synced = copy(folder.path());

    apply(&mut machine, 10..30).await;
    // The changes are in the store, but not yet synced to disk.
    assert!(archive.is_complete());
    machine.snapshot().await.unwrap();
    let revision = machine.state_reader()().revision;
    let after = match synced_upto(folder.path()) == revision {
        true => copy(folder.path()),
        // Discard the archive's unsynced writes, as a power cut would. The snapshot was synced, so it stays.
        false => {
            let cut = copy(folder.path());
            std::fs::remove_dir_all(cut.path().join("archive")).unwrap();
            let kept = copy(&synced.path().join("archive"));
            std::fs::rename(kept.path(), cut.path().join("archive")).unwrap();
            cut
        }
    };
    let (archive, machine) = open(after.path());
    assert_eq!(machine.state_reader()().revision, revision, "the snapshot must survive the power cut");
    archive.gap().unwrap()
}

#[tokio::test]
async fn the_archive_is_flushed_before_a_snapshot_is_saved() {
    assert_eq!(missing_after_a_cut().await, None);
}

#[tokio::test]
async fn the_mutant_that_snapshots_before_flushing_the_archive_is_caught() {
    INJECTED.set(Some(Mutant::ArchiveBehind));
    let missing = missing_after_a_cut().await;
    INJECTED.set(None);
    let (_, to) = missing.expect("the mutant left no gap in the archive");
    assert!(to > Revision(10), "{to:?}");
}
