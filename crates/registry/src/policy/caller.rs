//! The authenticated identity of a caller.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use reeve_domain::Stamp;
use reeve_domain::digest::Hash;
use reeve_domain::values::Name;
use reeve_pki::{Kind, Peer, SpiffeId};
use serde::{Deserialize, Serialize};

/// One caller. A caller without an identity may only present a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    spiffe: Option<SpiffeId>,
    /// The caller's principal id in the State. Empty if the caller has no identity.
    id: Arc<str>,
    /// SHA-256 of the certificate that the caller presented.
    pub certificate: Option<Hash>,
    /// When the certificate was issued. Unknown for a caller that another node authenticated.
    issued: Option<Stamp>,
    pub address: SocketAddr,
    /// The admission middleware sets this for a caller with an API token or a session.
    pub(super) sign_in: Option<Arc<SignIn>>,
}

/// The result of authenticating an API token or a session. When a node forwards a call to the leader, it sends this
/// value as part of the caller's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignIn {
    /// The hash of the token or the cookie. `None` for a session that is bound to a certificate.
    pub secret_hash: Option<Hash>,
    pub groups: Vec<String>,
    pub at: Option<Stamp>,
}

impl Caller {
    /// The caller that the TLS handshake authenticated.
    pub fn of(peer: &Peer) -> Caller {
        let since = |issued: SystemTime| issued.duration_since(UNIX_EPOCH).unwrap_or_default();
        let stamp = |issued| Stamp(u64::try_from(since(issued).as_millis()).unwrap_or(u64::MAX));
        Caller {
            issued: peer.issued.map(stamp),
            ..Caller::new(peer.spiffe.clone(), peer.cert_sha256, peer.addr)
        }
    }

    /// A caller that another node authenticated.
    pub fn new(spiffe: Option<SpiffeId>, certificate: Option<Hash>, address: SocketAddr) -> Caller {
        let id = spiffe.as_ref().map(ToString::to_string).unwrap_or_default().into();
        Caller { spiffe, id, certificate, issued: None, address, sign_in: None }
    }

    /// The same caller, authenticated by an API token or a session.
    pub fn with_sign_in(mut self, sign_in: SignIn) -> Caller {
        self.sign_in = Some(Arc::new(sign_in));
        self
    }

    /// The person's groups at the identity provider. Empty without single sign-on.
    pub fn groups(&self) -> &[String] {
        self.sign_in.as_ref().map_or(&[], |sign_in| sign_in.groups.as_slice())
    }

    /// When the identity provider authenticated the person. `None` for API tokens, for enrolled certificates, and for
    /// browser sessions started with an enrolled certificate.
    pub fn signed_in(&self) -> Option<Stamp> {
        self.sign_in.as_ref()?.at
    }

    /// The hash of the API token or the cookie that the caller presented.
    pub fn secret_hash(&self) -> Option<Hash> {
        self.sign_in.as_ref()?.secret_hash
    }

    /// Whether the caller has an API token or a session, as opposed to an enrolled certificate.
    pub fn is_temporary(&self) -> bool {
        let kind = self.spiffe.as_ref().map(SpiffeId::kind);
        self.sign_in.is_some() || matches!(kind, Some(Kind::Sso(_) | Kind::Token(_)))
    }

    /// Whether the caller's certificate was issued before `then`. Certificate times are in whole seconds, so the
    /// comparison allows a margin of one second.
    pub(super) fn is_from_before(&self, then: Stamp) -> bool {
        self.issued.is_some_and(|issued| issued.plus_millis(1_000) < then)
    }

    /// The caller's principal id in the State. Empty if the caller has no identity.
    pub fn id(&self) -> &Arc<str> {
        &self.id
    }

    pub fn spiffe(&self) -> Option<&SpiffeId> {
        self.spiffe.as_ref()
    }

    /// The agent's name, if the caller is an agent.
    pub fn agent(&self) -> Option<Name> {
        match self.spiffe.as_ref()?.kind() {
            Kind::Agent(name) => Name::parse(name).ok(),
            Kind::Node(_) | Kind::Service(_) | Kind::Person(_) | Kind::Sso(_) | Kind::Token(_) => None,
        }
    }

    /// The node's id, if the caller is a node.
    pub fn node(&self) -> Option<u64> {
        match self.spiffe.as_ref()?.kind() {
            Kind::Node(id) => Some(*id),
            Kind::Agent(_) | Kind::Service(_) | Kind::Person(_) | Kind::Sso(_) | Kind::Token(_) => None,
        }
    }
}
