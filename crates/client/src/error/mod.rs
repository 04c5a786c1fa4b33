//! The client's error type. Errors are grouped into variants according to how the caller should react.

pub(crate) mod status;

use std::{sync::Arc, time::Duration};

use reeve_proto::v1::ErrorReason;

use self::status::RpcError;

/// Why a call did not succeed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No node answered in time. Retry after a pause; for a write, use the same `request_id`.
    #[error("no registry node answered in time")]
    Retry(#[source] RpcError),
    /// A rate or concurrency limit was reached. Retry after `pause`.
    #[error("the registry is rate limiting this client")]
    Busy { pause: Duration, source: RpcError },
    /// The tenant does not exist, or the caller is not allowed to see it.
    #[error("no tenant matches {0}")]
    Unknown(String),
    /// The tenant exists, but must not be used at the moment.
    #[error("tenant {tenant} is unavailable: {state}")]
    NotServing { tenant: String, state: String },
    /// This resolution is out of date; resolve the tenant again.
    #[error("the placement of {tenant} has changed since it was resolved")]
    Superseded { tenant: String },
    /// The resource has changed, or another operation has locked it. Read the resource again before you retry.
    #[error("{}", .0.message())]
    Conflict(#[source] RpcError),
    /// The caller's certificate or role does not permit this. Retrying will not help.
    #[error("the registry does not permit this: {}", .0.message())]
    Denied(#[source] RpcError),
    /// The registry rejected the request. Retrying it unchanged will not help.
    #[error("{}", .0.message())]
    Refused(#[source] RpcError),
    /// All connections that this process may open are in use.
    #[error("no database connection is free within the process's budget of {connections_max}")]
    Exhausted { connections_max: u32 },
    /// A setting or an argument cannot be used.
    #[error("{what}: {why}")]
    Invalid { what: &'static str, why: String },
    /// The registry answered with something this client cannot read.
    #[error("the registry's answer cannot be used: {0}")]
    Answer(String),
    /// [`Fleet::begin`](crate::Fleet::begin) could not start a transaction in the tenant's database. Nothing was
    /// executed.
    #[error("could not begin a transaction in the tenant's database")]
    Database(#[source] Arc<sqlx::Error>),
}

impl Error {
    /// The stable error reason that the registry returned, if any.
    pub fn reason(&self) -> Option<ErrorReason> {
        match self {
            Error::Retry(rpc_error)
            | Error::Conflict(rpc_error)
            | Error::Denied(rpc_error)
            | Error::Refused(rpc_error) => status::reason(rpc_error.status()),
            Error::Busy { source, .. } => status::reason(source.status()),
            _ => None,
        }
    }

    /// Whether the same call may succeed later without being changed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Error::Retry(_) | Error::Busy { .. } | Error::Exhausted { .. } | Error::Database(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use reeve_proto::error;
    use tonic::Status;

    #[test]
    fn statuses_map_to_error_variants() {
        let of = |reason| Error::from(error::status(reason, "x", &[]));
        assert!(matches!(of(ErrorReason::NoLeader), Error::Retry(_)));
        assert!(matches!(of(ErrorReason::RateLimited), Error::Busy { .. }));
        assert!(matches!(of(ErrorReason::NoCapacity), Error::Refused(_)));
        assert!(matches!(of(ErrorReason::EtagMismatch), Error::Conflict(_)));
        assert!(matches!(of(ErrorReason::PrincipalRevoked), Error::Denied(_)));
        assert!(matches!(of(ErrorReason::ClaimTaken), Error::Refused(_)));
        assert_eq!(of(ErrorReason::ClaimTaken).reason(), Some(ErrorReason::ClaimTaken));
        assert_eq!(Error::from(Status::internal("x")).reason(), None);
    }

    #[test]
    fn retry_delay_is_preserved() {
        let retry_after = Duration::from_secs(7);
        let busy = Error::from(error::retry(ErrorReason::RateLimited, "x", retry_after));
        assert!(matches!(busy, Error::Busy { pause, .. } if pause == retry_after));
    }
}
