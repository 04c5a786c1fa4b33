//! Writes a message as JSON.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, ReflectMessage, Value};
use prost_types::value::Kind as Setting;
use serde::ser::{Error, SerializeMap};
use serde::{Serialize, Serializer};
use serde_json::Value as Json;

use super::{DURATION, STRUCT, TIMESTAMP};
use crate::rest::{audit, names};

/// An `f64` represents every integer up to this value exactly.
const EXACT_MAX: f64 = (1u64 << 53) as f64;

/// Serializes a message in the JSON format of the REST API.
pub(in crate::rest) struct AsJson<'a>(pub &'a DynamicMessage);

impl Serialize for AsJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let descriptor = self.0.descriptor();
        match descriptor.full_name() {
            TIMESTAMP => {
                let (seconds, nanos) = seconds_and_nanos(self.0);
                // A time beyond the year 9999 means "never".
                out.collect_str(&jiff::Timestamp::new(seconds, nanos).unwrap_or(jiff::Timestamp::MAX))
            }
            DURATION => {
                let (seconds, nanos) = seconds_and_nanos(self.0);
                out.collect_str(&prost_types::Duration { seconds, nanos })
            }
            STRUCT => object(self.0.transcode_to().map_err(S::Error::custom)?).serialize(out),
            _ => {
                let mut map = out.serialize_map(None)?;
                for field in descriptor.fields() {
                    if !field.supports_presence() || self.0.has_field(&field) {
                        let value = self.0.get_field(&field);
                        map.serialize_entry(names::of(field.full_name()), &FieldValue(&field, &value))?;
                    }
                }
                if descriptor.full_name() == audit::RECORD
                    && let Some(entry) = audit::entry(self.0)
                {
                    map.serialize_entry(audit::ENTRY, &entry)?;
                }
                map.end()
            }
        }
    }
}

/// The value of a field, or one element if the field is a list or a map.
struct FieldValue<'a>(&'a FieldDescriptor, &'a Value);

impl Serialize for FieldValue<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let FieldValue(field, value) = *self;
        match value {
            Value::Bool(value) => value.serialize(out),
            Value::I32(value) => value.serialize(out),
            Value::I64(value) => value.serialize(out),
            Value::U32(value) => value.serialize(out),
            Value::U64(value) => value.serialize(out),
            Value::F32(value) => value.serialize(out),
            Value::F64(value) => value.serialize(out),
            Value::String(value) => value.serialize(out),
            Value::Bytes(value) => STANDARD.encode(value).serialize(out),
            Value::EnumNumber(number) => {
                let kind = field.kind();
                // The response may come from a leader that runs a later release. If this node does not know an enum
                // value, it writes the enum's default value.
                let known = kind
                    .as_enum()
                    .map(|kind| kind.get_value(*number).unwrap_or_else(|| kind.default_value()));
                known.map(|value| names::of(value.full_name())).serialize(out)
            }
            Value::Message(message) => AsJson(message).serialize(out),
            Value::List(items) => out.collect_seq(items.iter().map(|item| FieldValue(field, item))),
            Value::Map(entries) => {
                let Kind::Message(entry) = field.kind() else {
                    return Err(S::Error::custom("a map without entries"));
                };
                let field = entry.map_entry_value_field();
                let entries = entries.iter();
                let sorted: BTreeMap<_, _> =
                    entries.map(|(key, value)| (key_text(key), FieldValue(&field, value))).collect();
                sorted.serialize(out)
            }
        }
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}

fn seconds_and_nanos(message: &DynamicMessage) -> (i64, i32) {
    let seconds = message.get_field_by_number(1).and_then(|value| value.as_i64());
    let nanos = message.get_field_by_number(2).and_then(|value| value.as_i32());
    (seconds.unwrap_or_default(), nanos.unwrap_or_default())
}

fn object(settings: prost_types::Struct) -> Json {
    let fields = settings.fields.into_iter();
    Json::Object(fields.map(|(key, value)| (key, setting(value))).collect())
}

fn setting(value: prost_types::Value) -> Json {
    match value.kind {
        None | Some(Setting::NullValue(_)) => Json::Null,
        Some(Setting::NumberValue(number)) if number.fract() == 0.0 && number.abs() <= EXACT_MAX => {
            Json::from(number as i64)
        }
        Some(Setting::NumberValue(number)) => Json::from(number),
        Some(Setting::StringValue(text)) => Json::String(text),
        Some(Setting::BoolValue(flag)) => Json::Bool(flag),
        Some(Setting::StructValue(inner)) => object(inner),
        Some(Setting::ListValue(list)) => list.values.into_iter().map(setting).collect(),
    }
}
