//! Converts between protobuf messages and the JSON of the REST API.
//!
//! Protobuf's standard JSON mapping would surprise a REST client, so this format differs from it in four ways. Names
//! are in snake case. Enum values are short and in lower case. 64-bit integers are numbers, not strings. A field is
//! written even if it has its default value.

mod read;
mod write;

use prost_reflect::MessageDescriptor;

pub(super) use read::{field_value, parse, set_field, shortened};
pub(super) use write::AsJson;

pub(super) const TIMESTAMP: &str = "google.protobuf.Timestamp";
pub(super) const DURATION: &str = "google.protobuf.Duration";
pub(super) const STRUCT: &str = "google.protobuf.Struct";

/// Whether the message is a well-known type with a special JSON form.
pub(super) fn is_well_known(message: &MessageDescriptor) -> bool {
    [TIMESTAMP, DURATION, STRUCT].contains(&message.full_name())
}
