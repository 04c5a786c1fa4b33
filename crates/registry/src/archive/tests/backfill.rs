//! Backfilled ranges must be durable before the archive reports that it is complete.
//!
//! They are in no log of this node, and the peer that had them may then be removed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::time::Instant;

use reeve_domain::{Operation, Revision};

use super::{ChangeGenerator, TIMEOUT, after_a_kill, follow, open, operation, write};
use crate::archive::worker::{Job, JobSender};
use crate::archive::{Archive, ArchiveError, watermark};
use reeve_consensus::mutant::Mutant;
use reeve_consensus::mutant::simulated::PLANTED;

/// A new node gets a snapshot, fetches all before it, and says that it is whole. How far it has synced then, and what it
/// lacks when it is started again at that moment.
fn when_it_says_whole() -> (u64, Option<(Revision, Revision)>) {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(40);
    let archive = open(dir.path());
    follow(&archive, &fleet);
    write(&archive, &changes);
    let began = Instant::now();
    while !archive.seems_whole() {
        assert!(began.elapsed() < TIMEOUT, "it never says so");
        std::thread::yield_now();
    }
    let synced = watermark::read(&dir.path().join("archive")).unwrap().unwrap();
    let left = after_a_kill(dir.path());
    let archive = open(left.path());
    follow(&archive, &fleet);
    (synced, archive.gap().unwrap())
}

#[test]
fn an_archive_says_that_it_is_whole_only_when_what_it_fetched_is_on_the_disk() {
    assert_eq!(when_it_says_whole(), (40, None));
}

#[test]
fn an_archive_that_is_whole_in_memory_alone_is_found() {
    PLANTED.set(Some(Mutant::WholeBeforeFlush));
    let found = when_it_says_whole();
    PLANTED.set(None);
    assert_eq!(found, (0, Some((Revision(1), Revision(40)))));
}

/// An operation is asked for that lies in a gap. The gap closes when the asker waits for the writer this many times;
/// whether it came to that is told, too.
fn asked_while_its_gap_closes(at: usize) -> (Result<Option<Operation>, ArchiveError>, bool) {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let mut changes = fleet.changes(3);
    changes[1].retired = vec![operation(7)];
    let archive = open(dir.path());
    write(&archive, &[changes[0].clone(), changes[2].clone()]);
    follow(&archive, &fleet);
    // The same store, whose writer is played here. It seems to lag, so it is waited for at every chance.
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
            panic!("a reader only waits");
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
fn an_operation_in_a_gap_that_closes_just_then_is_not_said_never_to_have_been() {
    let (mut found, mut missed) = (0, 0);
    for at in 1.. {
        match asked_while_its_gap_closes(at) {
            (Ok(Some(kept)), true) if kept == operation(7) => found += 1,
            (Err(ArchiveError::Incomplete { .. }), true) => missed += 1,
            (Err(ArchiveError::Incomplete { .. }), false) => break,
            other => panic!("closed at wait {at}: {other:?}"),
        }
    }
    assert!(found > 0 && missed > 0, "{found} before the look, {missed} after");
}
