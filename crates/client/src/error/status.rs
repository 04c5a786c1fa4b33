//! Converts a gRPC status into an `Error`. The variant depends on how the caller should react.

use std::{fmt, time::Duration};

use reeve_proto::{error::info, v1::ErrorReason};
use tonic::{Code, Status};

use crate::Error;

/// The gRPC status of a failed call: the error that a node returned, or a transport failure.
#[derive(Clone, Debug)]
pub struct RpcError(Status);

impl RpcError {
    /// The error message.
    pub fn message(&self) -> &str {
        self.0.message()
    }

    /// The underlying tonic status.
    pub fn status(&self) -> &Status {
        &self.0
    }
}

impl fmt::Display for RpcError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl std::error::Error for RpcError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        std::error::Error::source(&self.0)
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        let (code, reason, pause) = (status.code(), reason(&status), pause(&status));
        let rpc_error = RpcError(status);
        match code {
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
                Error::Retry(rpc_error)
            }
            Code::ResourceExhausted if reason != Some(ErrorReason::NoCapacity) => {
                Error::Busy { pause, source: rpc_error }
            }
            Code::Aborted => Error::Conflict(rpc_error),
            Code::Unauthenticated | Code::PermissionDenied => Error::Denied(rpc_error),
            _ => Error::Refused(rpc_error),
        }
    }
}

/// The error for a call that timed out inside this process, while it was queued behind other calls to the registry.
pub(crate) fn unanswered() -> Error {
    Status::unavailable("too many requests are already waiting for the registry").into()
}

/// The stable reason that a status carries.
pub fn reason(status: &Status) -> Option<ErrorReason> {
    Some(info(status).reason).filter(|reason| *reason != ErrorReason::Unspecified)
}

/// The revision at which the registry refused the call, if the status includes it.
pub(crate) fn revision(status: &Status) -> Option<u64> {
    info(status).metadata.get("revision")?.parse().ok()
}

/// Whether a tenant was refused only because its group is electing a primary.
pub(crate) fn is_changing_primary(status: &Status) -> bool {
    info(status).metadata.contains_key("changing_primary")
}

/// Whether a tenant was refused only because it is switching to another group.
pub(crate) fn is_switching(status: &Status) -> bool {
    info(status).metadata.contains_key("switching")
}

fn pause(status: &Status) -> Duration {
    const DEFAULT: Duration = Duration::from_secs(1);
    info(status).retry_after.unwrap_or(DEFAULT)
}
