//! Tests of the archive's block file. They check when the archive starts to use the file, and how the archive handles
//! a crash, a truncated file, and data from a newer release.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use reeve_domain::Revision;
use reeve_domain::cluster::version::BLOCK_FILE;

use super::{ChangeGenerator, ChecksumCipher, at, checked, close, copy_folder, follow, open, open_at, write};
use crate::archive::coverage::PAGES;
use crate::archive::{Archive, ArchiveError, Change, watermark};

fn file(dir: &Path) -> PathBuf {
    dir.join("archive/blocks")
}

fn bytes(dir: &Path) -> u64 {
    fs::metadata(file(dir)).unwrap().len()
}

fn keep(archive: &Archive, changes: &[Change]) {
    write(archive, changes);
    archive.flush_durable().unwrap();
}

fn is_sound(archive: &Archive, changes: &[Change]) -> bool {
    checked(archive).unwrap();
    archive.damages().locations().is_empty() && archive.changes(Revision(1), 1_000).unwrap() == changes
}

#[test]
fn the_block_file_is_used_once_the_cluster_version_allows_it_and_older_blocks_stay_readable() {
    let dir = tempfile::tempdir().unwrap();
    let changes = ChangeGenerator::default().changes(90);
    // Reads the watermark file the way an older release does when it opens the archive. Once the block file is in
    // use, this read must fail, so that the older release stops before it reads any block.
    let old_mark = || fs::read(dir.path().join("archive/durable")).map_err(|error| error.kind());
    let archive = open_at(dir.path(), BLOCK_FILE - 1);
    keep(&archive, &changes[..30]);
    assert!(bytes(dir.path()) == 0 && old_mark().is_ok());

    // Raise the cluster version in the published State only. The archive must notice it without a call to `reach`.
    *archive.shared.heads.write() = Some(Box::new(|| Arc::new(at(BLOCK_FILE))));
    write(&archive, &changes[30..60]);
    archive.settle().unwrap();
    let raised = bytes(dir.path());
    assert!(raised > 0 && old_mark() == Err(ErrorKind::IsADirectory));
    assert_eq!(watermark::read(&dir.path().join("archive")).unwrap(), Ok(30));
    archive.flush_durable().unwrap();
    close(archive);

    // Simulate a restart in which no State is published yet, so the cluster version is 0.
    let archive = open_at(dir.path(), 0);
    keep(&archive, &changes[60..]);
    assert!(bytes(dir.path()) > raised);
    assert!(is_sound(&archive, &changes));
}

#[test]
fn a_torn_tail_after_a_power_cut_is_never_read() {
    let dir = tempfile::tempdir().unwrap();
    let changes = ChangeGenerator::default().changes(60);
    let archive = open(dir.path());
    keep(&archive, &changes[..30]);
    let (before, synced) = (tempfile::tempdir().unwrap(), bytes(dir.path()) as usize);
    copy_folder(&dir.path().join("archive"), &before.path().join("archive"));
    keep(&archive, &changes[30..]);
    let later = fs::read(file(dir.path())).unwrap();

    let holed = [&later[..synced], &[0; 700], &later[synced + 700..]].concat();
    for left in [&later[..synced + 1], &later[..later.len() - 9], &later, &holed] {
        let cut = tempfile::tempdir().unwrap();
        copy_folder(&before.path().join("archive"), &cut.path().join("archive"));
        fs::write(file(cut.path()), left).unwrap();
        let archive = open(cut.path());
        assert!(is_sound(&archive, &changes[..30]));
        // Replay the log.
        keep(&archive, &changes[25..]);
        assert!(is_sound(&archive, &changes));
    }
}

#[test]
fn a_truncated_or_missing_block_file_is_reported_and_not_served() {
    for is_gone in [false, true] {
        let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
        let archive = open(dir.path());
        keep(&archive, &fleet.changes(30));
        close(archive);
        let whole = File::options().write(true).open(file(dir.path())).unwrap();
        match is_gone {
            true => fs::remove_file(file(dir.path())).unwrap(),
            false => whole.set_len(bytes(dir.path()) - 1).unwrap(),
        }
        let archive = open(dir.path());
        follow(&archive, &fleet);
        assert_eq!(archive.gap().unwrap(), Some((Revision(1), Revision(30))));
        let locations = archive.damages().locations().join("\n");
        assert!(locations.contains("archive/blocks, from byte"), "{locations}");
    }
}

#[test]
fn an_archive_from_a_newer_release_is_refused_and_left_in_place() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    archive.shared.store().unwrap().claim_layout(PAGES + 1);
    close(archive);
    let refused = Archive::open(dir.path().join("archive"), Arc::new(ChecksumCipher)).err();
    assert!(matches!(refused, Some(ArchiveError::Later(_))), "{refused:?}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "the archive must not be set aside");
}
