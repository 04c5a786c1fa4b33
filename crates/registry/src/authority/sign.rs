//! Signs certificates on the leader.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use reeve_domain::State;
use reeve_pki::{Issuer, Kind, SpiffeId, Usage, ca};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::{Authority, ISSUING_KEY, IssueError};
use crate::keys::KeyProvider;
use reeve_consensus::ReadConsistency;

/// The timeout for confirming leadership.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A request to the leader to sign a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SigningRequest {
    csr_pem: String,
    principal: String,
    usage: RequestedUsage,
}

/// What the certificate is for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RequestedUsage {
    Node { hosts: Vec<String> },
    Client,
    Postgres { hosts: Vec<String> },
}

impl SigningRequest {
    pub(super) fn new(csr_pem: &str, principal: &SpiffeId, usage: Usage) -> SigningRequest {
        let usage = match usage {
            Usage::Node { hosts } => RequestedUsage::Node { hosts },
            Usage::Client => RequestedUsage::Client,
            Usage::Postgres { hosts } => RequestedUsage::Postgres { hosts },
        };
        SigningRequest { csr_pem: csr_pem.to_owned(), principal: principal.to_string(), usage }
    }

    fn usage(&self) -> Usage {
        match self.usage.clone() {
            RequestedUsage::Node { hosts } => Usage::Node { hosts },
            RequestedUsage::Client => Usage::Client,
            RequestedUsage::Postgres { hosts } => Usage::Postgres { hosts },
        }
    }
}

impl Authority {
    /// Signs a certificate. A linearizable read first confirms that this node is the leader and that its State is
    /// current.
    pub async fn sign(&self, order: &SigningRequest) -> Result<String, IssueError> {
        let read = self.consensus.read(ReadConsistency::Linearizable, Instant::now() + TIMEOUT).await;
        let view = read.map_err(|error| IssueError::NotLeader(error.to_string()))?;
        if !self.consensus.is_leader() {
            return Err(IssueError::NotLeader("another node is the leader".to_owned()));
        }
        let ttl = |kind: &Kind| match kind {
            Kind::Person(_) => self.access.person_ttl(),
            Kind::Agent(_) | Kind::Service(_) => self.program_ttl(view.state(), &order.principal),
            Kind::Node(_) => ca::NODE_TTL,
            Kind::Sso(_) | Kind::Token(_) => Duration::from_millis(self.access.session_lifetime_ms),
        };
        issue(self.root.as_ref(), view.state(), order, ttl, SystemTime::now())
    }
}

/// Decrypts the issuing key, signs one certificate, and wipes the key.
pub(super) fn issue(
    root: &dyn KeyProvider,
    state: &State,
    order: &SigningRequest,
    ttl: impl Fn(&Kind) -> Duration,
    now: SystemTime,
) -> Result<String, IssueError> {
    let refused = |why: &dyn std::fmt::Display| IssueError::Refused(why.to_string());
    let id = SpiffeId::parse(&order.principal).map_err(|error| refused(&error))?;
    may_hold(state, &id, &order.usage)?;

    let cluster = &state.cluster;
    let sealed =
        cluster.issuing_key.as_ref().ok_or_else(|| refused(&"the cluster is not bootstrapped yet"))?;
    let issuing = first_block(&cluster.issuing_chain_pem);
    let key = root.open(sealed, ISSUING_KEY).map_err(|error| refused(&error))?;
    let key = Zeroizing::new(
        String::from_utf8(key.to_vec()).map_err(|_| refused(&"the issuing key is not valid PEM"))?,
    );
    let issuer = Issuer::new(issuing, &key, &cluster.root_ca_pem).map_err(|error| refused(&error))?;
    let ttl = ttl(id.kind());
    // Date the certificate no earlier than the principal's last enrollment, because the registry refuses an older
    // certificate. The enrollment can be later than `now` if it was recorded by a node whose clock is ahead.
    let reenrolled_at = state.principals.get(&order.principal).and_then(|known| known.reenrolled_at);
    let now = reenrolled_at.map_or(now, |then| now.max(UNIX_EPOCH + Duration::from_millis(then.0)));
    let sign = |issuer: Issuer| issuer.issue(&order.csr_pem, &id, &order.usage(), ttl, now);
    let issued = match sign(issuer) {
        // The issuing CA has expired, because the cluster was down when the renewal was due. Only a leader can renew
        // the issuing CA, but the nodes need certificates to elect a leader. So sign with a temporary issuing CA.
        Err(ca::Error::Expired) if state.ca.root_key.is_some() => {
            let above = super::ca::stored_root(root, state).map_err(|error| refused(&error))?;
            ca::issuing_for(&above, &cluster.name, now, ttl)
                .and_then(|interim| Issuer::new(&interim.cert_pem, &interim.key_pem, &cluster.root_ca_pem))
                .and_then(sign)
        }
        issued => issued,
    };
    Ok(issued.map_err(|error| refused(&error))?.chain_pem)
}

/// Checks that the principal is known and not revoked, and that the usage fits its kind.
fn may_hold(state: &State, id: &SpiffeId, usage: &RequestedUsage) -> Result<(), IssueError> {
    let fits = match usage {
        RequestedUsage::Node { .. } => matches!(id.kind(), Kind::Node(_)),
        RequestedUsage::Postgres { .. } => matches!(id.kind(), Kind::Agent(_)),
        RequestedUsage::Client => !matches!(id.kind(), Kind::Node(_) | Kind::Token(_)),
    };
    if !fits {
        return Err(IssueError::Refused(format!("{id} may not hold a certificate of this kind")));
    }
    match state.principals.get(&id.to_string()) {
        // An SSO user who signs in for the first time is not a principal yet. Signing is safe, because the
        // certificate is useless until a session that refers to it is committed.
        None if matches!(id.kind(), Kind::Sso(_)) => Ok(()),
        None => Err(IssueError::Refused(format!("{id} is not a principal of this cluster"))),
        Some(known) if known.revoked => Err(IssueError::Refused(format!("{id} was revoked"))),
        Some(_) => Ok(()),
    }
}

/// The first certificate of a PEM text.
pub(super) fn first_block(pem: &str) -> &str {
    const END: &str = "-----END CERTIFICATE-----";
    pem.find(END).map_or(pem, |at| &pem[..at + END.len()])
}
