//! The paged audit index: when it is used, what it saves, and what a crash leaves of unflushed entries.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use reeve_domain::version::INDEX_PAGES;

use super::{
    ChangeGenerator, ChecksumCipher, HookedCipher, KNOWN, after_a_kill, checked, close, open, open_at, write,
};
use crate::archive::backlog::GATHERING;
use crate::archive::coverage::{Coverage, StoredCoverage};
use crate::archive::store::Store;
use crate::archive::{Archive, Change};
use reeve_consensus::mutant::Mutant;
use reeve_consensus::mutant::simulated::PLANTED;

/// All records are found, and a check has nothing to mend.
fn is_sound(archive: &Archive, changes: &[Change]) -> bool {
    let records = archive.records("fleet", 1, 1_000).unwrap();
    checked(archive).unwrap();
    let written = changes.iter().filter_map(|change| change.record.as_deref());
    records.iter().eq(written) && archive.damages().locations().is_empty()
}

#[test]
fn pages_are_used_once_every_program_knows_them_and_what_was_written_before_stays() {
    let dir = tempfile::tempdir().unwrap();
    let changes = ChangeGenerator::default().changes(300);
    // The last is a start, before any State is known.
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

/// Of three shards in turns, so that writes of ten share some and not others.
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
fn the_disk_never_says_that_it_has_what_its_index_lacks() {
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

        // From the log again, in other portions. Its pages may name records whose block the first has replaced.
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

/// A power cut leaves any beginning of what sled was given. How often it was told how far the store reaches, and how
/// often a record up to there was in no page at that moment.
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
fn within_a_write_the_pages_come_before_the_word_that_they_are_there() {
    assert_eq!(reported_and_too_early(), [6, 0]);
}

#[test]
fn a_word_that_comes_before_its_pages_is_found() {
    PLANTED.set(Some(Mutant::KnownBeforePages));
    let [_, early] = reported_and_too_early();
    PLANTED.set(None);
    assert!(early > 0);
}
