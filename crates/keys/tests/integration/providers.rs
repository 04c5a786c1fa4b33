//! Tests each key provider and login method, including refused requests and outages.

use std::path::Path;

use reeve_domain::cluster::keys::{Auth, Provider, ProviderKind};
use reeve_keys::provider::validate;
use reeve_keys::{Error, KeyProvider};
use reeve_support::key_services::{Kms, Vault, calls, standby_of};
use serde_json::json;

use super::*;

fn vault(address: &str, auth: Auth, secret_file: &Path) -> Provider {
    Provider {
        kind: ProviderKind::Vault,
        key: "reeve".into(),
        address: address.into(),
        auth,
        role: "reeve".into(),
        secret_file: secret_file.display().to_string(),
        ..Provider::default()
    }
}

fn to(provider: &Provider) -> Edit {
    Edit { provider: Some(provider.clone()), ..add(&[Kind::Root]) }
}

/// Switches the ring to `provider`. Then checks that a node and an offline command need only that provider to open the
/// ring.
fn move_to(keys: &KeyRing, provider: &Provider) -> Ring {
    validate(provider).unwrap();
    let ring = Ring::clone(&change(keys, to(provider)));
    let node = KeyRing::load(KeyFile::default(), Some(ring.clone()), None).unwrap();
    assert_eq!(node.kid(), keys.kid());
    let exported = KeyFile::parse(&serde_json::to_string(&ring).unwrap()).unwrap();
    let by_hand = KeyFile::parse(&json!({"provider": provider}).to_string()).unwrap();
    change(keys, add(&[Kind::Root]));
    let (sealed, later) = keys.seal_for_export("backup", b"data").unwrap();
    for file in [exported, by_hand] {
        assert_eq!(*given(file).open_export(&sealed, later.as_deref(), "backup").unwrap(), b"data");
    }
    // `learn` is for rings from a backup store, which are not trusted. It never calls the provider named in the ring.
    assert!(matches!(given(file(1)).learn(&ring), Err(Error::Locked(_))));
    ring
}

/// Checks the behaviour while the provider is down. Keys that are already loaded must still work. Changing the ring
/// must fail. Loading the ring again must need the recovery key.
fn check_outage(keys: &KeyRing, ring: &Ring, recovery: &str, expected: &str) {
    assert!(keys.open(&keys.seal("a", b"").unwrap(), "a").is_ok());
    assert!(error_of(keys.next(99, Stamp(1), add(&[Kind::Root]))).contains(expected));
    let starting = KeyRing::load(KeyFile::default(), Some(ring.clone()), None);
    assert!(matches!(starting, Err(Error::Provider { .. })));
    assert!(KeyRing::load(KeyFile::parse(recovery).unwrap(), Some(ring.clone()), None).is_ok());
}

#[test]
fn vault_protects_the_ring_with_each_login_method() {
    let Some(server) = Vault::start().unwrap() else {
        return;
    };
    let keys = given(file(1));
    let recovery = set_recovery_key(&keys);
    let logins = [
        (Auth::Kubernetes, server.jwt_file().unwrap()),
        (Auth::Approle, server.secret_id_file().unwrap()),
        (Auth::Token, server.token_file().unwrap()),
    ];
    let folder = tempfile::tempdir().unwrap();
    let wrong = folder.path().join("wrong");
    std::fs::write(&wrong, "wrong-secret").unwrap();
    let mut rings = Vec::new();
    for (auth, secret_file) in &logins {
        rings.push(move_to(&keys, &vault(&server.address(), *auth, secret_file)));
        let error = error_of(keys.next(99, Stamp(1), to(&vault(&server.address(), *auth, &wrong))));
        assert!(error.contains("was refused with status") && !error.contains("wrong-secret"), "{error}");
    }
    let good = vault(&server.address(), Auth::Token, &logins[2].1);
    let refused: [(fn(&mut Provider), &str); 3] = [
        (|provider| provider.key = "other".into(), "permission denied"),
        (|provider| provider.mount = "/other/".into(), "other/encrypt/reeve"),
        (|provider| provider.secret_file = "/".into(), "cannot read /"),
    ];
    for (edit, expected) in refused {
        let mut provider = good.clone();
        edit(&mut provider);
        let error = error_of(keys.next(99, Stamp(1), to(&provider)));
        assert!(error.contains(expected), "{error}");
    }

    server.write("transit/keys/reeve/rotate", json!({})).unwrap();
    server.seal().unwrap();
    check_outage(&keys, &rings[2], &recovery, "Vault is sealed");
    server.unseal().unwrap();
    for ring in rings {
        KeyRing::load(KeyFile::default(), Some(ring), None).unwrap();
    }

    let standby = standby_of(server.address()).unwrap();
    let ring = move_to(&keys, &vault(&standby, Auth::Approle, &logins[1].1));
    logs_in_once_with_a_refused_secret_and_revokes_its_tokens(&server, &ring);

    server.write("transit/keys/reeve/rotate", json!({})).unwrap();
    server.write("transit/keys/reeve/config", json!({"min_decryption_version": 3})).unwrap();
    let error = error_of(KeyRing::check_provider(KeyFile::parse(&recovery).unwrap(), &ring));
    assert!(error.contains("too old"), "{error}");
    let mut ring = Ring::clone(&change(&keys, add(&[Kind::Root])));
    KeyRing::check_provider(KeyFile::default(), &ring).unwrap();

    ring.provider.ca_pem = folder.path().join("ca.crt").display().to_string();
    assert!(error_of(keys.stage(&ring)).contains("cannot read"));
    std::fs::write(&ring.provider.ca_pem, "").unwrap();
    assert!(error_of(keys.stage(&ring)).contains("is empty"));
}

