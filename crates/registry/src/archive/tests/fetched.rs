//! What was fetched from a peer is in no log of this node, and that peer may be let go once this archive says it is whole.

use std::time::Instant;

use reeve_domain::Revision;

use super::{Fleet, PATIENCE, after_a_kill, follow, open, write};
use crate::archive::mark;
use crate::mutant::Mutant;
use crate::mutant::simulated::PLANTED;

/// A new node gets a snapshot, fetches all before it, and says that it is whole. How far it has synced then, and what it
/// lacks when it is started again at that moment.
fn when_it_says_whole() -> (u64, Option<(Revision, Revision)>) {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), Fleet::default());
    let changes = fleet.changes(40);
    let archive = open(dir.path());
    follow(&archive, &fleet);
    write(&archive, &changes);
    let began = Instant::now();
    while !archive.seems_whole() {
        assert!(began.elapsed() < PATIENCE, "it never says so");
        std::thread::yield_now();
    }
    let synced = mark::read(&dir.path().join("archive")).unwrap().unwrap();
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
