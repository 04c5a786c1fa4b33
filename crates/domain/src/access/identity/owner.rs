//! Decides who is responsible for a principal. Revoking an owner also revokes what it owns.
//!
//! A principal's owners are those who created its tokens, until it is handed over. A hand-over does not change the
//! record of the creators, because the rules for approvals depend on who could have kept a token's secret.
//! A change stream has owners too, under its id.

use std::collections::BTreeSet;

use crate::cluster::version::RELEASE_0_5;
use crate::ids::StreamId;
use crate::machine::state::State;

/// A principal's owners. `None` if the stored data does not tell who created it.
pub(super) fn of<'a>(state: &'a State, id: &str) -> Option<BTreeSet<&'a str>> {
    let known = &state.identities;
    if let Some(owners) = known.owners.get(id) {
        return Some(owners.iter().map(String::as_str).collect());
    }
    if let Some(stream) = StreamId::parse(id).ok().and_then(|id| state.cdc.definitions.get(&id)) {
        return Some(BTreeSet::from([stream.created_by.as_str()]));
    }
    let (inviters, creator) = (known.inviters.get(id), known.tokens.get(id).map(|token| &token.creator));
    let all = inviters.into_iter().flatten().chain(creator);
    (inviters.is_some() || creator.is_some()).then(|| all.map(String::as_str).collect())
}

/// Records that `inviter` has created a token for the principal `id`.
pub(super) fn add_inviter(state: &mut State, id: &str, inviter: String) {
    if let Some(owners) = state.identities.owners.get_mut(id) {
        owners.insert(inviter.clone());
    }
    state.identities.inviters.entry(id.to_owned()).or_default().insert(inviter);
}

/// Forgets who created a principal. Call this only if none of the principal's credentials works any more.
pub(super) fn forget(state: &mut State, id: &str) {
    state.identities.inviters.remove(id);
    state.identities.owners.remove(id);
}

/// If one of `former` owns the principal `id`, replaces those owners with `next`. Returns whether that was so.
pub(super) fn replace(
    state: &mut State,
    id: &str,
    former: &BTreeSet<String>,
    next: &BTreeSet<String>,
) -> bool {
    let owners = of(state, id).unwrap_or_default();
    if owners.iter().all(|owner| !former.contains(*owner)) {
        return false;
    }
    let staying = owners.into_iter().filter(|owner| !former.contains(*owner));
    let owners: BTreeSet<String> = staying.map(str::to_owned).chain(next.iter().cloned()).collect();
    state.identities.owners.insert(id.to_owned(), owners);
    true
}

/// Gives what an API token has enrolled to the token's owners. Call this before the token's record is removed, because
/// its name can then be reused by anyone.
pub(super) fn pass_on(state: &mut State, token: &str) {
    if state.cluster.version < RELEASE_0_5 {
        return;
    }
    let former = BTreeSet::from([token.to_owned()]);
    let next: BTreeSet<String> = of(state, token).into_iter().flatten().map(str::to_owned).collect();
    let streams = state.cdc.definitions.keys().map(ToString::to_string);
    let owned: Vec<String> = state.identities.inviters.keys().cloned().chain(streams).collect();
    for id in &owned {
        replace(state, id, &former, &next);
    }
    forget(state, token);
}
