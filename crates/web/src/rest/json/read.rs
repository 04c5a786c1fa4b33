//! Reads JSON into a message. Each error names the invalid field, and says which values the field accepts.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost_reflect::{
    DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value,
};
use reeve_proto::error;
use serde_json::Value as Json;
use tonic::Status;

use super::{DURATION, STRUCT, TIMESTAMP};
use crate::rest::names;

/// The nesting limit of a body. The deepest valid request has five levels.
const DEPTH_MAX: usize = 16;
/// The maximum number of JSON values in a body. A limit on bytes is not enough, because a parsed value takes far more
/// memory than its text.
const VALUES_MAX: usize = 200_000;
/// An error quotes at most this many characters of an unknown name.
const NAME_CHARS_MAX: usize = 64;
/// The longest duration that protobuf allows.
const DURATION_SECONDS_MAX: i128 = 315_576_000_000;
const NANOS: i128 = 1_000_000_000;
/// A double represents every integer up to this value exactly.
const EXACT_MAX: u64 = 1 << 53;

/// Parses a request body, after checking it against `DEPTH_MAX` and `VALUES_MAX`.
pub(in crate::rest) fn parse(body: &[u8]) -> Result<Json, Status> {
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    check_size(body).map_err(|why| error::field("body", why))?;
    serde_json::from_slice(body).map_err(|cause| error::field("body", format!("is not JSON: {cause}")))
}

fn check_size(body: &[u8]) -> Result<(), String> {
    let (mut depth, mut values) = (0usize, 0usize);
    let (mut in_string, mut is_escaped) = (false, false);
    for byte in body {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => in_string = !in_string,
            b'\\' => is_escaped = in_string,
            _ if in_string => {}
            b'[' | b'{' => (depth, values) = (depth + 1, values + 1),
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
        if depth > DEPTH_MAX {
            return Err(format!("is nested more than {DEPTH_MAX} levels deep"));
        }
        if values > VALUES_MAX {
            return Err(format!("has more than {VALUES_MAX} values; send less at once"));
        }
    }
    Ok(())
}

/// Truncates a name that the caller sent, so that an error can quote it.
pub(in crate::rest) fn shortened(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

/// Sets a field. Fails if another field of the same `oneof` is set. Error messages use `at` as the field's name.
pub(in crate::rest) fn set_field(
    message: &mut DynamicMessage,
    field: &FieldDescriptor,
    value: Value,
    at: &str,
) -> Result<(), Status> {
    if let Some(oneof) = field.containing_oneof()
        && let Some(other) = oneof.fields().find(|other| other != field && message.has_field(other))
    {
        let other = names::of(other.full_name());
        return Err(error::field(at, format!("cannot be used with {other}; send one of them")));
    }
    let set = message.try_set_field(field, value);
    set.map_err(|_| error::field(at, "has the wrong type"))
}

/// Converts JSON to the value of a field. Error messages use `at` as the field's name.
pub(in crate::rest) fn field_value(field: &FieldDescriptor, json: &Json, at: &str) -> Result<Value, Status> {
    let kind = field.kind();
    if let Some(entry) = kind.as_message().filter(|_| field.is_map()) {
        let object = json.as_object().ok_or_else(|| error::field(at, "must be an object"))?;
        let kind = entry.map_entry_value_field().kind();
        let mut entries = HashMap::new();
        for (key, json) in object {
            let value = single(&kind, json, &format!("{at}.{}", shortened(key)))?;
            entries.insert(MapKey::String(key.clone()), value);
        }
        return Ok(Value::Map(entries));
    }
    if !field.is_list() {
        return single(&kind, json, at);
    }
    let items = json.as_array().ok_or_else(|| error::field(at, "must be an array"))?;
    let items = items.iter().enumerate();
    let items = items.map(|(index, item)| single(&kind, item, &format!("{at}[{index}]")));
    items.collect::<Result<Vec<_>, _>>().map(Value::List)
}

fn single(kind: &Kind, json: &Json, at: &str) -> Result<Value, Status> {
    let (value, expected) = match kind {
        Kind::Message(descriptor) => return message(descriptor, json, at).map(Value::Message),
        Kind::Enum(descriptor) => return enum_value(descriptor, json, at),
        Kind::Bool => (json.as_bool().map(Value::Bool), "true or false"),
        Kind::String => (json.as_str().map(|text| Value::String(text.to_owned())), "a string"),
        Kind::Bytes => (json.as_str().and_then(bytes), "a string in base64"),
        Kind::Double => (json.as_f64().map(Value::F64), "a number"),
        Kind::Float => (json.as_f64().map(|number| Value::F32(number as f32)), "a number"),
        Kind::Uint32 | Kind::Fixed32 => {
            let number = json.as_u64().and_then(|number| u32::try_from(number).ok());
            (number.map(Value::U32), "an integer from 0 to 4294967295")
        }
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
            let number = json.as_i64().and_then(|number| i32::try_from(number).ok());
            (number.map(Value::I32), "a 32-bit integer")
        }
        Kind::Uint64 | Kind::Fixed64 => (json.as_u64().map(Value::U64), "an integer, 0 or more"),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => (json.as_i64().map(Value::I64), "an integer"),
    };
    value.ok_or_else(|| error::field(at, format!("must be {expected}")))
}

