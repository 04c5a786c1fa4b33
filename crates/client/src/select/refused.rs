//! The reasons for rejecting a request, and the status and message of each.
//!
//! The client gets a status, a stable reason and a fixed message. The response does not echo any part of the request,
//! and does not reveal which other tenants exist.

use std::time::Duration;

use http::StatusCode;

use super::{InvalidToken, Mismatch};
use crate::Error;

/// How long a client should wait for a tenant that is suspended, moving or failing over.
const SERVING_PAUSE: Duration = Duration::from_secs(5);
const REGISTRY_PAUSE: Duration = Duration::from_secs(1);

/// Why a request was rejected.
///
/// | Status | Reason | When |
/// |---|---|---|
/// | 400 | `TENANT_UNREADABLE` | a host, header or token is repeated, empty or malformed |
/// | 400 | `TENANT_UNNAMED` | nothing names a tenant |
/// | 401 | `TOKEN_MISSING` `TOKEN_EXPIRED` `TOKEN_INVALID` | with `WWW-Authenticate` |
/// | 403 | `TENANT_MISMATCH` | two selectors do not resolve to the same tenant |
/// | 404 | `TENANT_NOT_FOUND` | no tenant matches |
/// | 421 | `HOST_IS_ADDRESS` | the host is an IP address |
/// | 503 | `TENANT_NOT_SERVING` `TENANT_MOVING` `REGISTRY_UNAVAILABLE` `DATABASE_UNAVAILABLE` `BUSY` | with `Retry-After` |
/// | 500 | `INTERNAL` | this service's certificate or settings are wrong; see its log |
///
/// For gRPC, the reason is in the metadata key `reeve-reason`, and the retry delay is in `grpc-retry-pushback-ms`.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// A host, header or token that selects the tenant is malformed.
    #[error("{what} cannot be used: {why}")]
    Malformed { what: &'static str, why: &'static str },
    /// The host is an IP address, which cannot select a tenant.
    #[error("the host is an IP address, not a tenant's domain")]
    Misdirected,
    /// The request has no tenant selector.
    #[error("nothing in the request names a tenant")]
    Unnamed,
    /// A token is needed.
    #[error("a bearer token is needed")]
    TokenMissing,
    /// The token failed verification.
    #[error("the token is not valid: {0}")]
    TokenInvalid(InvalidToken),
    /// Two of the request's selectors do not resolve to the same tenant.
    #[error("the request names two tenants")]
    Mismatch(Mismatch),
    /// The tenant could not be found, or its database could not be reached.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// The contents of the response to a rejected request.
pub(crate) struct RejectionDetails {
    pub(crate) status: StatusCode,
    pub(crate) reason: &'static str,
    pub(crate) detail: &'static str,
    pub(crate) retry_after: Option<Duration>,
}

impl Refused {
    /// The HTTP status of the response.
    pub fn status(&self) -> StatusCode {
        self.details().status
    }

    /// The reason code in the response, such as `TENANT_NOT_FOUND`. The code is stable, so match on it and not on the
    /// message.
    pub fn reason(&self) -> &'static str {
        self.details().reason
    }

    /// How long to wait before sending the same request again. `None` if a retry would not help.
    pub fn retry_after(&self) -> Option<Duration> {
        self.details().retry_after
    }

    /// Whether the selector is missing, as opposed to invalid. In that case, another selector may be used.
    pub(crate) fn is_absence(&self) -> bool {
        matches!(self, Refused::Unnamed | Refused::TokenMissing)
    }

    pub(crate) fn details(&self) -> RejectionDetails {
        let details = |status, reason, detail| RejectionDetails { status, reason, detail, retry_after: None };
        match self {
            Refused::Malformed { .. } => details(
                StatusCode::BAD_REQUEST,
                "TENANT_UNREADABLE",
                "the host, header or token that names the tenant is malformed",
            ),
            Refused::Unnamed => {
                details(StatusCode::BAD_REQUEST, "TENANT_UNNAMED", "nothing in the request names a tenant")
            }
            Refused::Misdirected => details(
                StatusCode::MISDIRECTED_REQUEST,
                "HOST_IS_ADDRESS",
                "use a domain name, not an IP address",
            ),
            Refused::TokenMissing => {
                details(StatusCode::UNAUTHORIZED, "TOKEN_MISSING", "a bearer token is needed")
            }
            Refused::TokenInvalid(InvalidToken::Expired) => {
                details(StatusCode::UNAUTHORIZED, "TOKEN_EXPIRED", "the token has expired")
            }
            Refused::TokenInvalid(_) => {
                details(StatusCode::UNAUTHORIZED, "TOKEN_INVALID", "the token is not valid")
            }
            Refused::Mismatch(_) => {
                details(StatusCode::FORBIDDEN, "TENANT_MISMATCH", "the request names two tenants")
            }
            Refused::Failed(error) => failed(error),
        }
    }
}

