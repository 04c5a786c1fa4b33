//! Sessions, and the single-use links that start a browser session.

use serde::{Deserialize, Serialize};

use crate::digest::Hash;
use crate::ids::{SessionId, Stamp};
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};

pub const LINK_TTL_MS_MAX: u64 = 15 * 60_000;
/// The maximum number of sessions and links per person. At the limit, a new session or link replaces the least
/// recently used one.
pub const PER_PERSON_MAX: usize = 32;
/// A session's use is recorded at most this many times per idle timeout.
const TOUCHES_PER_IDLE: u64 = 6;

/// The kind of a session: a sign-in link, a browser cookie or a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A sign-in link, which can only start a browser session.
    Link,
    Browser,
    /// The certificate of a person who used single sign-on. This kind of session has no idle limit.
    Certificate,
}

/// How long a session lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    pub idle_ms: u64,
    pub lifetime_ms: u64,
}

/// A session, or a sign-in link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    pub principal: String,
    /// The principal's revision (`rev`) when the session began. The session ends when the revision changes. If a
    /// revoked principal enrolls again, its revision rises again, so its old sessions stay closed.
    pub principal_rev: u64,
    pub kind: Kind,
    /// The hash of the link's secret, the cookie or the certificate.
    pub secret_hash: Hash,
    /// For a sign-in link, the session that created the link. A browser session inherits the parent of the link that
    /// started it. When the parent ends, the link and the browser session end too.
    pub parent: Option<SessionId>,
    /// When the person signed in at the identity provider. `None` if the person did not use single sign-on, but
    /// created the sign-in link with an enrolled certificate.
    pub signed_in: Option<Stamp>,
    pub created: Stamp,
    pub expires: Stamp,
    pub idle_ms: u64,
    pub last_used: Stamp,
}

impl Session {
    /// Whether a browser session has reached its idle limit.
    /// `seen` is the session's last use on this node, which may not be recorded in State yet.
    pub fn is_idle(&self, seen: Stamp, now: Stamp) -> bool {
        self.kind == Kind::Browser && now.millis_since(self.last_used.max(seen)) >= self.idle_ms
    }

    /// Whether the session has reached its idle limit on every node. Uses before the time `touch_due` are not recorded
    /// in `State`. To be safe, this function therefore assumes that the session was last used at `touch_due`.
    pub fn is_idle_everywhere(&self, now: Stamp) -> bool {
        self.is_idle(self.touch_due(), now)
    }

    /// The time after which the next use is recorded.
    pub fn touch_due(&self) -> Stamp {
        self.last_used.plus_millis(self.idle_ms / TOUCHES_PER_IDLE)
    }
}

/// Creates a sign-in link for the actor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateLink {
    pub secret_hash: Hash,
    /// The actor's session. `None` if the actor uses an enrolled certificate.
    pub parent: Option<SessionId>,
    pub ttl_ms: u64,
}

/// Replaces a link with a browser session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RedeemLink {
    pub link_hash: Hash,
    pub secret_hash: Hash,
    pub limits: Limits,
}

impl RedeemLink {
    pub(super) fn summary(&self) -> String {
        format!("{} in a browser, by link {}", id_of(&self.secret_hash), id_of(&self.link_hash))
    }
}

/// A session's id is the start of its secret's hash, so a session can be looked up by its secret.
pub fn id_of(secret_hash: &Hash) -> SessionId {
    let start = secret_hash.first_chunk().copied().unwrap_or_default();
    SessionId::from_random(u64::from_be_bytes(start))
}

/// The open session with this secret. The idle limit is not checked.
pub fn find<'a>(state: &'a State, kind: Kind, secret_hash: &Hash, now: Stamp) -> Option<&'a Session> {
    let session = state.identities.sessions.get(&id_of(secret_hash))?;
    // Comparing hashes of random secrets need not take constant time.
    let is_match = session.kind == kind && session.secret_hash == *secret_hash;
    (is_match && is_open(state, session, now)).then_some(session)
}

/// Whether the session with this secret has ended. An ended session never reopens, so `true` is reliable even if
/// `state` is stale.
pub fn has_ended(state: &State, secret_hash: &Hash, now: Stamp) -> bool {
    let session = state.identities.sessions.get(&id_of(secret_hash));
    session.is_some_and(|session| session.secret_hash == *secret_hash && !is_open(state, session, now))
}

/// Whether a session is still valid: it has not expired, its principal's rights are unchanged, and its parent (if any)
/// still exists.
pub fn is_open(state: &State, session: &Session, now: Stamp) -> bool {
    let principal = state.principals.get(&session.principal);
    let exists = |parent: &SessionId| state.identities.sessions.contains_key(parent);
    now < session.expires
        && principal.is_some_and(|known| !known.revoked && known.rev == session.principal_rev)
        && session.parent.as_ref().is_none_or(exists)
}

