//! Revisions that were fetched from a peer (backfilled) must be on disk before the archive reports that it is complete.
//!
//! Otherwise a crash could lose these revisions permanently. They are not in this node's Raft log, and the peer may be
//! removed from the cluster once the archive is complete.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::time::Instant;

use reeve_domain::{Operation, Revision};

use super::{ChangeGenerator, TIMEOUT, after_a_kill, follow, open, operation, write};
use crate::archive::worker::{Job, JobSender};
use crate::archive::{Archive, ArchiveError, watermark};
use reeve_consensus::mutant::Mutant;
use reeve_consensus::mutant::simulated::INJECTED;

/// Backfills a new archive, and simulates a crash as soon as the archive reports that it is complete. Returns the last
/// flushed revision, and the gap that the archive has after the crash.
fn when_it_says_whole() -> (u64, Option<(Revision, Revision)>) {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(40);
    let archive = open(dir.path());
    follow(&archive, &fleet);
    write(&archive, &changes);
    let began = Instant::now();
    while !archive.seems_complete() {
        assert!(began.elapsed() < TIMEOUT, "the archive never became complete");
        std::thread::yield_now();
    }
    let synced = watermark::read(&dir.path().join("archive")).unwrap().unwrap();
    let left = after_a_kill(dir.path());
    let archive = open(left.path());
    follow(&archive, &fleet);
    (synced, archive.gap().unwrap())
}

#[test]
fn an_archive_is_complete_only_after_fetched_changes_are_flushed() {
    assert_eq!(when_it_says_whole(), (40, None));
}

#[test]
fn the_mutant_that_reports_complete_before_flushing_is_caught() {
    INJECTED.set(Some(Mutant::CompleteBeforeFlush));
    let found = when_it_says_whole();
    INJECTED.set(None);
    assert_eq!(found, (0, Some((Revision(1), Revision(40)))));
}

/// Looks up an operation whose revision is missing from the archive. The lookup waits for the writer thread several
/// times. During wait number `at`, this function writes the missing revision. Returns the lookup's result, and whether
/// the lookup waited at least `at` times.
fn asked_while_its_gap_closes(at: usize) -> (Result<Option<Operation>, ArchiveError>, bool) {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let mut changes = fleet.changes(3);
    changes[1].retired = vec![operation(7)];
    let archive = open(dir.path());
    write(&archive, &[changes[0].clone(), changes[2].clone()]);
    follow(&archive, &fleet);
    // Create a second handle on the store, which sends its jobs to this test instead of the writer. Raising `queued`
    // makes a write appear to be pending, so every read sends a job and waits.
    archive.shared.queued.fetch_add(1, Ordering::SeqCst);
    let (queue, inbox) = sync_channel(0);
    let asker = Archive {
        shared: archive.shared.clone(),
        jobs: Arc::new(JobSender::new(queue, std::thread::current())),
    };
    let lookup = std::thread::spawn(move || asker.operation(&operation(7).id));
    let mut waits = 0;
    for job in inbox {
        let Job::Settle(done) = job else {
            panic!("a read sends only Settle jobs");
        };
        waits += 1;
        if waits == at {
            write(&archive, &changes[1..2]);
        }
        archive.settle().unwrap();
        done.send(()).unwrap();
    }
    (lookup.join().unwrap(), waits >= at)
}

#[test]
fn a_lookup_that_races_with_backfill_never_returns_not_found() {
    let (mut found, mut missed) = (0, 0);
    for at in 1.. {
        match asked_while_its_gap_closes(at) {
            (Ok(Some(kept)), true) if kept == operation(7) => found += 1,
            (Err(ArchiveError::Incomplete { .. }), true) => missed += 1,
            (Err(ArchiveError::Incomplete { .. }), false) => break,
            other => panic!("the gap was filled at wait {at}: {other:?}"),
        }
    }
    assert!(
        found > 0 && missed > 0,
        "the gap was filled {found} times before the lookup, and {missed} times after"
    );
}
