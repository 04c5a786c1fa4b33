//! Flips bits in every file of an archive. Each read must return what was written, or else the damage must be reported
//! with its file and position. After a backfill, the archive must be complete again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use reeve_domain::cluster::version::{BLOCK_FILE, INDEX_PAGES};
use reeve_domain::{Event, OperationId, Revision};

use super::{ChangeGenerator, checked, close, copy_folder, follow, open, open_at, operation, write};
use crate::archive::{Archive, ArchiveError, Change};

const CHANGES: usize = 400;
const LARGE_CHANGES: usize = 8;
/// Enough events to make a change hundreds of kilobytes long.
const LARGE_EVENTS: usize = 60_000;
/// How many of sled's blob files are tested. In each file, a bit is flipped at `BLOB_OFFSETS` different offsets.
const BLOBS: usize = 3;
const BLOB_OFFSETS: usize = 16;
/// How many offsets are tested in a large file. In a smaller file, every offset is tested.
const OFFSETS: usize = 300;

/// Writes an archive that mixes all storage formats, and returns its folder and changes. The archive is opened four
/// times: first at a cluster version without the block file, then at a version without index pages, and then twice at
/// a version with both.
fn written() -> (tempfile::TempDir, ChangeGenerator, Vec<Change>) {
    let mut fleet = ChangeGenerator::default();
    let changes = fleet.changes(CHANGES);
    stored(fleet, changes, [BLOCK_FILE - 1, BLOCK_FILE, INDEX_PAGES, INDEX_PAGES])
}

/// Like `written`, with a few changes so large that sled keeps each in its own blob file.
fn written_large() -> (tempfile::TempDir, ChangeGenerator, Vec<Change>) {
    let mut fleet = ChangeGenerator::default();
    let mut changes = fleet.changes(LARGE_CHANGES);
    for change in &mut changes {
        change.events = vec![Event::Node; LARGE_EVENTS].into();
    }
    stored(fleet, changes, [BLOCK_FILE - 1; 4])
}

fn stored(
    fleet: ChangeGenerator,
    mut changes: Vec<Change>,
    versions: [u32; 4],
) -> (tempfile::TempDir, ChangeGenerator, Vec<Change>) {
    let dir = tempfile::tempdir().unwrap();
    for (number, change) in changes.iter_mut().enumerate().step_by(7) {
        change.retired = vec![operation(number as u64)];
    }
    for (some, version) in changes.chunks(changes.len() / 4).zip(versions) {
        let archive = open_at(dir.path(), version);
        for chunk in some.chunks(20) {
            write(&archive, chunk);
            archive.flush_durable().unwrap();
        }
        close(archive);
    }
    (dir, fleet, changes)
}

/// Whether the archive returns every change, record and operation exactly as it was written.
fn is_all_there(archive: &Archive, changes: &[Change]) -> Result<bool, ArchiveError> {
    let read = archive.changes(Revision(1), 1_000)?;
    let records = archive.records("fleet", 1, 1_000)?;
    let mut operations = true;
    for operation in changes.iter().flat_map(|change| &change.retired) {
        operations &= archive.operation(&operation.id)?.as_ref() == Some(operation);
    }
    Ok(read == changes && records.iter().eq(changes.iter().filter_map(|c| c.record.as_deref())) && operations)
}

/// The effect of one flipped bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FlipOutcome {
    Harmless,
    SetAside,
    Missing,
    /// The damage was repaired locally, for example by rebuilding an index entry.
    MadeAgain,
}

