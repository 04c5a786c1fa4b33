//! Sends the caller's reason for making a change. The reason travels in gRPC metadata, so any call can carry a reason.

use tonic::Request;
use tonic::metadata::MetadataValue;

/// The metadata key. Its value is UTF-8.
pub const KEY: &str = "reeve-audit-reason-bin";

/// Adds the reason, unless it is empty.
pub fn with<T>(mut request: Request<T>, reason: impl AsRef<[u8]>) -> Request<T> {
    if !reason.as_ref().is_empty() {
        request.metadata_mut().insert_bin(KEY, MetadataValue::from_bytes(reason.as_ref()));
    }
    request
}
