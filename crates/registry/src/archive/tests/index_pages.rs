//! The paged audit index: when it is used, how many entries it stores, and how a crash affects unflushed entries.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use reeve_domain::cluster::version::INDEX_PAGES;

use super::{
    ChangeGenerator, ChecksumCipher, HookedCipher, KNOWN, after_a_kill, checked, close, open, open_at, write,
};
use crate::archive::backlog::GATHERING;
use crate::archive::coverage::{Coverage, StoredCoverage};
use crate::archive::store::Store;
use crate::archive::{Archive, Change};
use reeve_consensus::mutant::Mutant;
use reeve_consensus::mutant::simulated::INJECTED;

/// Whether all records are found, and a check has nothing to repair.
fn is_sound(archive: &Archive, changes: &[Change]) -> bool {
    let records = archive.records("fleet", 1, 1_000).unwrap();
    checked(archive).unwrap();
    let written = changes.iter().filter_map(|change| change.record.as_deref());
    records.iter().eq(written) && archive.damages().locations().is_empty()
}

#[test]
fn pages_are_used_once_the_cluster_version_allows_them_and_older_entries_stay_readable() {
    let dir = tempfile::tempdir().unwrap();
    let changes = ChangeGenerator::default().changes(300);
    // Open the archive three times. The last time simulates a restarted node that has not loaded its `State` yet, and
    // therefore sees cluster version 0.
    let sessions = [(INDEX_PAGES - 1, (100, 0)), (INDEX_PAGES, (100, 3)), (0, (100, 4))];
    for (upto, (version, entries)) in (100..).step_by(100).zip(sessions) {
        let archive = open_at(dir.path(), version);
        write(&archive, &changes[upto - 100..upto]);
        assert!(is_sound(&archive, &changes[..upto]));
        archive.flush_durable().unwrap();
        assert_eq!(archive.shared.store().unwrap().audit.entries(), entries);
        close(archive);
    }
}

/// Generates changes that switch between three audit shards every seven revisions. Consecutive batches of ten changes
/// then have some shards in common, but not all.
fn mixed() -> Vec<Change> {
    let mut shards = ["fleet", "a", "b"].map(|name| (name, ChangeGenerator::default()));
    let mut change = |revision: u64| {
        let (name, shard) = &mut shards[(revision / 7 % 3) as usize];
        shard.revision = revision - 1;
        shard.change_of(name)
    };
    (1..=60).map(&mut change).collect()
}

#[test]
fn every_record_in_the_stored_coverage_is_also_in_the_stored_index() {
    let (dir, changes) = (tempfile::tempdir().unwrap(), mixed());
    let store = Store::open(&dir.path().join("archive"), Arc::new(ChecksumCipher)).unwrap();
    let began = Instant::now();
    for (step, some) in (0u32..).zip(changes.chunks(10)) {
        store.write(some, INDEX_PAGES, began + GATHERING / 2 * step).unwrap();
        store.empty_buffers();
        let left = after_a_kill(dir.path());
        let archive = open(left.path());
        let (has, upto) = (10 * step.saturating_sub(1) as usize, 10 * (step as usize + 1));
        assert_eq!(archive.shared.store().unwrap().last(), has as u64);
        checked(&archive).unwrap();
        assert_eq!(archive.damages().locations(), [""; 0], "step {step}");

        // Replay the log in different batches than before. The first batch is a single change, and its block replaces
        // a larger block from before the crash. The index pages may still point to records that were in the larger
        // block. Reads must succeed anyway.
        archive.write(changes[has].clone()).unwrap();
        for shard in ["fleet", "a", "b"] {
            archive.records(shard, 1, 1_000).unwrap();
        }
        archive.write_all(changes[..upto].to_vec()).unwrap();
        let of_fleet = |change: &&Change| change.record.as_ref().is_some_and(|r| r.shard == "fleet");
        let expected: Vec<Change> = changes[..upto].iter().filter(of_fleet).cloned().collect();
        assert!(is_sound(&archive, &expected), "step {step}");
    }
}

/// Counts how often the store saves its `Coverage` (the set of revisions that it holds), and how often it does so too
/// early. A save is too early if the coverage includes a record whose index entry is not in a page yet. A power cut
/// right after such a save would keep the coverage but lose the index entry.
fn reported_and_too_early() -> [u32; 2] {
    let dir = tempfile::tempdir().unwrap();
    let watched: Arc<OnceLock<Weak<Store>>> = Arc::default();
    let counts: Arc<[AtomicU32; 2]> = Arc::default();
    let (seen, counted) = (watched.clone(), counts.clone());
    let inspect = move |aad: &[u8], plain: &[u8]| {
        if aad == KNOWN {
            let known = Coverage::from(rmp_serde::from_slice::<StoredCoverage>(plain).unwrap());
            let waiting = seen.get().unwrap().upgrade().unwrap().audit.first_noted();
            let is_early = waiting.is_some_and(|first| first <= known.last);
            counted[0].fetch_add(1, Ordering::Relaxed);
            counted[1].fetch_add(is_early.into(), Ordering::Relaxed);
        }
        true
    };
    let store = Arc::new(Store::open(&dir.path().join("archive"), Arc::new(HookedCipher(inspect))).unwrap());
    watched.get_or_init(|| Arc::downgrade(&store));
    let began = Instant::now();
    for (step, some) in (0u32..).zip(mixed().chunks(10)) {
        store.write(some, INDEX_PAGES, began + GATHERING / 2 * step).unwrap();
    }
    store.flush().unwrap();
    counts.each_ref().map(|count| count.load(Ordering::Relaxed))
}

#[test]
fn pages_are_stored_before_the_coverage_that_includes_them() {
    assert_eq!(reported_and_too_early(), [6, 0]);
}

#[test]
fn the_mutant_that_stores_coverage_before_pages_is_caught() {
    INJECTED.set(Some(Mutant::KnownBeforePages));
    let [_, early] = reported_and_too_early();
    INJECTED.set(None);
    assert!(early > 0);
}
