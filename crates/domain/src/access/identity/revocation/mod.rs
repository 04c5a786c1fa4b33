//! Revokes a principal together with all the access that it created, directly or through others.
//!
//! The state machine finds that access itself, so a token that is created while the command is on its way ends too.
//! Sessions, database logins and webhooks need no step here: each checks its principal whenever it is used.
//! Change streams are paused and not removed, so that an admin can resume one without a gap.

mod plan;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::plan::{Access, AccessKind, Plan, plan};
use super::{is_enrolled, owner, profile};
use crate::access::principal::{self, JoinToken, Principal};
use crate::access::role::Role;
use crate::ids::{StreamId, TenantId, TokenId};
use crate::machine::audit_summary::summarize;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::credential::readers;

/// Revokes a principal and what it owns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revoke {
    pub principal: String,
    /// The principals that stay valid, with what they have created, and the change streams that keep running.
    pub keep: BTreeSet<String>,
    /// The person who becomes the owner of those in `keep`.
    pub owner: String,
    /// What the revocation was found to end, for the audit record. See [`Plan::summary`].
    pub ends: String,
}

/// The principals that a revocation reaches.
struct Reach {
    /// The revoked principal, and those that lose their access with it. Some may be revoked already.
    lost: BTreeSet<String>,
    /// The principals at which the revocation stops.
    kept: BTreeSet<String>,
}

impl Revoke {
    pub(super) fn apply(&self, state: &mut State, actor: &str) -> Result<Change, Refusal> {
        let reach = self.reach(state, actor)?;
        let tokens: Vec<TokenId> = reach.join_tokens(state).map(|token| token.id.clone()).collect();
        let exposed: Vec<TenantId> =
            readers::known_to(state, &reach.lost).iter().map(|tenant| tenant.id.clone()).collect();
        let mut has_changed = !tokens.is_empty();
        for id in &tokens {
            state.tokens.remove(id);
            state.identities.invitations.remove(id);
        }
        for id in exposed {
            has_changed |= state.readers.exposed.insert(id).is_none();
        }
        for id in &reach.lost {
            has_changed |= principal::revoke(state, id)?.happened;
        }
        let next = BTreeSet::from([self.owner.clone()]);
        for id in reach.streams(state) {
            has_changed |= match self.keep.contains(id.as_str()) {
                true => owner::replace(state, id.as_str(), &reach.lost, &next),
                false => state.cdc.pause(&id),
            };
        }
        for id in reach.kept.intersection(&self.keep) {
            has_changed |= owner::replace(state, id, &reach.lost, &next);
        }
        Ok(if has_changed { Change::principal(&self.principal) } else { Change::none() })
    }

    pub(super) fn summary(&self) -> String {
        let kept = summarize(self.keep.iter().map(|id| profile::short_id(id).to_owned()));
        let parts = [
            (!self.ends.is_empty()).then(|| format!("also ends {}", self.ends)),
            (!kept.is_empty()).then(|| format!("hands to {}: {kept}", profile::short_id(&self.owner))),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }

    fn reach(&self, state: &State, actor: &str) -> Result<Reach, Refusal> {
        let target = state.principals.get(&self.principal);
        let target = target.ok_or_else(|| Refusal::PrincipalNotFound(self.principal.clone()))?;
        if !target.revoked && principal::is_last_admin(state, target) {
            return Err(Refusal::LastAdmin(self.principal.clone()));
        }
        let is_valid = |id: &str| state.principals.get(id).is_some_and(|known| !known.revoked);
        let is_stream =
            |id: &str| StreamId::parse(id).is_ok_and(|id| state.cdc.definitions.contains_key(&id));
        let can_stay = |id: &str| is_stream(id) || (is_valid(id) && id != self.principal);
        if let Some(id) = self.keep.iter().find(|id| !can_stay(id)) {
            return Err(Refusal::field("keep", format!("{id} is unknown, or is revoked")));
        }
        // The caller is usually someone whom the revoked admin has invited.
        let is_kept = |known: &Principal| {
            self.keep.contains(&known.id) || (known.id == actor && profile::is_person(actor))
        };
        let is_admin = |known: &Principal| known.role == Role::Admin && is_enrolled(state, &known.id);
        let mut reach = Reach::of(state, &self.principal, &is_kept);
        let mut valid = state.principals.values().filter(|known| !known.revoked);
        if !valid.any(|known| is_admin(known) && !reach.lost.contains(&known.id)) {
            reach = Reach::of(state, &self.principal, &|known: &Principal| is_kept(known) || is_admin(known));
        }
        let can_own =
            is_valid(&self.owner) && profile::is_person(&self.owner) && !reach.lost.contains(&self.owner);
        if !self.keep.is_empty() && !can_own {
            return Err(Refusal::field("owner", "must be a person who keeps their access"));
        }
        Ok(reach)
    }
}

impl Reach {
    /// Follows ownership from `target`, also through principals that were revoked earlier. Other identities of the
    /// same person are reached too. Nodes and agents never are.
    fn of(state: &State, target: &str, is_kept: &dyn Fn(&Principal) -> bool) -> Reach {
        let mut owned: BTreeMap<&str, Vec<&Principal>> = BTreeMap::new();
        let mut pending: Vec<&Principal> = Vec::new();
        for known in state.principals.values().filter(|known| !known.role.is_host()) {
            for owner in owner::of(state, &known.id).unwrap_or_default() {
                owned.entry(owner).or_default().push(known);
            }
            if profile::is_same_person(state, &known.id, target) {
                pending.push(known);
            }
        }
        pending.extend(owned.remove(target).unwrap_or_default());
        let mut reach = Reach { lost: BTreeSet::from([target.to_owned()]), kept: BTreeSet::new() };
        while let Some(known) = pending.pop() {
            if known.id != target && !known.revoked && is_kept(known) {
                reach.kept.insert(known.id.clone());
            } else if reach.lost.insert(known.id.clone()) {
                pending.extend(owned.remove(known.id.as_str()).unwrap_or_default());
            }
        }
        reach
    }

    /// The change streams that a lost principal owns.
    fn streams(&self, state: &State) -> Vec<StreamId> {
        let is_lost = |id: &&StreamId| {
            owner::of(state, id.as_str()).into_iter().flatten().any(|owner| self.lost.contains(owner))
        };
        state.cdc.definitions.keys().filter(is_lost).cloned().collect()
    }

    /// The unused join tokens that a lost principal has created, or that would enroll one again.
    fn join_tokens<'a>(&self, state: &'a State) -> impl Iterator<Item = &'a JoinToken> {
        state.tokens.values().filter(move |token| {
            let creator = state.identities.invitations.get(&token.id);
            let readmits = !token.role.is_host() && self.lost.contains(&principal::invitee(state, token));
            token.spent.is_none() && (readmits || creator.is_some_and(|id| self.lost.contains(id)))
        })
    }
}