pub(super) fn create_link(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: &CreateLink,
) -> Result<Change, Refusal> {
    if !(1_000..=LINK_TTL_MS_MAX).contains(&command.ttl_ms) {
        return Err(Refusal::field("ttl", "must be between 1 second and 15 minutes"));
    }
    let ended = || Refusal::PrincipalRevoked(actor.to_owned());
    let principal_rev = state.principals.get(actor).ok_or_else(ended)?.rev;
    let parent = match &command.parent {
        None if super::is_enrolled(state, actor) => None,
        // A browser session may not create a link, because it could then extend itself past its limits.
        id => {
            let parent = id.as_ref().and_then(|id| state.identities.sessions.get(id));
            let is_own = |parent: &&Session| parent.principal == actor && parent.kind == Kind::Certificate;
            let parent = parent.filter(is_own).filter(|parent| is_open(state, parent, at));
            Some(parent.ok_or_else(ended)?)
        }
    };
    let expires = at.plus_millis(command.ttl_ms);
    let link = Session {
        principal: actor.to_owned(),
        principal_rev,
        kind: Kind::Link,
        secret_hash: command.secret_hash,
        parent: command.parent.clone(),
        signed_in: parent.and_then(|parent| parent.signed_in),
        created: at,
        expires: parent.map_or(expires, |parent| parent.expires.min(expires)),
        idle_ms: 0,
        last_used: at,
    };
    Ok(start(state, at, link))
}

pub(super) fn redeem_link(state: &mut State, at: Stamp, command: &RedeemLink) -> Result<Change, Refusal> {
    if exists(state, &command.secret_hash) {
        return Ok(Change::none());
    }
    let link = find(state, Kind::Link, &command.link_hash, at).cloned();
    let link = link.ok_or(Refusal::TokenInvalid)?;
    state.identities.sessions.remove(&id_of(&command.link_hash));
    let parent = link.parent.as_ref().and_then(|id| state.identities.sessions.get(id));
    let expires = at.plus_millis(command.limits.lifetime_ms);
    let session = Session {
        kind: Kind::Browser,
        secret_hash: command.secret_hash,
        created: at,
        expires: parent.map_or(expires, |parent| parent.expires.min(expires)),
        idle_ms: command.limits.idle_ms,
        last_used: at,
        ..link
    };
    Ok(start(state, at, session))
}

/// Whether the session exists already. The same proposal can be committed twice when the leader changes.
pub(super) fn exists(state: &State, secret_hash: &Hash) -> bool {
    state.identities.sessions.contains_key(&id_of(secret_hash))
}

/// Stores a session and removes all ended sessions. If the person has too many sessions, this also removes the
/// person's least recently used sessions.
pub(super) fn start(state: &mut State, at: Stamp, session: Session) -> Change {
    if exists(state, &session.secret_hash) {
        return Change::none();
    }
    let mut own = Vec::new();
    for (id, known) in state.identities.sessions.clone() {
        if !is_open(state, &known, at) {
            end(state, &id);
        } else if known.principal == session.principal {
            // The new session's parent is the last to be evicted.
            own.push((session.parent.as_ref() == Some(&id), known.last_used, id));
        }
    }
    own.sort();
    for (_, _, id) in own.iter().rev().skip(PER_PERSON_MAX - 1) {
        end(state, id);
    }
    let change = Change::principal(&session.principal);
    state.identities.sessions.insert(id_of(&session.secret_hash), session);
    change
}

/// Records a use of a session. This function does not check the idle limit, because `State` misses the uses that
/// happened while there was no quorum. The node that proposes the command may know of such uses, so that node checks
/// the limit.
pub(super) fn touch(state: &mut State, at: Stamp, actor: &str, id: &SessionId) -> Change {
    match state.identities.sessions.get_mut(id) {
        Some(session) if session.principal == actor && session.touch_due() <= at => {
            session.last_used = at;
            Change::of(AuditResource::Session(id.clone()))
        }
        _ => Change::none(),
    }
}

pub(super) fn sign_out(state: &mut State, actor: &str, only: Option<&SessionId>) -> Change {
    let mut change = Change::none();
    for (id, session) in state.identities.sessions.clone() {
        if session.principal == actor && only.is_none_or(|only| *only == id) {
            change = end(state, &id);
        }
    }
    match only {
        None if change.happened => Change::principal(actor),
        _ => change,
    }
}

pub(super) fn end(state: &mut State, id: &SessionId) -> Change {
    state.identities.provider_sessions.remove(id);
    match state.identities.sessions.remove(id) {
        Some(_) => Change::of(AuditResource::Session(id.clone())),
        None => Change::none(),
    }
}
