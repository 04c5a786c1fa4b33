//! Tests the key ring against key files, a real Vault, and moto (a mock of AWS KMS).

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]
#![allow(clippy::type_complexity, reason = "tables of cases")]

mod providers;
mod ring;

use std::sync::Arc;

use reeve_domain::Stamp;
use reeve_domain::cluster::keys::{Kind, Ring};
use reeve_keys::{Edit, KeyFile, KeyRing, RecoveryKey};

fn file(byte: u8) -> KeyFile {
    KeyFile::parse(&hex::encode([byte; 32])).unwrap()
}

/// Loads the keys from this file alone, as a node or an offline command would.
fn given(file: KeyFile) -> KeyRing {
    KeyRing::load(file, None, None).unwrap()
}

/// Makes the next ring and activates it.
fn change(keys: &KeyRing, edit: Edit) -> Arc<Ring> {
    let generation = keys.ring().map_or(0, |ring| ring.generation) + 1;
    let ring = Arc::new(keys.next(generation, Stamp(5_000), edit).unwrap());
    keys.stage(&ring).unwrap();
    keys.activate(&ring).unwrap();
    keys.forget_others(None);
    ring
}

fn add(kinds: &[Kind]) -> Edit {
    Edit { add: kinds.to_vec(), ..Edit::default() }
}

/// Sets a new recovery key, and returns the text of its file.
fn set_recovery_key(keys: &KeyRing) -> String {
    let key = RecoveryKey::generate().unwrap();
    let text = keys.recovery_file(&key).as_str().to_owned();
    let edit = Edit { recovery: Some(key.public()), ..Edit::default() };
    change(keys, edit);
    text
}

fn error_of<T>(result: Result<T, reeve_keys::Error>) -> String {
    result.err().unwrap().to_string()
}
