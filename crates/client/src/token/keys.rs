//! An issuer's public keys. Each key is accepted for exactly one algorithm.

use std::collections::HashMap;

use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse},
};
use serde::Deserialize;
use serde_json::Value;

use crate::Error;

/// A JWKS document with its keys still as JSON. Each key is parsed separately, so that one unsupported key does not
/// invalidate the document.
#[derive(Deserialize)]
struct Document {
    keys: Vec<Value>,
}

/// The keys of one issuer. A `KeySet` is immutable, so a key rotation replaces the entire set.
#[derive(Debug)]
pub(super) struct KeySet {
    /// Keys by id. A key without an id is stored under `None`.
    keys: HashMap<Option<String>, Key>,
}

#[derive(Debug)]
pub(super) struct Key {
    pub(super) key: DecodingKey,
    pub(super) algorithm: Algorithm,
}

impl KeySet {
    /// Reads a JWKS document. Unusable keys are skipped, as RFC 7517 asks. Fails if no usable key is left.
    pub(super) fn parse(text: &str) -> Result<KeySet, Error> {
        let set: Document = serde_json::from_str(text).map_err(|e| invalid(e.to_string()))?;
        let mut keys = HashMap::new();
        for jwk in set.keys.iter().filter_map(|key| Jwk::deserialize(key).ok()) {
            if matches!(jwk.algorithm, AlgorithmParameters::OctetKey(_)) {
                return Err(invalid(
                    "symmetric keys are not accepted, because they can also sign tokens".into(),
                ));
            }
            let Some(key) = Key::of(&jwk) else {
                continue;
            };
            let id = jwk.common.key_id;
            let message = format!("two keys have the id {id:?}");
            if keys.insert(id, key).is_some() {
                return Err(invalid(message));
            }
        }
        if keys.is_empty() {
            return Err(invalid("no key in it can verify a signature".into()));
        }
        Ok(KeySet { keys })
    }

    /// Returns the key with this id. If `id` is `None`, returns a key only if the set has exactly one key.
    pub(super) fn find(&self, id: Option<&str>) -> Option<&Key> {
        match id {
            Some(id) => self.keys.get(&Some(id.to_owned())),
            None if self.keys.len() == 1 => self.keys.values().next(),
            None => None,
        }
    }
}

impl Key {
    /// Returns `None` if the key is not meant for signatures, or if its type or algorithm is not supported.
    fn of(jwk: &Jwk) -> Option<Key> {
        let verifies = |may: &Vec<KeyOperations>| may.contains(&KeyOperations::Verify);
        let is_for_signatures = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature))
            && jwk.common.key_operations.as_ref().is_none_or(verifies);
        if !is_for_signatures {
            return None;
        }
        let (family, usual) = kind(&jwk.algorithm)?;
        let algorithm = match jwk.common.key_algorithm {
            None => usual,
            Some(named) => Algorithm::try_from(named).ok().filter(|named| fits(*named, family, usual))?,
        };
        let key = DecodingKey::from_jwk(jwk).ok()?;
        Some(Key { key, algorithm })
    }
}

/// A key's algorithm family, and its default algorithm.
fn kind(parameters: &AlgorithmParameters) -> Option<(AlgorithmFamily, Algorithm)> {
    match parameters {
        AlgorithmParameters::RSA(_) => Some((AlgorithmFamily::Rsa, Algorithm::RS256)),
        AlgorithmParameters::EllipticCurve(key) => match key.curve {
            EllipticCurve::P256 => Some((AlgorithmFamily::Ec, Algorithm::ES256)),
            EllipticCurve::P384 => Some((AlgorithmFamily::Ec, Algorithm::ES384)),
            _ => None,
        },
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
            Some((AlgorithmFamily::Ed, Algorithm::EdDSA))
        }
        _ => None,
    }
}

/// Whether a key may use the `named` algorithm. An elliptic-curve key must use its curve's algorithm. An RSA key may
/// use any RSA algorithm.
fn fits(named: Algorithm, family: AlgorithmFamily, usual: Algorithm) -> bool {
    named.family() == family && (named == usual || family == AlgorithmFamily::Rsa)
}

fn invalid(why: String) -> Error {
    Error::Invalid { what: "JWKS", why }
}