/// Copies the archive, flips one bit in the copy, and opens the copy as a node would. Asserts that any damage is
/// reported.
fn flip(from: &Path, fleet: &ChangeGenerator, changes: &[Change], file: &Path, at: usize) -> FlipOutcome {
    let copy = tempfile::tempdir().unwrap();
    copy_folder(&from.join("archive"), &copy.path().join("archive"));
    let odd = copy.path().join(file);
    let mut bytes = std::fs::read(&odd).unwrap();
    bytes[at] ^= 1 << (at % 8);
    std::fs::write(&odd, bytes).unwrap();

    let what = format!("{} byte {at}", file.display());
    let archive = open(copy.path());
    follow(&archive, fleet);
    // The archive's integrity check has not run yet. Even so, a read must either be correct or fail.
    for operation in changes.iter().flat_map(|change| &change.retired) {
        if let Ok(found) = archive.operation(&operation.id) {
            assert_eq!(found.as_ref(), Some(operation), "{what}");
        }
    }
    if let Ok(records) = archive.records("fleet", 1, 1_000) {
        assert_eq!(records.len(), changes.len(), "{what}: records are missing without an error");
    }
    checked(&archive).unwrap_or_else(|error| panic!("{what}: {error}"));
    let gap = archive.gap().unwrap();
    let locations = archive.damages().locations();
    let aside = std::fs::read_dir(copy.path()).unwrap().count() > 1;
    let became = match (aside, gap) {
        (true, _) => FlipOutcome::SetAside,
        (false, Some(_)) => FlipOutcome::Missing,
        (false, None) if locations.is_empty() => FlipOutcome::Harmless,
        (false, None) => FlipOutcome::MadeAgain,
    };
    if became != FlipOutcome::Harmless {
        let name = file.display().to_string();
        let is_sleds = |location: &str| location.contains("archive/sled/");
        let named = locations
            .iter()
            .all(|location| is_sleds(location) && is_sleds(&name) || location.contains(&name));
        assert!(named && !locations.is_empty(), "{what}: {became:?}, with damage reported at {locations:?}");
    }
    // Backfill the gaps, as a peer would.
    while let Some((from, to)) = archive.gap().unwrap() {
        let missing = changes.iter().filter(|c| (from..=to).contains(&c.revision));
        write(&archive, &missing.cloned().collect::<Vec<_>>());
    }
    checked(&archive).unwrap_or_else(|error| panic!("{what}, after the backfill: {error}"));
    assert!(archive.gap().unwrap().is_none(), "{what}: a gap remains after the backfill");
    assert!(is_all_there(&archive, changes).unwrap(), "{what}: {became:?}, {locations:?}");
    became
}

/// Chooses the offsets to test. In a small file, chooses every offset. In a large file, chooses the first bytes, the
/// last bytes and a reproducible random sample.
fn flip_offsets(path: &Path) -> Vec<usize> {
    let bytes = std::fs::read(path).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    if used <= OFFSETS {
        return (0..bytes.len().min(OFFSETS)).collect();
    }
    let mut chance = 11u64;
    let mut drawn = || {
        chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (chance >> 33) as usize % used
    };
    let ends = (0..40).chain(used - 40..used);
    let middle: Vec<usize> = (0..OFFSETS - 80).map(|_| drawn()).collect();
    ends.chain(middle).collect()
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => found.extend(files(&entry.path())),
            false => found.push(entry.path()),
        }
    }
    found
}

#[test]
fn a_check_reports_lost_blocks_and_index_entries_and_nothing_else() {
    let (dir, fleet, changes) = written();
    let archive = open(dir.path());
    follow(&archive, &fleet);
    checked(&archive).unwrap();
    assert!(archive.damages().locations().is_empty());

    // Simulate sled losing a block silently.
    let store = archive.shared.store().unwrap();
    let keys = store.keys_within(100, 200).unwrap();
    store.forget_block(&keys[1]).unwrap();
    assert_eq!(archive.gap().unwrap(), None, "the loss is undetected before a check");
    checked(&archive).unwrap();
    let (from, to) = archive.gap().unwrap().expect("the check did not record the lost block as a gap");
    assert!(Revision(100) < from && to < Revision(200), "{from} to {to}");
    let locations = archive.damages().locations().join("\n");
    assert!(locations.contains(&format!("revisions {from} to {to}")), "{locations}");
    write(&archive, &changes[from.0 as usize - 1..to.0 as usize]);
    checked(&archive).unwrap();

    let gone = &changes[7].retired[0].id;
    store.lose(("fleet", 150), gone);
    checked(&archive).unwrap();
    let locations = archive.damages().locations().join("\n");
    assert!(
        locations.contains("lost record 150 of shard fleet") && locations.contains(gone.as_str()),
        "{locations}"
    );
    // Lose a whole index page.
    store.audit.lose("fleet", 319);
    checked(&archive).unwrap();
    let locations = archive.damages().locations().join("\n");
    assert!(locations.contains("lost record 319 of shard fleet"), "{locations}");
    assert!(archive.is_complete() && is_all_there(&archive, &changes).unwrap());
}

