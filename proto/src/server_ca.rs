//! Omits the database servers' CA certificate from a resolution when the client already has it.
//!
//! The certificate seldom changes, and makes up three quarters of a resolution's size.
//!
//! ```text
//! client: known() ─► SHA-256 in the request ─► node: unless_known() ─► client: complete() restores the CA
//! ```
//! If the client sends no hash, or the node is of an older release, every response carries the full certificate.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use reeve_types::digest::{self, Hash};

use crate::v1;
use crate::v1::watch_response::Event;

/// The `server_ca_pem` that was seen last, so that it is hashed once.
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
    /// For `known_ca_pem_sha256`; empty while none is known.
    pub fn sha256(&self) -> Vec<u8> {
        self.0.as_ref().map_or_else(Vec::new, |ca| ca.sha256.to_vec())
    }
}

impl ServerCaCache {
    /// The CA whose hash a client can send now.
    pub fn known(&self) -> KnownCa {
        KnownCa(self.0.load_full())
    }

    /// The text that a node sends for this CA: empty if the client sent its hash.
    pub fn unless_known<'a>(&self, pem: &'a str, known: Option<Hash>) -> &'a str {
        match known.is_some_and(|known| known == self.see(pem)) {
            true => "",
            false => pem,
        }
    }

    /// Restores an omitted CA, or remembers one that was sent. `named` is the CA whose hash the request carried. The CA
    /// is restored from it and not from the cache, because a concurrent call may have cached another CA meanwhile.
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

/// The CAs of external providers that have arrived in one stream or batch, by their SHA-256. With `external_ca_once`,
/// the node sends each CA only the first time, so the client must remember it.
#[derive(Debug, Default)]
pub struct ExternalCas(HashMap<Vec<u8>, String>);

impl ExternalCas {
    /// Remembers a provider's CA, or fills in an omitted one that was sent earlier.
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
    fn the_restored_ca_is_the_one_in_the_request_despite_concurrent_calls() {
        let (node, behind, caller) =
            (ServerCaCache::default(), ServerCaCache::default(), ServerCaCache::default());
        answer(&node, "old", &caller, &caller.known());
        let slow = caller.known();
        answer(&node, "new", &caller, &caller.known());
        assert_eq!(answer(&behind, "old", &caller, &slow), ["", "old"]);
    }
}
