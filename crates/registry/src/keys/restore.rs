//! Chooses the key ring of a restored cluster, and makes sure that it decrypts every secret in the restored State.

use std::sync::Arc;

use reeve_domain::State;
use reeve_domain::cluster::agent_record::{Statement, StatementBody};
use reeve_domain::cluster::keys::{self, Ring, needs, rewrap};

use super::{Error, KeyProvider, KeyRing};

/// Activates and returns the newest key ring found in the backup, the key file or the agents' records.
///
/// The agents' records may hold a newer ring than the backup, if the keys were rotated after the backup was taken.
pub fn open_newest(ring: &KeyRing, state: &State, records: &[Statement]) -> Result<Option<Arc<Ring>>, Error> {
    let recorded = records.iter().filter_map(|statement| match &statement.body {
        StatementBody::Group(hosted) => hosted.key_ring.clone(),
        _ => None,
    });
    let found = state.keys.ring.clone().into_iter().chain(ring.ring()).chain(recorded);
    let mut found: Vec<Arc<Ring>> = found.filter(|one| one.first == keys::first_id(state)).collect();
    found.sort_by_key(|one| one.generation);
    found.dedup();
    let Some(newest) = found.pop() else {
        return Ok(None);
    };
    ring.learn(&newest)?;
    ring.activate(&newest)?;
    for older in found {
        // Ignore errors, because an older ring's provider may no longer exist. If a key from that ring is needed,
        // `finish` fails and names the key.
        let _ = ring.learn(&older);
    }
    Ok(Some(newest))
}

/// Re-encrypts every secret with the current key. A secret in the backup may be encrypted with a key that has since
/// been retired. The restored cluster could not decrypt such a secret, because the newest ring does not contain
/// retired keys.
pub fn finish(ring: &KeyRing, state: &mut State, newest: Option<Arc<Ring>>) -> Result<(), Error> {
    let current = ring.kid();
    let mut after = None;
    loop {
        let order = rewrap::plan(state, &current, after.as_ref(), |sealed| ring.reseal(sealed).ok());
        rewrap::apply(state, &order, state.revision);
        after = order.tenants.last().cloned();
        if after.is_none() {
            break;
        }
    }
    let is_kept = |id: &String| *id == current || newest.as_ref().is_some_and(|ring| ring.key(id).is_some());
    if let Some(id) = needs::secrets(state).into_keys().find(|id| !is_kept(id)) {
        return Err(Error::Locked(format!(
            "the backup or the agents' records hold secrets under key {id}, which is in none of the available \
             key rings; give the recovery key or a newer backup, or leave out the records of agents that were \
             offline"
        )));
    }
    match newest {
        Some(newest) => keys::restore(state, newest),
        None => state.keys.pending = None,
    }
    Ok(())
}
