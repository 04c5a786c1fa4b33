//! Decides which admins may always change the access policies, so that a bad policy cannot lock everyone out.

use crate::access::identity;
use crate::access::role::Role;
use crate::ids::{Stamp, TokenId};
use crate::machine::state::State;

/// After an admin regains access with the root key, the admin may change policies for this long, even if the policies
/// forbid it.
pub const RECOVERY_MS: u64 = 3_600_000;

/// Whether policies exist and this join token is a recovery token, with which an admin regains access.
///
/// A person's join token is a recovery token if a registry node created it. A node creates such a token only when
/// someone presents the root key.
pub(crate) fn is_recovery(state: &State, id: &TokenId) -> bool {
    let creator = state.identities.invitations.get(id);
    let creator = creator.and_then(|creator| state.principals.get(creator));
    state.policies.are_in_force() && creator.is_some_and(|known| known.role == Role::Node)
}

/// Whether this principal may read and change policies even if the policies forbid it. This is true if the principal
/// is the cluster's only enrolled admin, or regained access with the root key less than `RECOVERY_MS` ago.
pub fn is_last_resort(state: &State, principal: &str, now: Stamp) -> bool {
    let admins = state.principals.values().filter(|known| known.role == Role::Admin && !known.revoked);
    let mut admins = admins.filter(|known| identity::is_enrolled(state, &known.id));
    let is_only = admins.next().is_some_and(|first| first.id == principal) && admins.next().is_none();
    let recovered = state.policies.recovered.get(principal);
    is_only || recovered.is_some_and(|then| now.millis_since(*then) < RECOVERY_MS)
}
