//! Tests of disaster recovery from one surviving node. Recovery uses every entry in that node's log, even entries that
//! are not known to be committed.

use std::ops::RangeInclusive;

use openraft::EntryPayload;
use openraft::storage::RaftLogStorage;
use reeve_domain::audit::Seed;
use reeve_domain::cluster::bootstrap::BootstrapCluster;
use reeve_domain::group::Region;
use reeve_domain::machine::entry::FORMAT;
use reeve_domain::secret::{Parts, Sealed};
use reeve_domain::values::Name;
use reeve_domain::{Actor, Command, Entry, NodeId, Stamp};
use reeve_storage::envelope::EnvelopeKey;

use super::log_store::{append_all, copy, walk};
use super::snapshots::snapshot_at;
use crate::data_dir::rollback_guard::RollbackGuard;
use crate::log::LogStore;
use crate::snapshot::SnapshotStore;
use crate::state_machine::divergence::{self, DataDirFault};
use crate::types::{self, Payload, log_id};
use crate::{Consensus, Fatal, MissingEntries, SurvivingNode, read_survivor};

const ADMIN: &str = "spiffe://test/person/ann";

fn sealed() -> Sealed {
    let parts = Parts { kid: "k", version: 1, nonce: &[0; 12], aad: "a", ciphertext: &[] };
    Sealed::new(parts).unwrap()
}

fn region(name: &str) -> Region {
    Region { name: Name::parse(name).unwrap(), display_name: name.into() }
}

fn logged(index: u64, actor: Actor, rev: u64, command: Command) -> types::Entry {
    let entry = Entry {
        format: FORMAT,
        stamp: Stamp(index),
        actor,
        principal_rev: rev,
        policy_rev: rev,
        request: None,
        seed: Seed::default(),
        command,
    };
    let payload = reeve_codec::entry::encode(&entry).unwrap();
    types::Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Normal(Payload(payload.into())) }
}

/// The first entry of a log, which bootstraps the cluster.
fn founded() -> types::Entry {
    let found = Command::Bootstrap(BootstrapCluster {
        cluster: Name::parse("test").unwrap(),
        cluster_id: "c".into(),
        root_ca_pem: "root".into(),
        issuing_chain_pem: "chain".into(),
        root_ca_key: None,
        issuing_key: sealed(),
        audit_key: sealed(),
        regions: vec![],
        admin: ADMIN.into(),
        node: NodeId(1),
        api_address: "127.0.0.1:1".into(),
        peer_address: "127.0.0.1:2".into(),
        version: reeve_domain::Versions::KNOWN.max,
    });
    logged(0, Actor::FirstNode, 0, found)
}

/// Entries that each create a region.
fn regions(indexes: RangeInclusive<u64>) -> Vec<types::Entry> {
    let make = |index| {
        let command = Command::CreateRegion(region(&format!("r{index}")));
        logged(index, Actor::Principal(ADMIN.into()), 1, command)
    };
    indexes.map(make).collect()
}

fn lacks(indexes: RangeInclusive<u64>) -> Option<MissingEntries> {
    Some(MissingEntries { from: *indexes.start(), to: Some(*indexes.end()) })
}

#[tokio::test]
async fn recovery_applies_uncommitted_entries() {
    let folder = tempfile::tempdir().unwrap();
    Consensus::make_folder(folder.path(), "test", 3).unwrap();
    let sealer = EnvelopeKey::new(&[1; 32]);
    let mut log = LogStore::open(folder.path(), sealer.clone(), Fatal::new(|why| panic!("{why}"))).unwrap();
    append_all(&mut log, vec![founded()]).await;
    append_all(&mut log, regions(1..=2_500)).await;
    log.save_committed(Some(log_id(1, 1, 2))).await.unwrap();
    log.save_mark().unwrap();
    drop(log);

    let taken = SurvivingNode::take(folder.path()).unwrap();
    assert_eq!((taken.cluster.as_str(), taken.node_id), ("test", 3));
    assert!(SurvivingNode::take(folder.path()).is_err(), "the directory was locked twice");
    let mut received = 0;
    let (state, missing) = read_survivor(folder.path(), "test", sealer, |applied| {
        received += u64::from(applied.record.is_some());
        Ok(())
    })
    .unwrap();
    assert_eq!((state.regions.len(), received), (2_500, state.revision.0));
    assert_eq!(missing, None);
    let nobody = tempfile::tempdir().unwrap();
    let refused = SurvivingNode::take(nobody.path()).err().unwrap().to_string();
    assert!(refused.contains("is not a node's data folder"), "{refused}");
}

