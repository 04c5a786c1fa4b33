//! Rejects a write request that contains a field unknown to this node.
//!
//! ```text
//! door ─► a change? ─► its body ─► every field known? ─► handler        all other calls go past it
//! ```
//! Who reads is answered whatever else was said, and programs of two releases go on talking of themselves. A change without
//! what was not understood is another one: what was only to be tried would be done.

use axum::body::Body;
use axum::extract::Request;
use http_body_util::BodyExt;
use reeve_proto::{Rpc, error};
use tonic::Status;

/// The request of a change, if this node knows all of it.
pub(crate) async fn whole(rpc: Rpc, request: Request) -> Result<Request, Status> {
    let (head, body) = request.into_parts();
    let body = body.collect().await;
    let body = body.map_err(|error| Status::from_error(error.into()))?.to_bytes();
    if let Some(message) = message(&body) {
        check(rpc, message)?;
    }
    Ok(Request::from_parts(head, Body::from(body)))
}

/// Refuses a message with a field that this node would pass over.
pub(crate) fn check(rpc: Rpc, message: &[u8]) -> Result<(), Status> {
    match rpc.request().unknown_in(message) {
        Some(field) => Err(error::unknown_field(&field)),
        None => Ok(()),
    }
}

/// The message in a body. One that is packed or not whole is refused by whoever reads it.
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
