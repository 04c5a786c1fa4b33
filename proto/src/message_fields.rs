//! The field list of each message, used to find and name unknown fields in a request.
//!
//! Protobuf passes over such fields, and programs of two releases can talk. Where a change is asked for that is no good:
//! it would be carried out without what was said there.

use std::collections::BTreeMap;

use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// As deep as messages are read at all.
const DEPTH_MAX: usize = 100;
/// What is sent beside it was read before, perhaps at a newer node: the mask says which part of it counts.
const MASK: &str = "update_mask";

/// The fields of a message.
#[derive(Debug)]
pub struct MessageFields(&'static [Field]);

#[derive(Debug)]
struct Field {
    name: &'static str,
    number: u32,
    is_list: bool,
    inner: Option<&'static MessageFields>,
}

#[allow(
    dead_code,
    reason = "generated; answers and what nodes say to each other are messages, too"
)]
mod all {
    use super::{Field, MessageFields};
    use crate::Rpc;

    include!(concat!(env!("OUT_DIR"), "/shapes.rs"));
}

impl MessageFields {
    /// The first field in these bytes that is not known, by its path and number: `turn.77`, `claims[2].77`. Bytes that are
    /// no message have none; whoever reads them says what they are.
    pub fn unknown_in(&self, bytes: &[u8]) -> Option<String> {
        self.search(bytes, DEPTH_MAX).unwrap_or_default()
    }

    fn search(&self, mut bytes: &[u8], depth: usize) -> Result<Option<String>, DecodeError> {
        let is_masked = self.0.iter().any(|field| field.name == MASK);
        let mut elements: BTreeMap<u32, usize> = BTreeMap::new();
        while !bytes.is_empty() {
            let (number, wire) = decode_key(&mut bytes)?;
            let Some(field) = self.0.iter().find(|field| field.number == number) else {
                return Ok(Some(number.to_string()));
            };
            let is_message = wire == WireType::LengthDelimited && depth > 0 && !is_masked;
            let Some(inner) = field.inner.filter(|_| is_message) else {
                skip_field(wire, number, &mut bytes, DecodeContext::default())?;
                continue;
            };
            let length = usize::try_from(decode_varint(&mut bytes)?).unwrap_or(usize::MAX);
            let Some((value, rest)) = bytes.split_at_checked(length) else {
                return Ok(None);
            };
            bytes = rest;
            let element = elements.entry(number).or_default();
            if let Some(below) = inner.search(value, depth - 1)? {
                let name = field.name;
                return Ok(Some(match field.is_list {
                    true => format!("{name}[{element}].{below}"),
                    false => format!("{name}.{below}"),
                }));
            }
            *element += 1;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost::encoding::{encode_key, encode_varint};

    use super::*;
    use crate::{Rpc, v1};

    /// A field as it is written.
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
        let claim = v1::Claim {
            key: "a.example".into(),
            ..Default::default()
        };
        let request = v1::CreateTenantRequest {
            request_id: "r".into(),
            claims: vec![claim.clone(), claim],
            settings: Some(prost_types::Struct {
                fields: settings.into(),
            }),
            labels: [("tier".to_owned(), "gold".to_owned())].into(),
            turn: Some(v1::Turn::default()),
            ..Default::default()
        };
        request.encode_to_vec()
    }

    #[test]
    fn what_is_not_known_is_named_by_its_path_and_number() {
        let shape = Rpc::TenantCreateTenant.request();
        assert_eq!(shape.unknown_in(&create()), None);
        let unknown = field(77, b"x");
        let settings = field(10, &field(1, &field(2, &unknown)));
        for (more, path) in [
            (unknown.clone(), Some("77")),
            (field(13, &unknown), Some("turn.77")),
            (field(6, &unknown), Some("claims[2].77")),
            (settings, Some("settings.fields[0].value.77")),
            // A text may hold anything.
            (field(3, &unknown), None),
        ] {
            let bytes = [create(), more].concat();
            assert_eq!(shape.unknown_in(&bytes).as_deref(), path);
        }
    }

    #[test]
    fn beside_a_mask_only_the_request_itself_is_looked_at() {
        let shape = Rpc::TenantUpdateTenant.request();
        let unknown = field(77, b"x");
        assert_eq!(shape.unknown_in(&field(2, &unknown)), None);
        assert_eq!(shape.unknown_in(&unknown).as_deref(), Some("77"));
    }

    #[test]
    fn what_is_no_message_or_too_deep_to_be_read_has_none() {
        let shape = Rpc::TenantCreateTenant.request();
        for bytes in [
            &[0xff; 16][..],
            &[0x0a],
            &[0x0a, 0x7f, 1],
            &[0x52, 0xff, 0xff, 0x7f],
        ] {
            assert_eq!(shape.unknown_in(bytes), None, "{bytes:?}");
        }
        // Settings in settings in settings.
        let nested = |levels| {
            let inside = |inner: Vec<u8>, _| field(1, &field(2, &field(5, &inner)));
            field(10, &(0..levels).fold(field(77, b"x"), inside))
        };
        assert!(shape.unknown_in(&nested(30)).is_some());
        assert_eq!(shape.unknown_in(&nested(1_000)), None);
    }
}
