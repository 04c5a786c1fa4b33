//! Applies a node's response to a resolve to the cache.
//!
//! A node may lag, so the response with the higher revision wins, whichever arrived first.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use reeve_proto::v1::{self, ErrorReason, Freshness};

use crate::cache::{Cache, InsertOutcome, LEASE, Lookup};
use crate::{Error, Resolution, Selector};

/// Takes a tenant; what counts for whoever asked comes back.
pub(crate) fn found(
    cache: &Cache,
    selector: &Selector,
    wire: v1::Resolution,
    freshness: &Freshness,
    requested_at: Instant,
) -> Result<Arc<Resolution>, Error> {
    let resolution = cache.read(wire)?;
    let (revision, as_of) = match vouched(freshness, requested_at) {
        Some(vouched) => vouched,
        // True once, nobody knows when: good for this caller, and asked again by the next.
        None => (freshness.revision, requested_at.checked_sub(LEASE).unwrap_or(requested_at)),
    };
    match cache.learn(selector, resolution.clone(), revision, as_of) {
        InsertOutcome::Taken => Ok(resolution),
        // A node that is behind answered. What is known here already counts, whatever it says.
        InsertOutcome::Overtaken(Some(Some(known))) => Ok(known),
        InsertOutcome::Overtaken(Some(None)) => Err(unknown(selector)),
        InsertOutcome::Overtaken(None) => Err(Error::Superseded { tenant: resolution.tenant.to_string() }),
    }
}

/// Takes the reason why there is none, decided at `revision`; without one it counts as the newest word. `told` is the
/// error for whoever asked, unless the node is behind: then it is what is known here already.
pub(crate) fn refused(
    cache: &Cache,
    selector: &Selector,
    reason: Option<ErrorReason>,
    revision: Option<u64>,
    requested_at: Instant,
    error: Error,
) -> Result<Arc<Resolution>, Error> {
    let is_definitive = matches!(reason, Some(ErrorReason::TenantNotFound | ErrorReason::TenantNotServing));
    if !is_definitive {
        return Err(error);
    }
    // Never again a fallback, whatever fails next; unless a later word says that it serves.
    if !cache.forget(selector, revision.unwrap_or(u64::MAX)) {
        return match cache.look_up(selector, Instant::now()) {
            Lookup::Fresh(known) | Lookup::Closed(known) | Lookup::Ask { fallback: Some(known) } => Ok(known),
            Lookup::Nobody | Lookup::Ask { fallback: None } => Err(error),
        };
    }
    let revision = revision.unwrap_or_default();
    if reason == Some(ErrorReason::TenantNotFound) {
        cache.learn_nobody(selector, revision, requested_at);
    } else {
        cache.refuse_older(selector, revision);
    }
    Err(error)
}

pub(crate) fn serving(resolution: Arc<Resolution>) -> Result<Arc<Resolution>, Error> {
    if resolution.serves() { Ok(resolution) } else { Err(resolution.not_serving()) }
}

pub(crate) fn unknown(selector: &Selector) -> Error {
    Error::Unknown(selector.to_string())
}

/// Up to when a node's word reaches: its own clock minus how far behind it may be. None: it does not know.
pub(crate) fn vouched(freshness: &Freshness, now: Instant) -> Option<(u64, Instant)> {
    let staleness = Duration::try_from(freshness.staleness?).ok()?;
    Some((freshness.revision, now.checked_sub(staleness)?))
}