fn logs_in_once_with_a_refused_secret_and_revokes_its_tokens(server: &Vault, ring: &Ring) {
    let (audit, path) = (server.audit().unwrap(), &ring.provider.secret_file);
    let valid = std::fs::read(path).unwrap();
    std::fs::write(path, "stale").unwrap();
    for _ in 0..8 {
        let error = error_of(KeyRing::check_provider(KeyFile::default(), ring));
        assert!(error.contains("not tried again"), "{error}");
    }
    std::fs::write(path, valid).unwrap();
    KeyRing::check_provider(KeyFile::default(), ring).unwrap();
    assert_eq!(calls(&audit, "auth/approle/login").unwrap(), 2);
    assert_eq!(calls(&audit, "auth/token/revoke-self").unwrap(), 1);
}

#[test]
fn kms_protects_the_ring() {
    let Some(mut server) = Kms::start().unwrap() else {
        return;
    };
    let keys = given(file(1));
    let recovery = set_recovery_key(&keys);
    let point_alias = |action| {
        let key = server.create_key().unwrap();
        server.call(action, json!({"AliasName": "alias/reeve", "TargetKeyId": key})).unwrap();
        format!(":key/{key}")
    };
    let first = point_alias("CreateAlias");
    let mut provider = Provider {
        kind: ProviderKind::AwsKms,
        key: "alias/reeve".into(),
        address: server.address(),
        region: "us-east-1".into(),
        access_key_file: server.access_key_file.display().to_string(),
        secret_file: server.secret_key_file.display().to_string(),
        ..Provider::default()
    };
    let ring = move_to(&keys, &provider);
    assert!(ring.provider.key.ends_with(&first), "{}", ring.provider);
    let second = point_alias("UpdateAlias");
    KeyRing::check_provider(KeyFile::default(), &ring).unwrap();
    let of_release_0_2 = Ring { provider: provider.clone(), ..ring.clone() };
    let node = KeyRing::load(KeyFile::default(), Some(of_release_0_2), None).unwrap();
    assert!(change(&node, to(&provider)).provider.key.ends_with(&second));

    provider.key = "alias/none".into();
    let error = error_of(keys.next(99, Stamp(1), to(&provider)));
    assert!(error.contains("NotFoundException"), "{error}");
    server.stop().unwrap();
    check_outage(&keys, &ring, &recovery, "cannot be reached");
}

#[test]
fn validation_names_the_field_of_a_wrong_setting() {
    let cases: [(fn(&mut Provider), &str); 17] = [
        (|_| {}, ""),
        (|p| p.address = "http://vault.example".into(), "address"),
        (|p| p.address = "https://user:secret@vault.example".into(), "address"),
        (|p| p.address = "https://vault.example?token=x".into(), "address"),
        (|p| p.address = "vault".into(), "address"),
        (|p| p.key = "../sys/seal".into(), "key"),
        (|p| p.key.clear(), "key"),
        (|p| p.namespace = "a\nb".into(), "namespace"),
        (|p| p.mount = "a b".into(), "mount"),
        (|p| p.secret_file = "token".into(), "secret_file"),
        (|p| p.ca_pem = "no certificate".into(), "ca_pem"),
        (|p| p.ca_pem = "x".repeat(9_000), "ca_pem"),
        (|p| p.auth = Auth::InstanceRole, "auth"),
        (|p| (p.auth, p.role) = (Auth::Approle, String::new()), "role"),
        (|p| p.kind = ProviderKind::AwsKms, "region"),
        (|p| (p.kind, p.region) = (ProviderKind::AwsKms, "cn-north-1".into()), "access_key_file"),
        (|p| p.kind = ProviderKind::File, ""),
    ];
    for (edit, expected) in cases {
        let mut provider = vault("https://vault.example:8200", Auth::Token, Path::new("/etc/reeve/token"));
        edit(&mut provider);
        assert_eq!(validate(&provider).err().map_or("", |(field, _)| field), expected, "{provider:?}");
    }
}
