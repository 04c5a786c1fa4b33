//! Updates the cache when a registry node responds to a request to resolve a tenant.
//!
//! A node may lag behind the others, so a later response can hold older data. The cache keeps the response with the
//! higher revision, regardless of the order of arrival.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use reeve_proto::v1::{self, ErrorReason, Freshness};

use crate::cache::{Cache, InsertOutcome, LEASE, Lookup};
use crate::{Error, Resolution, Selector};

/// Caches a successful response, and returns the result for the caller.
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
        // The response's age is unknown. Return the response to this caller, but cache it as already expired.
        None => (freshness.revision, requested_at.checked_sub(LEASE).unwrap_or(requested_at)),
    };
    match cache.learn(selector, resolution.clone(), revision, as_of) {
        InsertOutcome::Taken => Ok(resolution),
        // The node is lagging, so use the newer cached data.
        InsertOutcome::Outdated(Some(Some(known))) => Ok(known),
        InsertOutcome::Outdated(Some(None)) => Err(unknown(selector)),
        InsertOutcome::Outdated(None) => Err(Error::Superseded { tenant: resolution.tenant.to_string() }),
    }
}

/// Records that a node refused the request at `revision`, and returns `error`. If the tenant's cache entry is newer
/// than the refusal, returns the cached resolution instead. A refusal without a revision counts as newer than any
/// entry.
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
    // Remove the refused tenant from the cache. Otherwise the client could fall back to the cached entry during a
    // registry outage. `forget` returns false, and keeps the entry, if the entry is newer than the refusal.
    if !cache.forget(selector, revision.unwrap_or(u64::MAX)) {
        return match cache.look_up(selector, Instant::now()) {
            Lookup::Fresh(known) | Lookup::Closed(known) | Lookup::Ask { fallback: Some(known) } => Ok(known),
            Lookup::NotFound | Lookup::Ask { fallback: None } => Err(error),
        };
    }
    let revision = revision.unwrap_or_default();
    if reason == Some(ErrorReason::TenantNotFound) {
        cache.cache_not_found(selector, revision, requested_at);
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

/// Returns the revision and time at which the node's data was current. The time is `now` minus the staleness that the
/// node reported. Returns `None` if the staleness is unknown.
pub(crate) fn vouched(freshness: &Freshness, now: Instant) -> Option<(u64, Instant)> {
    let staleness = Duration::try_from(freshness.staleness?).ok()?;
    Some((freshness.revision, now.checked_sub(staleness)?))
}
