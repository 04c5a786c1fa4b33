//! Signs people in through the identity provider. Also holds a node's sign-in settings, and the time when the node
//! last saw each session in use.

pub mod account;
mod client;
mod id_token;
pub mod issuer;
pub mod names;
pub mod provider;
pub mod workload;

use std::collections::HashMap;

use parking_lot::Mutex;
use reeve_domain::access::identity::session::{self, Limits, Session};
use reeve_domain::ids::SessionId;
use reeve_domain::{Stamp, State};

use crate::config::{Access, Sso};

/// Shared by all handlers of one node.
pub struct SignIns {
    pub sso: Sso,
    pub limits: Limits,
    /// The URL at which browsers reach this node, without a trailing slash. `None` if the node has no web listener.
    pub web_url: Option<String>,
    pub workloads: workload::Verifier,
    /// When this node last saw each session in use. The node tracks this itself, because the Raft log records a
    /// session's use only occasionally, and cannot record it without a quorum.
    last_used: Mutex<HashMap<SessionId, Stamp>>,
}

/// Why single sign-on did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The provider cannot be reached, or does not work as configured.
    #[error("{0}")]
    Unavailable(String),
    /// The provider rejected Reeve's own request. The text comes from the provider, and may be shown to the person who
    /// is signing in.
    #[error("{0}")]
    Rejected(String),
    /// The provider did not confirm the person's identity, or Reeve cannot accept the provider's confirmation.
    #[error("{0}")]
    Refused(String),
}

fn unavailable(why: impl ToString) -> Error {
    Error::Unavailable(why.to_string())
}

fn refused(why: impl ToString) -> Error {
    Error::Refused(why.to_string())
}

impl SignIns {
    pub fn new(sso: Sso, access: &Access, web_url: Option<String>) -> SignIns {
        SignIns {
            sso,
            limits: Limits { idle_ms: access.session_idle_ms, lifetime_ms: access.session_lifetime_ms },
            web_url: web_url.map(|url| url.trim_end_matches('/').to_owned()),
            workloads: Default::default(),
            last_used: Mutex::default(),
        }
    }

    /// Whether a session has reached its idle limit.
    pub fn is_idle(&self, session: &Session, now: Stamp) -> bool {
        let id = session::id_of(&session.secret_hash);
        let seen = self.last_used.lock().get(&id).copied();
        session.is_idle(seen.unwrap_or_default(), now)
    }

    /// Records a use of a session, and returns the time of the previous use on this node.
    pub fn note_use(&self, state: &State, id: SessionId, now: Stamp) -> Option<Stamp> {
        let mut last_used = self.last_used.lock();
        if !last_used.contains_key(&id) {
            last_used.retain(|known, _| state.identities.sessions.contains_key(known));
        }
        last_used.insert(id, now)
    }
}
