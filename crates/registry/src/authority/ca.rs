//! Makes the certificates and keys for a renewal of the issuing CA and for a rotation of the root.

use std::time::{Duration, SystemTime};

use reeve_domain::State;
use reeve_domain::cluster::ca::{Hierarchy, Renew, root_pem};
use reeve_domain::secret::Sealed;
use reeve_pki::{bundle, ca};
use zeroize::Zeroizing;

use super::{Authority, ISSUING_KEY, ROOT_CA_KEY};
use crate::keys::{self, KeyProvider};

/// Why a CA could not be created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the registry does not hold the root CA's key")]
    NoRootKey,
    #[error(transparent)]
    Sign(#[from] ca::Error),
    #[error(transparent)]
    Key(#[from] keys::Error),
}

impl Authority {
    /// How often nodes, agents and clients check whether they must renew their certificates.
    pub fn check_interval(&self) -> Duration {
        Duration::from_millis(self.access.ca_check_interval_ms)
    }

    /// Creates an issuing CA under the active root CA. Signs it with `root_key` if that is given, and otherwise with
    /// the root CA's key that is stored in `state`.
    pub fn renew_issuing(&self, state: &State, root_key: Option<&str>, keep: bool) -> Result<Renew, Error> {
        let root = match root_key {
            Some(key_pem) => ca::Authority {
                cert_pem: root_pem(state).to_owned(),
                key_pem: Zeroizing::new(key_pem.to_owned()),
            },
            None => stored_root(self.root.as_ref(), state)?,
        };
        let (issuing_chain_pem, issuing_key) = self.issuing_under(state, &root)?;
        let root_key = keep.then(|| self.seal(ROOT_CA_KEY, root.key_pem.as_bytes()));
        Ok(Renew {
            replaces_pem: state.cluster.issuing_chain_pem.clone(),
            issuing_chain_pem,
            issuing_key,
            root_key: root_key.transpose()?,
        })
    }

    /// Creates a new root CA, and an issuing CA under it.
    pub fn new_hierarchy(&self, state: &State) -> Result<Hierarchy, Error> {
        let root = ca::next_root(&state.cluster.name, SystemTime::now())?;
        let (issuing_chain_pem, issuing_key) = self.issuing_under(state, &root)?;
        Ok(Hierarchy {
            root_key: Some(self.seal(ROOT_CA_KEY, root.key_pem.as_bytes())?),
            root_pem: root.cert_pem,
            issuing_chain_pem,
            issuing_key,
        })
    }

    fn issuing_under(&self, state: &State, root: &ca::Authority) -> Result<(String, Sealed), Error> {
        let ttl = Duration::from_millis(self.access.issuing_ca_lifetime_ms);
        let issuing = ca::issuing_for(root, &state.cluster.name, SystemTime::now(), ttl)?;
        let key = self.seal(ISSUING_KEY, issuing.key_pem.as_bytes())?;
        Ok((format!("{}{}", issuing.cert_pem, root.cert_pem), key))
    }
}

/// Returns the time when the issuing CA is due for renewal, which is halfway through its lifetime. Returns `None` if
/// the root CA's key is not stored, or if the issuing CA is valid until the root expires.
pub fn renewal_time(state: &State) -> Option<SystemTime> {
    state.ca.root_key.as_ref()?;
    let chain = bundle::certificates(&state.cluster.issuing_chain_pem);
    let (issuing, root) = (chain.first()?, chain.get(1)?);
    let issued = issuing.not_before + ca::SKEW;
    let life = issuing.not_after.duration_since(issued).unwrap_or_default();
    (issuing.not_after < root.not_after).then(|| issued + life / 2)
}

/// The active root CA, with its key.
pub(super) fn stored_root(keys: &dyn KeyProvider, state: &State) -> Result<ca::Authority, Error> {
    let sealed = state.ca.root_key.as_ref().ok_or(Error::NoRootKey)?;
    let key = keys.open(sealed, ROOT_CA_KEY)?;
    Ok(ca::Authority {
        cert_pem: root_pem(state).to_owned(),
        key_pem: Zeroizing::new(String::from_utf8_lossy(&key).into_owned()),
    })
}
