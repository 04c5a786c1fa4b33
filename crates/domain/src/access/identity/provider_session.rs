//! Ties a session to its sign-in at the identity provider, so that the session ends when the provider revokes access.

use serde::{Deserialize, Serialize};

use super::session::{self, Session};
use crate::access::policy::approval;
use crate::digest::Hash;
use crate::ids::{SessionId, Stamp};
use crate::machine::audit_resource::AuditResource;
use crate::machine::state::{Change, State};
use crate::secret::Sealed;

/// The identity provider's data for one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProviderSession {
    /// The hash of the issuer and the client id. If either of them changes, the refresh token is no longer used.
    pub client: Hash,
    /// The hash of the issuer and the `sid` claim, which is the provider's id for the session.
    pub sid: Option<Hash>,
    /// When the first ID token was issued, in seconds by the provider's clock.
    pub issued_s: u64,
    /// The encrypted refresh token. Without it, the registry cannot ask the provider whether the person still has
    /// access.
    pub refresh_token: Option<Sealed>,
    /// When the provider last confirmed that the person has access.
    pub confirmed: Stamp,
    /// Whether the UserInfo response listed groups at sign-in.
    /// If it did, and a later response omits the groups, the person is treated as belonging to no group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub groups_in_user_info: bool,
}

/// Ends sessions because the provider signed the person out, rejected a refresh token, or changed the person's rights.
/// The sessions' database logins end too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Withdraw {
    pub principal: String,
    pub sessions: Vec<SessionId>,
    pub why: String,
    /// True if the person has lost access, false if the person was only signed out. Losing access also expires the
    /// unused approvals that the person gave.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

/// Records that the provider accepted a session's refresh token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Refresh {
    pub session: SessionId,
    /// The new refresh token, if the provider replaced it.
    pub refresh_token: Option<Sealed>,
    /// False if the person's groups could not be read from the provider after the refresh.
    pub is_confirmed: bool,
}

/// A verified logout token from the identity provider. It identifies a person, a session at the provider, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Logout {
    pub subject: Option<Hash>,
    pub sid: Option<Hash>,
    pub issued_s: u64,
}

/// The associated data with which a session's refresh token is encrypted.
pub fn aad(id: &SessionId) -> String {
    format!("session/{id}/refresh-token")
}

/// The open sessions that are due for a refresh. A session is due if it has a refresh token and the provider last
/// confirmed it at least `interval_ms` ago.
pub fn due(
    state: &State,
    interval_ms: u64,
    now: Stamp,
) -> impl Iterator<Item = (&SessionId, &Session, &ProviderSession)> {
    state.identities.provider_sessions.iter().filter_map(move |(id, remote)| {
        let own = state.identities.sessions.get(id)?;
        let is_due = remote.refresh_token.is_some() && now.millis_since(remote.confirmed) >= interval_ms;
        (is_due && session::is_open(state, own, now)).then_some((id, own, remote))
    })
}

impl Logout {
    /// Returns one command for each session that this logout ends. Sessions that began after the logout token was
    /// issued are left open. This prevents a replayed token from ending newer sessions.
    pub fn withdrawals(&self, state: &State) -> Vec<Withdraw> {
        let is_named = |(id, own): &(&SessionId, &Session)| {
            let remote = state.identities.provider_sessions.get(*id);
            let person = state.identities.people.get(&own.principal);
            let is_subject = person.is_some_and(|person| Some(person.subject) == self.subject);
            let matches = match self.sid.zip(remote.and_then(|remote| remote.sid)) {
                Some((named, stored)) => named == stored && (is_subject || self.subject.is_none()),
                None => is_subject,
            };
            // A session that was started from a sign-in link ends with its parent session, so it needs no command.
            matches && own.parent.is_none() && remote.is_none_or(|remote| remote.issued_s <= self.issued_s)
        };
        let named = state.identities.sessions.iter().filter(is_named);
        named
            .map(|(id, own)| Withdraw {
                principal: own.principal.clone(),
                sessions: vec![id.clone()],
                why: "the provider signed the person out".to_owned(),
                is_refused: false,
            })
            .collect()
    }
}

impl Withdraw {
    /// Builds the command that ends all of a person's sessions in `state`.
    pub fn all(state: &State, principal: &str, why: String, is_refused: bool) -> Withdraw {
        let own = state.identities.sessions.iter().filter(|(_, known)| known.principal == principal);
        Withdraw {
            principal: principal.to_owned(),
            sessions: own.map(|(id, _)| id.clone()).collect(),
            why,
            is_refused,
        }
    }

    pub(super) fn apply(&self, state: &mut State, at: Stamp) -> Change {
        let mut change = Change::none();
        if self.is_refused {
            state.identities.refused.insert(self.principal.clone(), at);
            approval::expire_given_by(state, &self.principal);
            change = Change::principal(&self.principal);
        }
        for id in &self.sessions {
            if session::end(state, id).happened {
                change = Change::principal(&self.principal);
            }
        }
        change
    }

    pub(super) fn summary(&self) -> String {
        let sessions =
            crate::machine::audit_summary::summarize(self.sessions.iter().map(ToString::to_string));
        format!("{}: {sessions}", self.why)
    }
}

impl Refresh {
    pub(super) fn apply(self, state: &mut State, at: Stamp) -> Change {
        let Some(remote) = state.identities.provider_sessions.get_mut(&self.session) else {
            return Change::none();
        };
        if self.refresh_token.is_some() {
            remote.refresh_token = self.refresh_token;
        }
        if self.is_confirmed {
            remote.confirmed = at;
        }
        Change::of(AuditResource::Session(self.session))
    }
}
