//! Backups whose checksums are all valid but whose contents are false.

use std::sync::Arc;

use super::fixture::{TestRegistry, key};
use crate::backup::frame::{Frame, FrameKind, FrameReader, FrameWriter};
use crate::backup::{BackupError, check};

fn refused(file: &[u8]) -> String {
    let outside = check(file, None, &mut |_| Ok(()));
    assert!(outside.is_ok(), "the checksums must be valid: {outside:?}");
    check(file, Some(&key()), &mut |_| Ok(())).unwrap_err().to_string()
}

/// Rewrites a file with changed frames and valid checksums.
fn rewritten(file: &[u8], change: impl FnOnce(&mut Vec<Frame>)) -> Vec<u8> {
    let mut reader = FrameReader::begin(file).unwrap();
    let mut frames = Vec::new();
    while let Some(frame) = reader.next().unwrap() {
        frames.push(frame);
    }
    change(&mut frames);
    let mut out = Vec::new();
    let mut writer = FrameWriter::begin(&mut out).unwrap();
    for frame in &frames {
        writer.put(frame.kind, &frame.body).unwrap();
    }
    writer.end().unwrap();
    out
}

#[test]
fn changed_moved_repeated_or_missing_blocks_are_refused() {
    let file = TestRegistry::busy().save();
    assert_eq!(rewritten(&file, |_| {}), file);
    type Tamper = fn(&mut Vec<Frame>);
    let tampered: [(&str, Tamper); 5] = [
        ("changed", |frames| frames[2].body[40] ^= 1),
        ("moved", |frames| frames.swap(2, 3)),
        ("left out", |frames| drop(frames.remove(2))),
        ("of another kind", |frames| frames[2].kind = FrameKind::Changes),
        ("without a footer", |frames| drop(frames.pop())),
    ];
    for (how, tamper) in tampered {
        let message = refused(&rewritten(&file, tamper));
        assert!(message.contains("use another copy"), "{how}: {message}");
    }
    let header_of_another = TestRegistry::busy().save();
    let mut reader = FrameReader::begin(header_of_another.as_slice()).unwrap();
    let _ = reader.next().unwrap();
    let header = reader.next().unwrap().unwrap();
    let message = refused(&rewritten(&file, |frames| frames[1] = header));
    assert!(message.contains("cannot be decrypted"), "{message}");
}

#[test]
fn a_state_that_does_not_match_the_header_is_refused() {
    let world = TestRegistry::busy();
    let mut header = world.header();
    header.state_hash[0] ^= 1;
    let message = refused(&world.save_as(&header, &world.changes));
    assert!(message.contains("hash does not match"), "{message}");
    let mut header = world.header();
    header.revision += 1;
    let message = refused(&world.save_as(&header, &world.changes));
    assert!(message.contains("state does not match"), "{message}");
}

#[test]
fn an_archive_with_a_gap_or_a_changed_record_is_refused() {
    let world = TestRegistry::busy();
    let hole: Vec<_> = world.changes.iter().filter(|c| c.revision.0 != 4).cloned().collect();
    let message = refused(&world.save_as(&world.header(), &hole));
    assert!(message.contains("found revision 5 where 4 was expected"), "{message}");

    let mut changed = world.changes.clone();
    let record = changed[3].record.as_mut().unwrap();
    Arc::make_mut(record).canonical[30] ^= 1;
    let message = refused(&world.save_as(&world.header(), &changed));
    assert!(message.contains("audit chain in it is broken") && message.contains("record 4"), "{message}");

    let mut short = world.changes.clone();
    short.last_mut().unwrap().record = None;
    let message = refused(&world.save_as(&world.header(), &short));
    assert!(message.contains("ends at"), "{message}");
    let missing = refused(&world.save_as(&world.header(), &short[..5]));
    assert!(missing.contains("archive ends before"), "{missing}");
}

#[test]
fn a_newer_format_is_reported_by_its_number() {
    let file = TestRegistry::busy().save();
    let newer = rewritten(&file, |frames| {
        #[derive(serde::Serialize)]
        struct FutureHeader {
            format: u32,
            more: &'static str,
        }
        frames[0].body = rmp_serde::to_vec_named(&FutureHeader { format: 2, more: "than we know" }).unwrap();
    });
    let message = check(newer.as_slice(), None, &mut |_| Ok(())).unwrap_err();
    assert!(matches!(message, BackupError::Format { found: 2 }), "{message}");
}