/// Decodes Base64 in the standard or the URL-safe alphabet, with or without padding.
fn bytes(text: &str) -> Option<Value> {
    let text = text.trim_end_matches('=').replace('-', "+").replace('_', "/");
    Some(Value::Bytes(STANDARD_NO_PAD.decode(text).ok()?.into()))
}

fn enum_value(descriptor: &EnumDescriptor, json: &Json, at: &str) -> Result<Value, Status> {
    let text = json.as_str().unwrap_or_default();
    let found = descriptor.values().find(|value| names::of(value.full_name()).eq_ignore_ascii_case(text));
    found.map(|value| Value::EnumNumber(value.number())).ok_or_else(|| {
        let known = descriptor.values().filter(|value| value.number() != 0);
        let known: Vec<&str> = known.map(|value| names::of(value.full_name())).collect();
        error::field(at, format!("must be one of {}", known.join(", ")))
    })
}

fn message(descriptor: &MessageDescriptor, json: &Json, at: &str) -> Result<DynamicMessage, Status> {
    let mut message = DynamicMessage::new(descriptor.clone());
    let text = json.as_str().unwrap_or_default();
    let time = match descriptor.full_name() {
        TIMESTAMP => Some(timestamp(text).ok_or("must be a time such as \"2026-01-31T08:00:00Z\"")),
        DURATION => Some(duration(text).ok_or("must be a duration such as \"30s\", \"10m\" or \"7d\"")),
        _ => None,
    };
    if let Some(time) = time {
        let nanos = time.map_err(|why| error::field(at, why))?;
        message.set_field_by_number(1, Value::I64(nanos.div_euclid(NANOS) as i64));
        message.set_field_by_number(2, Value::I32(nanos.rem_euclid(NANOS) as i32));
        return Ok(message);
    }
    let object = json.as_object().ok_or_else(|| error::field(at, "must be an object"))?;
    if descriptor.full_name() == STRUCT {
        if let Some((key, _)) = object.iter().find(|(_, value)| may_be_rounded(value)) {
            let why = format!("must be from -{EXACT_MAX} to {EXACT_MAX}; send a larger number as a string");
            return Err(error::field(&format!("{at}.{}", shortened(key)), why));
        }
        return DynamicMessage::deserialize(descriptor.clone(), json)
            .map_err(|cause| error::field(at, cause));
    }
    let fields = || descriptor.fields().filter(names::is_offered);
    for (key, json) in object {
        let at = format!("{at}.{}", shortened(key));
        let Some(field) = fields().find(|field| names::of(field.full_name()) == key) else {
            let known: Vec<&str> = fields().map(|field| names::of(field.full_name())).collect();
            return Err(crate::rest::error::unknown_field(&at, "a field", &known));
        };
        if !json.is_null() {
            set_field(&mut message, &field, field_value(&field, json, &at)?, &at)?;
        }
    }
    Ok(message)
}

/// Whether the value is a number that may lose precision in a protobuf `Struct`, which stores all numbers as doubles.
fn may_be_rounded(json: &Json) -> bool {
    match json.as_i64() {
        Some(integer) => integer.unsigned_abs() > EXACT_MAX,
        // The parser has already rounded a number that has a decimal point or an exponent. A result of exactly
        // `EXACT_MAX` may come from a larger number, so compare with `>=`.
        None => json.as_f64().is_some_and(|number| number.abs() >= EXACT_MAX as f64),
    }
}

/// Parses an RFC 3339 time into nanoseconds since 1970.
fn timestamp(text: &str) -> Option<i128> {
    text.parse::<jiff::Timestamp>().ok().map(|time| time.as_nanosecond())
}

/// Parses a decimal number with one unit, such as `1.5s`, into nanoseconds.
fn duration(text: &str) -> Option<i128> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit_ms: i128 = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fraction: u32 = format!("{fraction:0<9}").get(..9)?.parse().ok()?;
    let billionths = i128::from(integer.parse::<u64>().ok()?) * NANOS + i128::from(fraction);
    let nanos = billionths * unit_ms / 1_000;
    (nanos <= DURATION_SECONDS_MAX * NANOS).then_some(nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_one_unit() {
        for (text, ms) in [("0s", 0), ("250ms", 250), ("1.5s", 1_500), ("10m", 600_000), ("0.5d", 43_200_000)]
        {
            assert_eq!(duration(text), Some(ms * 1_000_000), "{text}");
        }
        for text in ["", "5", "s", "-1s", "1.2.3s", "1h30m", "1é", "18446744073709551615d"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn costly_bodies_are_refused_before_parsing() {
        let why = |body: String| parse(body.as_bytes()).unwrap_err().message().to_owned();
        assert!(why("[".repeat(100_000)).contains("nested"));
        assert!(why(format!("[{}0]", "0,".repeat(VALUES_MAX))).contains("values"));
        assert!(why("{".to_owned()).contains("not JSON"));
        let quoted = format!("\u{feff}{{\"a\": \"\\\"{}\"}}", "[".repeat(100));
        assert!(parse(quoted.as_bytes()).is_ok(), "brackets in a string do not count");
    }
}