#[test]
fn a_stale_block_from_a_power_cut_is_removed_when_its_revisions_are_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let changes = ChangeGenerator::default().changes(12);
    let archive = open(dir.path());
    write(&archive, &changes[..4]);
    archive.flush_durable().unwrap();
    let other = Change { events: Arc::default(), ..changes[7].clone() };
    archive.shared.store().unwrap().leave_behind(&other);
    close(archive);

    let archive = open(dir.path());
    archive.write_all(changes[4..].to_vec()).unwrap();
    archive.flush_durable().unwrap();
    let store = archive.shared.store().unwrap();
    assert_eq!(store.keys_within(1, 4).unwrap().len(), 1);
    assert_eq!(store.keys_within(5, 12).unwrap().len(), 1, "the stale block was not removed");
    let read = archive.events(Revision(7), 1).unwrap();
    assert_eq!(read, [(Revision(8), changes[7].events.clone())]);
}

mod long {
    use super::*;

    #[test]
    fn no_flipped_bit_in_any_file_loses_data_silently() {
        let (dir, fleet, changes) = written();
        let archive = open(dir.path());
        follow(&archive, &fleet);
        assert!(matches!(archive.operation(&OperationId::from_random(9_999)), Err(ArchiveError::Unchecked)));
        checked(&archive).unwrap();
        assert!(archive.damages().locations().is_empty(), "{:?}", archive.damages().locations());
        assert!(is_all_there(&archive, &changes).unwrap());
        close(archive);

        let files = files(&dir.path().join("archive"));
        let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
        for needed in ["blocks", "durable", "sled/conf", "sled/db", "sled/snap."] {
            assert!(names.iter().any(|name| name.contains(needed)), "{needed}: {names:?}");
        }
        for file in files {
            let file = file.strip_prefix(dir.path()).unwrap();
            let mut became = std::collections::BTreeMap::<FlipOutcome, usize>::new();
            for at in flip_offsets(&dir.path().join(file)) {
                *became.entry(flip(dir.path(), &fleet, &changes, file, at)).or_default() += 1;
            }
            println!("{}: {became:?}", file.display());
            let is_all_read = file.ends_with("blocks");
            assert!(!is_all_read || !became.contains_key(&FlipOutcome::Harmless));
        }
    }

    #[test]
    fn no_flipped_bit_in_a_blob_file_loses_data_silently() {
        let (dir, fleet, changes) = written_large();
        let mut blobs = files(&dir.path().join("archive/sled/blobs"));
        blobs.sort();
        assert!(blobs.len() >= BLOBS, "{blobs:?}");
        let mut became = std::collections::BTreeMap::<FlipOutcome, usize>::new();
        for blob in blobs.iter().rev().take(BLOBS) {
            let last = std::fs::metadata(blob).unwrap().len() as usize - 1;
            let blob = blob.strip_prefix(dir.path()).unwrap();
            for index in 0..BLOB_OFFSETS {
                // The first 8 bytes, then evenly spaced offsets up to the last byte.
                let at = if index < 8 { index } else { last * (index - 7) / (BLOB_OFFSETS - 8) };
                *became.entry(flip(dir.path(), &fleet, &changes, blob, at)).or_default() += 1;
            }
        }
        println!("{became:?}");
        assert!(
            became.keys().any(|became| *became != FlipOutcome::Harmless),
            "no flip had an effect, so the blobs are not being read"
        );
    }
}
