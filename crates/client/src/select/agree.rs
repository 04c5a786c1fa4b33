//! Checks that all selectors of a request resolve to the same tenant.

use std::sync::Arc;

use reeve_types::TenantId;

use super::Kind;
use crate::{Error, Refused, Resolution};

/// Two selectors in one request that do not resolve to the same tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mismatch {
    /// The kind of the first selector, and its tenant.
    pub one: (Kind, TenantId),
    /// The kind of the conflicting selector, and its tenant. The tenant is `None` if the selector matches no active
    /// tenant.
    pub other: (Kind, Option<TenantId>),
}

/// Returns the tenant that all lookups resolved to, or the reason to reject the request.
pub(crate) fn agree(
    answers: Vec<(Kind, Result<Arc<Resolution>, Error>)>,
) -> Result<Arc<Resolution>, Refused> {
    let mut found: Option<(Kind, Arc<Resolution>)> = None;
    let mut failed: Option<(Kind, Error)> = None;
    for (kind, answer) in answers {
        match (answer, &found) {
            (Ok(tenant), Some((first, one))) if tenant.tenant != one.tenant => {
                return Err(mismatch(*first, one, kind, Some(tenant.tenant.clone())));
            }
            (Ok(_), Some(_)) => {}
            (Ok(tenant), None) => found = Some((kind, tenant)),
            // Only one error is reported. An inconclusive error, such as a timeout, takes priority over a definite
            // "not found" or "not serving".
            (Err(error), _) => match &failed {
                Some((_, held)) if is_known(&error) || !is_known(held) => {}
                _ => failed = Some((kind, error)),
            },
        }
    }
    match (found, failed) {
        // One selector resolves, but the tenant of another selector is unknown or not serving. Report the same
        // mismatch as for two different tenants, so that the response does not reveal which tenants exist.
        (Some((first, one)), Some((kind, error))) if is_known(&error) => {
            Err(mismatch(first, &one, kind, None))
        }
        (_, Some((_, error))) => Err(Refused::Failed(error)),
        (Some((_, one)), None) => Ok(one),
        (None, None) => Err(Refused::Unnamed),
    }
}

/// Whether the error is a definite answer: the tenant is unknown or is not serving.
pub(crate) fn is_known(error: &Error) -> bool {
    matches!(error, Error::Unknown(_) | Error::NotServing { .. })
}

fn mismatch(first: Kind, one: &Resolution, kind: Kind, other: Option<TenantId>) -> Refused {
    Refused::Mismatch(Mismatch { one: (first, one.tenant.clone()), other: (kind, other) })
}
