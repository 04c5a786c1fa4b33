//! Rejects a write request that contains a field unknown to this node.
//!
//! ```text
//! call ─► a write? ─► its body ─► every field known? ─► handler        other calls skip this check
//! ```
//! Ignoring a field could change the meaning of a write. For example, a dry run could be executed for real.
//!
//! Unknown fields are ignored in read requests, and in the reports that agents and other programs send. These calls
//! must work even when the caller runs a later release.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Request;
use http_body_util::BodyExt;
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Cardinality, Kind, MessageDescriptor};
use reeve_proto::{Rpc, error};
use tonic::Status;

use super::admission::AdmittedCall;
use crate::api::request::descriptors;

/// prost's recursion limit. The decoder rejects messages that are nested deeper.
const DEPTH_MAX: usize = 100;
/// If a request has this field, its nested messages are not checked. The client may have read those messages from a
/// node with a later release, so they may contain unknown fields. Such fields are harmless, because only the fields in
/// the mask are applied.
const MASK: &str = "update_mask";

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
    match first_unknown(rpc, message) {
        Some(field) => Err(error::unknown_field(&field)),
        None => Ok(()),
    }
}

/// The path and number of the first unknown field, such as `turn.77` or `claims[2].77`. Returns `None` if all fields
/// are known. Also returns `None` for a malformed message, which the decoder rejects later.
fn first_unknown(rpc: Rpc, message: &[u8]) -> Option<String> {
    search(descriptors::request(rpc), message, DEPTH_MAX).unwrap_or_default()
}

/// Searches the encoded bytes for an unknown field, without decoding them. Decoding into a `DynamicMessage` would
/// allocate for every element of an untrusted request, and would drop the unknown fields of map entries.
fn search(
    descriptor: &MessageDescriptor,
    mut bytes: &[u8],
    depth: usize,
) -> Result<Option<String>, DecodeError> {
    let is_masked = descriptor.get_field_by_name(MASK).is_some();
    let mut elements: BTreeMap<u32, usize> = BTreeMap::new();
    while !bytes.is_empty() {
        let (number, wire) = decode_key(&mut bytes)?;
        let Some(field) = descriptor.get_field(number) else {
            return Ok(Some(number.to_string()));
        };
        let may_descend = wire == WireType::LengthDelimited && depth > 0 && !is_masked;
        let (Kind::Message(inner), true) = (field.kind(), may_descend) else {
            skip_field(wire, number, &mut bytes, DecodeContext::default())?;
            continue;
        };
        let length = usize::try_from(decode_varint(&mut bytes)?).unwrap_or(usize::MAX);
        let Some((value, rest)) = bytes.split_at_checked(length) else {
            return Ok(None);
        };
        bytes = rest;
        let element = elements.entry(number).or_default();
        if let Some(below) = search(&inner, value, depth - 1)? {
            let name = field.name();
            return Ok(Some(match field.cardinality() == Cardinality::Repeated {
                true => format!("{name}[{element}].{below}"),
                false => format!("{name}.{below}"),
            }));
        }
        *element += 1;
    }
    Ok(None)
}

/// Extracts the message from a gRPC body. Returns `None` for a compressed or incomplete message, which the decoder
/// rejects later.
fn message(body: &[u8]) -> Option<&[u8]> {
    let (head, rest) = body.split_first_chunk::<5>()?;
    let [0, length @ ..] = *head else {
        return None;
    };
    rest.get(..u32::from_be_bytes(length) as usize)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost::encoding::{encode_key, encode_varint};
    use reeve_proto::v1;

    use super::*;

    #[test]
    fn the_message_is_the_bytes_after_the_length_prefix() {
        assert_eq!(message(&[0, 0, 0, 0, 2, 7, 8]), Some(&[7, 8][..]));
        assert_eq!(
            message(&[0, 0, 0, 0, 1, 7, 8]),
            Some(&[7][..]),
            "the message is found despite trailing bytes"
        );
        for odd in [&[0, 0, 0, 0, 3, 7, 8][..], &[1, 0, 0, 0, 2, 7, 8], &[0, 0, 0, 0], &[]] {
            assert_eq!(message(odd), None, "{odd:?}");
        }
    }

    /// An encoded length-delimited field.
    fn field(number: u32, value: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut bytes);
        encode_varint(value.len() as u64, &mut bytes);
        bytes.extend(value);
        bytes
    }

    fn create() -> Vec<u8> {
        let settings = [("beds", prost_types::value::Kind::NumberValue(3.0))];
        let settings = settings.map(|(key, kind)| (key.to_owned(), prost_types::Value { kind: Some(kind) }));
        let claim = v1::Claim { key: "a.example".into(), ..Default::default() };
        let request = v1::CreateTenantRequest {
            request_id: "r".into(),
            claims: vec![claim.clone(), claim],
            settings: Some(prost_types::Struct { fields: settings.into() }),
            labels: [("tier".to_owned(), "gold".to_owned())].into(),
            turn: Some(v1::Turn::default()),
            ..Default::default()
        };
        request.encode_to_vec()
    }

    #[test]
    fn an_unknown_field_is_named_by_its_path_and_number() {
        let rpc = Rpc::TenantCreateTenant;
        assert_eq!(first_unknown(rpc, &create()), None);
        let unknown = field(77, b"x");
        let settings = field(10, &field(1, &field(2, &unknown)));
        for (more, path) in [
            (unknown.clone(), Some("77")),
            (field(13, &unknown), Some("turn.77")),
            (field(6, &unknown), Some("claims[2].77")),
            (settings, Some("settings.fields[0].value.77")),
            // The contents of a string field are not scanned.
            (field(3, &unknown), None),
        ] {
            let bytes = [create(), more].concat();
            assert_eq!(first_unknown(rpc, &bytes).as_deref(), path);
        }
    }

    #[test]
    fn with_an_update_mask_only_top_level_fields_are_checked() {
        let rpc = Rpc::TenantUpdateTenant;
        let unknown = field(77, b"x");
        assert_eq!(first_unknown(rpc, &field(2, &unknown)), None);
        assert_eq!(first_unknown(rpc, &unknown).as_deref(), Some("77"));
    }

    #[test]
    fn malformed_or_too_deep_messages_are_left_to_the_decoder() {
        let rpc = Rpc::TenantCreateTenant;
        for bytes in [&[0xff; 16][..], &[0x0a], &[0x0a, 0x7f, 1], &[0x52, 0xff, 0xff, 0x7f]] {
            assert_eq!(first_unknown(rpc, bytes), None, "{bytes:?}");
        }
        // Deeply nested settings.
        let nested = |levels| {
            let inside = |inner: Vec<u8>, _| field(1, &field(2, &field(5, &inner)));
            field(10, &(0..levels).fold(field(77, b"x"), inside))
        };
        assert!(first_unknown(rpc, &nested(30)).is_some());
        assert_eq!(first_unknown(rpc, &nested(1_000)), None);
    }
}
