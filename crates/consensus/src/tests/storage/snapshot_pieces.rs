//! Tests of the snapshot format that splits the State into separately encoded pieces. The tests compare the format
//! with a golden file, and check the errors for malformed snapshots.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

use reeve_domain::cluster::registry_restore::{ConflictCause, RestoreConflict};
use reeve_domain::cluster::version;
use reeve_domain::tenant::Setting;
use reeve_domain::{Revision, State, Tenant};
use reeve_storage::envelope::EnvelopeKey;
use serde_bytes::ByteBuf;

use crate::decode::PartialState;
use crate::gold;
use crate::snapshot::SnapshotStore;
use crate::tests::cluster::name;
use crate::types::SnapshotMeta;

/// The last piece, with its length prefix.
const END: &[u8] = b"\0\0\0\0\0\0\0\x04\xa3End";

/// A State with every kind of object, and a tenant whose fields are all distinct and non-empty.
fn busy() -> State {
    let golden = include_str!("../../../../domain/tests/golden/state.v4/busy.hex");
    let bytes = hex::decode(golden.split_whitespace().collect::<String>()).unwrap();
    let mut state: State = reeve_codec::state::decode(&bytes).unwrap();
    state.cluster.version = version::PIECES;
    let mut tenant = Tenant::clone(state.find_tenant("cho-ray").unwrap());
    assert!(tenant.unready.is_some() && tenant.operation.is_some() && tenant.credential.rotated.is_some());
    (tenant.schema.target, tenant.schema.applied, tenant.legal_hold) = (12, 11, true);
    tenant.settings.insert("beds".into(), Setting::Int(1_800));
    tenant.labels.insert("tier".into(), "gold".into());
    tenant.dispute = Some(Box::new(RestoreConflict {
        clashes: vec![ConflictCause::Gone { agent: name("vn-1"), revision: Revision(5) }],
        claims: tenant.claims.to_vec(),
    }));
    state.tenants.insert(tenant.id.clone(), Arc::new(tenant));
    state
}

fn with_store<T>(work: impl FnOnce(SnapshotStore) -> T) -> T {
    let folder = tempfile::tempdir().unwrap();
    work(SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap())
}

/// The decrypted payload of a State's snapshot.
fn written(state: &State) -> Vec<u8> {
    with_store(|store| {
        let file = store.write(&SnapshotMeta::default(), state, || Ok(())).unwrap();
        let mut bytes = Vec::new();
        store.blocks(&file).unwrap().read_to_end(&mut bytes).unwrap();
        bytes
    })
}

/// Writes a valid snapshot file with this payload, and loads it.
fn load(bytes: &[u8]) -> io::Result<State> {
    with_store(|store| {
        let mut writer = store.writer(&SnapshotMeta::default()).unwrap();
        writer.write_all(bytes).unwrap();
        store.load(&writer.finish().unwrap()).map(|(_, state)| state)
    })
}

fn replaced(bytes: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let at = bytes.windows(old.len()).position(|there| there == old).unwrap();
    [&bytes[..at], new, &bytes[at + old.len()..]].concat()
}

#[test]
fn golden_pieces_are_read_as_they_were_written() {
    let golden = gold::kept("pieces.v1/busy", &ByteBuf::from(written(&busy())));
    assert_eq!(load(&golden).unwrap(), busy());
    assert!(written(&busy()) == *golden, "the format of pieces has changed");
}

#[test]
fn a_state_without_a_cluster_version_is_not_split_into_pieces() {
    let mut state = busy();
    state.cluster.version = 0;
    assert!(written(&state) == reeve_codec::state::encode(&state).unwrap());
    assert_eq!(load(&written(&state)).unwrap(), state);
}

/// An older release cannot decode pieces, but it can still read the cluster version. The version lets that release
/// distinguish a later format from a damaged snapshot.
#[test]
fn a_decoder_that_does_not_know_pieces_fails_but_can_read_the_version() {
    let bytes = written(&busy());
    let error = reeve_codec::state::decode(&bytes).unwrap_err();
    assert!(error.to_string().contains("unknown field `pieces`"), "{error}");
    let seen: PartialState = rmp_serde::from_slice(&bytes).unwrap();
    assert_eq!(seen.cluster.version, version::PIECES);
}

#[test]
fn pieces_from_a_later_release_are_reported_as_unsupported_not_damaged() {
    let bytes = written(&busy());
    // Builds a payload that has only the header and the `End` piece.
    let head = |version: u8| [b"\x82\xa6pieces\x01\xa7cluster\x81\xa7version", &[version][..], END].concat();
    assert_eq!(load(&head(8)).unwrap_err().kind(), ErrorKind::InvalidData);
    let cases = [
        (head(99), "first piece is missing"),
        (replaced(&bytes, b"pieces\x01", b"pieces\x02"), "unknown layout 2"),
        (replaced(&bytes, b"Heads", b"Hands"), "unknown variant `Hands`"),
        (replaced(&bytes, b"policy_rev", b"policy_law"), "unknown field `policy_law`"),
    ];
    for (later, what) in cases {
        let error = load(&later).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        let message = error.to_string();
        assert!(message.contains(what) && message.contains("a state of cluster version"), "{message}");
    }
}

#[test]
fn missing_or_extra_bytes_are_reported_as_damage() {
    let mut empty = State::default();
    empty.cluster.version = version::PIECES;
    let bytes = written(&empty);
    let early = (0..bytes.len()).map(|len| bytes[..len].to_vec());
    let endless = replaced(&bytes, END, &[&[0xff], &END[1..]].concat());
    for odd in early.chain([endless, [&bytes[..], &[0]].concat()]) {
        let error = load(&odd).unwrap_err();
        let is_damage = matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof);
        assert!(is_damage, "{} bytes: {error}", odd.len());
    }
}
