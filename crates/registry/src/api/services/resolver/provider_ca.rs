//! Decides which resolutions of a stream or batch include the CA of an external PostgreSQL provider. Such a CA can be
//! far larger than the rest of a resolution.

use std::collections::HashSet;

use reeve_domain::digest::Hash;
use reeve_domain::{Resolution, State};

/// The providers' CAs that one caller has received.
pub(super) struct SentCas {
    /// `None` for a caller that expects the CA in every resolution.
    sent: Option<HashSet<Hash>>,
}

impl SentCas {
    pub(super) fn new(sends_once: bool) -> SentCas {
        SentCas { sent: sends_once.then(HashSet::new) }
    }

    /// The CA to send with the next resolution. Empty if the caller has already received this CA.
    pub(super) fn next<'a>(&mut self, state: &'a State, resolution: &'a Resolution) -> &'a str {
        let both = self.sent.as_mut().zip(resolution.trust.provider_ca());
        match both.is_some_and(|(sent, ca)| !sent.insert(ca.sha256)) {
            true => "",
            false => resolution.trust.pem(state),
        }
    }
}