fn failed(error: &Error) -> RejectionDetails {
    let later = |reason, detail, pause| RejectionDetails {
        status: StatusCode::SERVICE_UNAVAILABLE,
        reason,
        detail,
        retry_after: Some(pause),
    };
    match error {
        Error::Unknown(_) => RejectionDetails {
            status: StatusCode::NOT_FOUND,
            reason: "TENANT_NOT_FOUND",
            detail: "there is no such tenant",
            retry_after: None,
        },
        Error::NotServing { .. } => later("TENANT_NOT_SERVING", "the tenant is unavailable", SERVING_PAUSE),
        Error::Superseded { .. } | Error::Conflict(_) => {
            later("TENANT_MOVING", "the tenant is moving", REGISTRY_PAUSE)
        }
        Error::Retry(_) => {
            later("REGISTRY_UNAVAILABLE", "the tenant registry is unavailable", REGISTRY_PAUSE)
        }
        Error::Database(_) => later("DATABASE_UNAVAILABLE", "the tenant is unavailable", REGISTRY_PAUSE),
        Error::Busy { pause, .. } => later("BUSY", "too many concurrent requests", *pause),
        Error::Exhausted { .. } => later("BUSY", "too many concurrent requests", REGISTRY_PAUSE),
        // The request is not at fault. The problem is in this service's certificate, settings or code.
        Error::Denied(_) | Error::Refused(_) | Error::Invalid { .. } | Error::Answer(_) => RejectionDetails {
            status: StatusCode::INTERNAL_SERVER_ERROR,
            reason: "INTERNAL",
            detail: "this service is misconfigured",
            retry_after: None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::select::Kind;
    use reeve_proto::{error, v1::ErrorReason};
    use reeve_types::TenantId;

    #[test]
    fn doc_table_lists_each_reason_with_its_status() {
        let list = include_str!("refused.rs").lines().filter(|line| line.starts_with("/// | "));
        let list: Vec<&str> = list.collect();
        let own = [
            Refused::Malformed { what: "x", why: "y" },
            Refused::Unnamed,
            Refused::Misdirected,
            Refused::TokenMissing,
            Refused::TokenInvalid(InvalidToken::Expired),
            Refused::TokenInvalid(InvalidToken::Signature),
            Refused::Mismatch(Mismatch {
                one: (Kind::Domain, TenantId::from_random(1)),
                other: (Kind::Token, None),
            }),
        ];
        let errors = [
            Error::Unknown("x".into()),
            Error::NotServing { tenant: "t".into(), state: "x".into() },
            Error::Superseded { tenant: "t".into() },
            Error::Exhausted { connections_max: 1 },
            tonic::Status::unavailable("x").into(),
            Error::Answer("x".into()),
        ];
        for refused in own.into_iter().chain(errors.map(Refused::from)) {
            let (status, reason) = (refused.status().as_u16(), refused.reason());
            let is_listed = |line: &&&str| {
                line.starts_with(&format!("/// | {status} ")) && line.contains(&format!("`{reason}`"))
            };
            assert_eq!(list.iter().filter(is_listed).count(), 1, "{status} {reason}");
        }
    }

    #[test]
    fn retry_after_is_set_only_when_waiting_helps() {
        let failed = |error| Refused::from(error);
        let status = |reason| failed(Error::from(error::status(reason, "x", &[])));
        let not_serving = Error::NotServing { tenant: "t".into(), state: "suspended".into() };
        let superseded = Error::Superseded { tenant: "t".into() };
        let retry_after = Duration::from_secs(7);
        let busy = Error::from(error::retry(ErrorReason::RateLimited, "x", retry_after));
        for (refused, code, reason, pause) in [
            (failed(Error::Unknown("x".into())), 404, "TENANT_NOT_FOUND", None),
            (failed(not_serving), 503, "TENANT_NOT_SERVING", Some(SERVING_PAUSE)),
            (failed(superseded), 503, "TENANT_MOVING", Some(REGISTRY_PAUSE)),
            (failed(Error::Exhausted { connections_max: 1 }), 503, "BUSY", Some(REGISTRY_PAUSE)),
            (failed(busy), 503, "BUSY", Some(retry_after)),
            (status(ErrorReason::NoLeader), 503, "REGISTRY_UNAVAILABLE", Some(REGISTRY_PAUSE)),
            (status(ErrorReason::PermissionDenied), 500, "INTERNAL", None),
            (Refused::Misdirected, 421, "HOST_IS_ADDRESS", None),
            (Refused::TokenInvalid(InvalidToken::Expired), 401, "TOKEN_EXPIRED", None),
            (Refused::TokenInvalid(InvalidToken::Signature), 401, "TOKEN_INVALID", None),
        ] {
            assert_eq!(refused.status().as_u16(), code, "{refused}");
            assert_eq!((refused.reason(), refused.retry_after()), (reason, pause), "{refused}");
        }
    }
}
