//! Converts between messages and REST's JSON.
//!
//! It differs from protobuf's own JSON where that would surprise a REST client: names are in snake case, enum values
//! are short and in lower case, 64-bit integers are numbers, and fields with default values are present.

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
