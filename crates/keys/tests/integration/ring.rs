//! Tests what each key file can decrypt after rotations, and after a change of provider.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use reeve_domain::TenantId;
use reeve_domain::cluster::keys::Provider;
use reeve_keys::{KeyProvider, RootKey, tenant_key};

use super::*;

fn tenant() -> TenantId {
    TenantId::from_random(1)
}

fn other_file(path: &Path, byte: u8) -> Edit {
    std::fs::write(path, hex::encode([byte; 32])).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
    Edit {
        provider: Some(Provider { secret_file: path.display().to_string(), ..Provider::default() }),
        ..add(&[Kind::Root])
    }
}

#[test]
fn a_secret_can_be_decrypted_until_its_key_is_retired() {
    let keys = given(file(1));
    let first = keys.seal("a", b"first").unwrap();
    change(&keys, add(&[Kind::Root]));
    let (second, second_id) = (keys.seal("a", b"second").unwrap(), keys.kid());
    let ring = change(&keys, add(&[Kind::Root]));
    assert_eq!(*keys.open(&first, "a").unwrap(), b"first");
    assert!(keys.open(&first, "b").is_err());
    let moved = keys.reseal(&second).unwrap();
    assert_eq!(moved.parts().kid, ring.keys[2].id);

    let retire = Some(second_id.clone());
    let ring = change(&keys, Edit { retire, ..Edit::default() });
    let restarted = KeyRing::load(file(1), Some(Ring::clone(&ring)), None).unwrap();
    for keys in [keys, restarted] {
        assert!(error_of(keys.open(&second, "a")).contains(&second_id));
        assert_eq!(*keys.open(&moved, "a").unwrap(), b"second");
    }
}

#[test]
fn the_newest_recovery_file_opens_every_export_and_errors_name_the_needed_key() {
    let folder = tempfile::tempdir().unwrap();
    let keys = given(file(1));
    let mut exports = Vec::new();
    let mut export = || exports.push(keys.seal_for_export("backup", b"data").unwrap());
    export();
    change(&keys, add(&[Kind::Root]));
    export();
    let recovery = set_recovery_key(&keys);
    export();
    change(&keys, other_file(&folder.path().join("second.key"), 2));
    export();
    let retire = Some(RootKey::new(&[1; 32]).kid());
    change(&keys, Edit { retire, ..Edit::default() });
    let replaced = {
        let operator = given(KeyFile::parse(&recovery).unwrap());
        operator.activate(&keys.ring().unwrap()).unwrap();
        let text = set_recovery_key(&operator);
        keys.activate(&operator.ring().unwrap()).unwrap();
        text
    };
    change(&keys, add(&[Kind::Root]));
    export();

    let opened = |file: KeyFile| -> Vec<bool> {
        let each = exports.iter();
        each.map(|(sealed, ring)| given(file.clone()).open_export(sealed, ring.as_deref(), "backup").is_ok())
            .collect()
    };
    assert_eq!(opened(file(1)), [true, true, true, false, false]);
    assert_eq!(opened(file(2)), [false, false, false, true, true]);
    assert_eq!(opened(KeyFile::parse(&recovery).unwrap()), [true, true, true, true, false]);
    assert_eq!(opened(KeyFile::parse(&replaced).unwrap()), [true; 5]);
    assert_eq!(opened(file(9)), [false; 5]);

    let (keys, (sealed, ring)) = (given(file(1)), &exports[3]);
    for _attempt in 0..2 {
        let error = error_of(keys.open_export(sealed, ring.as_deref(), "backup"));
        assert!(error.contains("second.key") && error.contains("the recovery key recovery/"), "{error}");
    }
}

#[test]
fn a_node_starts_with_either_saved_ring_and_encrypts_only_with_the_active_one() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("second.key");
    let keys = given(file(1));
    let active = Ring::clone(&change(&keys, add(&[Kind::Root])));
    let current = keys.kid();
    let pending = Ring::clone(&change(&keys, other_file(&path, 2)));
    let load = |file, active: Option<&Ring>| KeyRing::load(file, active.cloned(), Some(pending.clone()));

    let both = load(file(1), Some(&active)).unwrap();
    assert!(both.kid() == current && both.has(&keys.kid()));
    let only_pending = load(KeyFile::default(), Some(&active)).unwrap();
    assert!(only_pending.has(&current) && only_pending.seal("a", b"").is_err());
    assert_eq!(load(file(1), None).unwrap().kid(), active.first);

    other_file(&path, 3);
    assert!(error_of(given(file(1)).stage(&pending)).contains("copy the same file"));
    assert_eq!(load(file(1), Some(&active)).unwrap().kid(), current);
    assert!(load(KeyFile::default(), Some(&active)).is_err());
    assert!(error_of(given(file(9)).stage(&active)).contains("keys.path does not hold"));
}