/// A node refuses to start on a log that has lost entries. Recovery accepts such a log, since it may be the only copy
/// left.
#[tokio::test]
async fn recovery_reports_which_flushed_entries_are_missing_from_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let sealer = EnvelopeKey::new(&[1; 32]);
    let open = || LogStore::open(folder.path(), sealer.clone(), Fatal::new(|_| {}));
    let read = || read_survivor(folder.path(), "test", sealer.clone(), |_| Ok(())).unwrap();
    let mut log = open().unwrap();
    append_all(&mut log, vec![founded()]).await;
    append_all(&mut log, regions(1..=10)).await;
    drop(log);
    let older = copy(&folder.path().join("wal"));
    let mut log = open().unwrap();
    append_all(&mut log, regions(11..=30)).await;
    log.save_mark().unwrap();
    drop(log);
    assert_eq!((read().0.regions.len(), read().1), (30, None));

    let wal = folder.path().join("wal");
    std::fs::remove_dir_all(&wal).unwrap();
    std::fs::rename(older.path(), &wal).unwrap();
    let refused = open().err().expect("the log was opened, but should have been refused").to_string();
    assert!(refused.contains("cluster recover"), "{refused}");
    let (state, missing) = read();
    assert_eq!(state.regions.len(), 10);
    assert_eq!(missing, lacks(11..=30));

    // Entries that a snapshot covers are not missing, even if the log lacks them.
    let snapshots = SnapshotStore::open(folder.path().join("snapshots"), "test", sealer.clone()).unwrap();
    snapshot_at(&snapshots, 20);
    let (state, missing) = read();
    assert_eq!(state.revision.0, 20);
    assert_eq!(missing, lacks(21..=30));
    snapshot_at(&snapshots, 30);
    assert_eq!(read().1, None);
}

/// The watermark in `durable.json` records how far the log was flushed. If that file is damaged, recovery cannot tell
/// whether entries are missing. Recovery accepts the log anyway, since the log may be the only copy left.
#[tokio::test]
async fn a_log_whose_watermark_is_damaged_is_read_to_its_end() {
    let folder = tempfile::tempdir().unwrap();
    let sealer = EnvelopeKey::new(&[1; 32]);
    let open = || LogStore::open(folder.path(), sealer.clone(), Fatal::new(|_| {}));
    let mut log = open().unwrap();
    append_all(&mut log, vec![founded()]).await;
    append_all(&mut log, regions(1..=10)).await;
    log.save_mark().unwrap();
    drop(log);
    let mark = folder.path().join("durable.json");
    let damaged = std::fs::read_to_string(&mark).unwrap().replace("\"index\":10", "\"index\":90");
    std::fs::write(&mark, damaged).unwrap();

    let refused = open().err().expect("the log was opened, but should have been refused").to_string();
    assert!(refused.contains("durable.json is damaged"), "{refused}");
    let (state, missing) = read_survivor(folder.path(), "test", sealer.clone(), |_| Ok(())).unwrap();
    assert_eq!(state.regions.len(), 10);
    assert_eq!(missing, Some(MissingEntries { from: 11, to: None }));
}

