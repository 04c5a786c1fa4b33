//! Rejects a write request that contains a field unknown to this node.
//!
//! ```text
//! call ─► a write? ─► its body ─► every field known? ─► handler        other calls skip this check
//! ```
//! Reads ignore unknown fields, and so do programs' own reports, which must work across releases. Ignoring a field
//! changes the meaning of a write: a dry run could be executed for real.

use axum::body::Body;
use axum::extract::Request;
use http_body_util::BodyExt;
use reeve_proto::{Rpc, error};
use tonic::Status;

use super::admission::AdmittedCall;

/// Buffers a write request, and returns it if this node knows all its fields.
pub(crate) async fn whole(rpc: Rpc, request: Request) -> Result<Request, Status> {
    let (mut head, body) = request.into_parts();
    let body = body.collect().await;
    let body = body.map_err(|error| Status::from_error(error.into()))?.to_bytes();
    if let Some(message) = message(&body) {
        check(rpc, message)?;
        if let Some(call) = head.extensions.get_mut::<AdmittedCall>() {
            call.message = Some(body.slice_ref(message));
        }
    }
    Ok(Request::from_parts(head, Body::from(body)))
}

/// Rejects a message with a field that this node would ignore.
pub(crate) fn check(rpc: Rpc, message: &[u8]) -> Result<(), Status> {
    match rpc.request().unknown_in(message) {
        Some(field) => Err(error::unknown_field(&field)),
        None => Ok(()),
    }
}

/// The message in a body. `None` if it is compressed or incomplete; the decoder rejects those.
fn message(body: &[u8]) -> Option<&[u8]> {
    let (head, rest) = body.split_first_chunk::<5>()?;
    let [0, length @ ..] = *head else {
        return None;
    };
    rest.get(..u32::from_be_bytes(length) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_is_what_stands_behind_its_length() {
        assert_eq!(message(&[0, 0, 0, 0, 2, 7, 8]), Some(&[7, 8][..]));
        assert_eq!(
            message(&[0, 0, 0, 0, 1, 7, 8]),
            Some(&[7][..]),
            "more behind it hides nothing"
        );
        for odd in [
            &[0, 0, 0, 0, 3, 7, 8][..],
            &[1, 0, 0, 0, 2, 7, 8],
            &[0, 0, 0, 0],
            &[],
        ] {
            assert_eq!(message(odd), None, "{odd:?}");
        }
    }
}