#[test]
fn a_tampered_ring_does_not_open() {
    let keys = given(file(1));
    let recovery = KeyFile::parse(&set_recovery_key(&keys)).unwrap();
    let ring = change(&keys, add(&[Kind::Root]));
    let edits: [fn(&mut Ring); 4] = [
        |ring| ring.generation += 1,
        |ring| ring.keys.reverse(),
        |ring| ring.body.insert_str(0, "AAAA"),
        |ring| (ring.wrapped_key, ring.recovery.as_mut().unwrap().wrapped_key) = Default::default(),
    ];
    for edit in edits {
        let mut changed = Ring::clone(&ring);
        edit(&mut changed);
        for file in [file(1), recovery.clone()] {
            assert!(error_of(given(file).learn(&changed)).contains("damaged"));
        }
    }
    assert!(!RecoveryKey::is_usable(&[0; 32]));
}

#[test]
fn key_files_are_recognized() {
    let keys = given(file(1));
    let recovery = set_recovery_key(&keys);
    let ring = serde_json::to_string(&*keys.ring().unwrap()).unwrap();
    let mistyped = format!("{}02\n", recovery.strip_suffix("01\n").unwrap());
    for (text, is_valid) in [
        (format!("\u{feff}{}\r\n", "0A".repeat(32)).as_str(), true),
        (&recovery.replace('\n', "\r\n"), true),
        (&ring, true),
        (r#"{"provider": {"kind": "vault", "key": "reeve"}}"#, true),
        (&mistyped, false),
        (r#"{"provider": {"kind": "vault", "token": "x"}}"#, false),
        ("# only a comment", false),
        ("0a0a", false),
        ("", false),
    ] {
        assert_eq!(KeyFile::parse(text).is_some(), is_valid, "{text}");
    }
    assert!(KeyFile::parse(&recovery).unwrap().plain_key().is_none());
}

#[test]
fn a_tenant_gets_a_new_key_only_when_the_backup_key_is_rotated() {
    let keys = given(file(1));
    let bare = tenant_key::create(&keys, &tenant()).unwrap();
    let first = tenant_key::open(&keys, &tenant(), &bare).unwrap().current;
    assert_eq!(bare.len(), 60, "the length that release 0.1 reads");

    let ring = change(&keys, add(&[Kind::Root]));
    let rotated = tenant_key::rewrap(&keys, &tenant(), &bare).unwrap();
    assert!(rotated.starts_with(&tenant_key::prefix(&ring)));
    assert_eq!(tenant_key::ring_of(&rotated).as_ref(), Some(&*ring));
    let opened = tenant_key::open(&given(file(1)), &tenant(), &rotated).unwrap();
    assert!(opened.current == first && opened.others.is_empty());

    let ring = change(&keys, add(&[Kind::Backup]));
    let [one, other] = [&bare, &rotated].map(|old| tenant_key::rewrap(&keys, &tenant(), old).unwrap());
    let second = tenant_key::open(&keys, &tenant(), &one).unwrap().current;
    assert!(second != first && second == tenant_key::open(&keys, &tenant(), &other).unwrap().current);
    let delayed = tenant_key::open(&keys, &tenant(), &rotated).unwrap();
    assert!(delayed.current == first && delayed.others == [second.clone()]);

    let retire = ring.current(Kind::Backup).map(|key| key.id.clone());
    change(&keys, Edit { retire, ..add(&[Kind::Backup]) });
    let last = tenant_key::rewrap(&keys, &tenant(), &one).unwrap();
    assert!(tenant_key::open(&given(file(1)), &tenant(), &last).unwrap().others == [second, first]);

    assert!(tenant_key::open(&keys, &TenantId::from_random(2), &last).is_err());
    for damaged in [&[][..], &last[..last.len() - 1], &bare[1..]] {
        assert!(tenant_key::open(&keys, &tenant(), damaged).is_err());
    }
}

#[test]
fn a_wal_passphrase_changes_only_when_the_wal_key_changes() {
    let keys = given(file(1));
    let passphrase =
        |keys: &KeyRing, number, ring: Option<&Ring>| keys.wal_passphrase(number, "vn-1.7.0", ring);
    let first = passphrase(&keys, 0, None).unwrap();
    assert_eq!(*first, hex::encode(&*RootKey::new(&[1; 32]).derive("wal_archive/vn-1.7.0")));
    change(&keys, add(&[Kind::Root, Kind::Wal]));
    let ring = change(&keys, add(&[Kind::Wal]));
    assert_eq!(ring.wal_keys().collect::<Vec<_>>(), [0, 5, 6]);
    assert_eq!(passphrase(&keys, 0, None).unwrap(), first);
    let next = passphrase(&keys, 6, None).unwrap();
    assert_ne!(next, first);
    assert_eq!(passphrase(&given(file(1)), 6, Some(&*ring)).unwrap(), next);
    assert!(error_of(passphrase(&given(file(1)), 6, None)).contains("wal/6"));
}