/// A log that was rolled back to an older copy may end with entries that the node truncated after the copy was made.
#[tokio::test]
async fn entries_that_a_later_leader_overwrote_are_not_recovered() {
    let folder = tempfile::tempdir().unwrap();
    let sealer = EnvelopeKey::new(&[1; 32]);
    let open = || LogStore::open(folder.path(), sealer.clone(), Fatal::new(|_| {})).unwrap();
    let mut log = open();
    append_all(&mut log, vec![founded()]).await;
    append_all(&mut log, regions(1..=10)).await;
    log.save_committed(Some(log_id(1, 1, 6))).await.unwrap();
    drop(log);
    let older = copy(&folder.path().join("wal"));
    let mut log = open();
    log.truncate_after(Some(log_id(1, 1, 6))).await.unwrap();
    let mut newer = regions(7..=20);
    newer.iter_mut().for_each(|entry| entry.log_id = log_id(2, 2, entry.log_id.index));
    append_all(&mut log, newer).await;
    log.save_mark().unwrap();
    drop(log);

    let wal = folder.path().join("wal");
    std::fs::remove_dir_all(&wal).unwrap();
    std::fs::rename(older.path(), &wal).unwrap();
    let (state, missing) = read_survivor(folder.path(), "test", sealer, |_| Ok(())).unwrap();
    assert_eq!(state.regions.len(), 6);
    assert_eq!(missing, lacks(7..=20));
}

/// Follows the procedure that docs/guides/recover-registry.md gives as the last resort.
#[tokio::test]
async fn a_damaged_log_truncated_by_hand_is_read_up_to_the_truncation() {
    let folder = tempfile::tempdir().unwrap();
    let sealer = EnvelopeKey::new(&[1; 32]);
    let read = || read_survivor(folder.path(), "test", sealer.clone(), |_| Ok(()));
    let mut log = LogStore::open_in_chunks(folder.path(), sealer.clone(), Fatal::new(|_| {}), 4_096).unwrap();
    append_all(&mut log, vec![founded()]).await;
    append_all(&mut log, regions(1..=200)).await;
    log.save_mark().unwrap();
    drop(log);
    let mut files = walk(&folder.path().join("wal"));
    files.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    files.sort();
    assert!(files.len() > 3, "{files:?}");

    let mut bytes = std::fs::read(&files[1]).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    std::fs::write(&files[1], &bytes).unwrap();
    let refused = read().unwrap_err().to_string();
    let (_, rest) = refused.split_once("at byte ").unwrap();
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    bytes.truncate(digits.parse().unwrap());
    std::fs::write(&files[1], &bytes).unwrap();
    files[2..].iter().for_each(|behind| std::fs::remove_file(behind).unwrap());

    let (state, missing) = read().unwrap();
    let left = state.regions.len() as u64;
    assert!((1..200).contains(&left), "{left}");
    let from = left + 1;
    assert_eq!(missing, lacks(from..=200));
}

/// A node stops if its directory was rolled back to an older copy. If this happens to every node, recovery has no
/// choice but to use a rolled-back directory.
#[test]
fn recovery_accepts_a_rolled_back_directory_but_not_a_diverged_one() {
    let folder = tempfile::tempdir().unwrap();
    Consensus::make_folder(folder.path(), "test", 3).unwrap();
    let taken = || SurvivingNode::take(folder.path()).map(|taken| taken.rolled_back_from);
    assert_eq!(taken().unwrap(), None);
    let others = RollbackGuard::default();
    let fatal = Fatal::new(|_| {});
    others.begin(folder.path(), fatal.clone(), 40);
    assert!(others.remind(50).is_err());
    assert!(Consensus::check_folder(folder.path(), "test", 3).is_err(), "the node must not start again");
    assert_eq!(taken().unwrap(), Some(50));

    divergence::stop_permanently(folder.path(), &fatal, DataDirFault::Strayed(50), "it diverged");
    let refused = taken().unwrap_err().to_string();
    assert!(refused.contains("it diverged"), "{refused}");
    let by_a_program_of_before = r#"{"index":7,"hash":"00","why":"its State differs"}"#;
    std::fs::write(folder.path().join("diverged.json"), by_a_program_of_before).unwrap();
    let refused = taken().unwrap_err().to_string();
    assert!(refused.contains("its State differs"), "{refused}");
}
