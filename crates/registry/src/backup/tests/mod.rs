mod fixture;
mod folder_store;
mod forged;
mod from_store;
mod golden;
mod s3_store;

use super::{BackupError, check};
use crate::keys::RootKey;
use fixture::{TestRegistry, key};

#[test]
fn a_backup_reads_back_unchanged_and_holds_no_plain_text() {
    let world = TestRegistry::busy();
    let file = world.save();
    let mut received = Vec::new();
    let take = &mut |change| {
        received.push(change);
        Ok(())
    };
    let (report, state) = check(file.as_slice(), Some(&key()), take).unwrap();
    assert_eq!((state, received), (Some(world.state.clone()), world.changes.clone()));
    let inside = report.inside.unwrap();
    assert_eq!(inside.records, world.changes.len() as u64);
    assert_eq!(inside.header.state_hash, world.state.hash());

    let (outside, nothing) = check(file.as_slice(), None, &mut |_| Ok(())).unwrap();
    assert!(outside.inside.is_none() && nothing.is_none());
    assert_eq!((outside.bytes, outside.blocks), (file.len() as u64, report.blocks));
    for text in ["hospital", "cho-ray", "region", "spiffe"] {
        let is_visible = file.windows(text.len()).any(|bytes| bytes == text.as_bytes());
        assert!(!is_visible, "{text} can be read in the file");
    }
}

#[test]
fn a_flipped_bit_is_located_even_without_the_key() {
    let file = TestRegistry::busy().save();
    let ends = file.len().saturating_sub(64);
    for byte in (0..file.len()).filter(|byte| *byte < 200 || *byte >= ends || byte % 5 == 0) {
        let mut flipped = file.clone();
        flipped[byte] ^= 1 << (byte % 8);
        match check(flipped.as_slice(), None, &mut |_| Ok(())) {
            Err(BackupError::NoSnapshot(_)) => assert!(byte < 8, "byte {byte}"),
            // The reported offset is the start of the damaged frame, even if the flipped bit increased the frame's
            // length field.
            Err(BackupError::Damaged { at, .. }) => {
                let byte = byte as u64;
                assert!(at <= byte && byte < at + (1 << 20), "damage at byte {byte} was reported at {at}");
            }
            other => panic!("byte {byte}: {other:?}"),
        }
    }
}

#[test]
fn a_truncated_or_extended_file_is_refused() {
    let file = TestRegistry::busy().save();
    for length in (0..file.len()).step_by(97).chain([file.len() - 1]) {
        let cut = check(&file[..length], None, &mut |_| Ok(()));
        assert!(cut.is_err(), "{length} of {} bytes", file.len());
    }
    let grown = [file.as_slice(), b"?"].concat();
    let grown = check(grown.as_slice(), None, &mut |_| Ok(())).unwrap_err();
    assert!(grown.to_string().contains("data after the end"), "{grown}");
}

#[test]
fn a_wrong_root_key_is_reported_as_the_cause() {
    let file = TestRegistry::busy().save();
    let other = RootKey::new(&[9; 32]);
    let refused = check(file.as_slice(), Some(&other), &mut |_| Ok(())).unwrap_err();
    assert!(matches!(refused, BackupError::WrongKey { .. }), "{refused}");
    let message = refused.to_string();
    assert!(message.contains("use the root.key of the cluster"), "{message}");
}
