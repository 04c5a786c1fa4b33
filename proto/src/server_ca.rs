//! Omits the database servers' CA certificate from a `Resolution` when the client already has that certificate.
//!
//! The certificate seldom changes, and makes up three quarters of a resolution's size.
//!
//! ```text
//! client: known() ─► SHA-256 in the request ─► node: unless_known() ─► client: complete() restores the CA
//! ```
//! If the client sends no hash, or the node runs an older release, every response carries the full certificate.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use reeve_types::digest::{self, Hash};

use crate::v1;
use crate::v1::watch_response::Event;

/// Caches the most recent `server_ca_pem` and its hash, so that the same certificate is not hashed again.
#[derive(Debug, Default)]
pub struct ServerCaCache(ArcSwapOption<HashedPem>);

/// The CA that a client had when it sent a request.
#[derive(Debug)]
pub struct KnownCa(Option<Arc<HashedPem>>);

#[derive(Debug)]
struct HashedPem {
    pem: String,
    sha256: Hash,
}

impl KnownCa {
    /// The value for the request field `known_ca_pem_sha256`. It is empty if the client has no CA yet.
    pub fn sha256(&self) -> Vec<u8> {
        self.0.as_ref().map_or_else(Vec::new, |ca| ca.sha256.to_vec())
    }
}

impl ServerCaCache {
    /// The currently cached CA. A client sends its hash with the next request.
    pub fn known(&self) -> KnownCa {
        KnownCa(self.0.load_full())
    }

    /// The PEM text that a node sends for this CA. It is empty if the client sent this CA's hash.
    pub fn unless_known<'a>(&self, pem: &'a str, known: Option<Hash>) -> &'a str {
        match known.is_some_and(|known| known == self.see(pem)) {
            true => "",
            false => pem,
        }
    }

    /// Fills in the CA if the node omitted it, and otherwise caches the CA that the node sent.
    ///
    /// `named` is the CA whose hash was sent in the request. An omitted CA is copied from `named` and not from the
    /// cache, because a concurrent call may have cached another CA meanwhile.
    pub fn complete(&self, resolution: &mut v1::Resolution, named: &KnownCa) {
        match (resolution.server_ca_pem.is_empty(), &named.0) {
            (true, Some(ca)) => resolution.server_ca_pem.clone_from(&ca.pem),
            (true, None) => {}
            (false, _) => drop(self.see(&resolution.server_ca_pem)),
        }
    }

    fn see(&self, pem: &str) -> Hash {
        if let Some(last) = self.0.load().as_ref().filter(|last| last.pem == pem) {
            return last.sha256;
        }
        let (pem, sha256) = (pem.to_owned(), digest::of_bytes(&[pem.as_bytes()]));
        self.0.store(Some(Arc::new(HashedPem { pem, sha256 })));
        sha256
    }
}

/// The CA certificates of external database providers that the client has received in one stream or batch, keyed by
/// SHA-256. If the request sets `external_ca_once`, the node sends each certificate only once, so the client must
/// remember it.
#[derive(Debug, Default)]
pub struct ExternalCas(HashMap<Vec<u8>, String>);

impl ExternalCas {
    /// Remembers the provider's CA if the node sent it. Otherwise fills in the CA from an earlier resolution.
    pub fn complete(&mut self, resolution: &mut v1::Resolution) {
        let (sha256, pem) = (&resolution.external_ca_sha256, &mut resolution.server_ca_pem);
        if sha256.is_empty() {
            return;
        }
        if !pem.is_empty() {
            self.0.insert(sha256.clone(), pem.clone());
        } else if let Some(earlier) = self.0.get(sha256) {
            pem.clone_from(earlier);
        }
    }

    /// Calls `complete` for each resolution in a watch message.
    pub fn complete_event(&mut self, message: &mut v1::WatchResponse) {
        match &mut message.event {
            Some(Event::Initial(resolution)) => self.complete(resolution),
            Some(Event::Delta(delta)) => delta.changed.iter_mut().for_each(|one| self.complete(one)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the CA text that was sent, and the text that the client ends up with.
    fn answer(node: &ServerCaCache, pem: &str, caller: &ServerCaCache, named: &KnownCa) -> [String; 2] {
        let sent = node.unless_known(pem, named.sha256().try_into().ok()).to_owned();
        let mut resolution = v1::Resolution { server_ca_pem: sent.clone(), ..Default::default() };
        caller.complete(&mut resolution, named);
        [sent, resolution.server_ca_pem]
    }

    #[test]
    fn a_ca_is_sent_only_when_it_is_new_to_the_client() {
        let (node, caller) = (ServerCaCache::default(), ServerCaCache::default());
        let ask = |pem| answer(&node, pem, &caller, &caller.known());
        assert_eq!(ask("old"), ["old", "old"]);
        assert_eq!(ask("old"), ["", "old"]);
        assert_eq!(ask("new"), ["new", "new"]);
        assert_eq!(ask("new"), ["", "new"]);
        assert_eq!(node.unless_known("new", Some([7; 32])), "new");
    }

    #[test]
    fn an_omitted_ca_is_restored_correctly_after_a_concurrent_call_cached_another_ca() {
        let (node, behind, caller) =
            (ServerCaCache::default(), ServerCaCache::default(), ServerCaCache::default());
        answer(&node, "old", &caller, &caller.known());
        let slow = caller.known();
        answer(&node, "new", &caller, &caller.known());
        assert_eq!(answer(&behind, "old", &caller, &slow), ["", "old"]);
    }
}
