//! Converts the values of `reeve-types` to and from their protobuf form. `reeve-convert` builds on these conversions.

pub mod claim;
pub mod text;
pub mod time;

/// An invalid field of a request, and why it is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
pub struct BadField {
    /// The field's path in the request.
    pub field: String,
    /// What is wrong, and what is allowed.
    pub why: String,
}

impl BadField {
    /// Creates the error from the field's path and the reason why the field is invalid.
    pub fn new(field: impl Into<String>, why: impl ToString) -> BadField {
        BadField { field: field.into(), why: why.to_string() }
    }
}

impl From<BadField> for tonic::Status {
    fn from(bad: BadField) -> tonic::Status {
        crate::error::field(&bad.field, bad.why)
    }
}
