//! Sends invalid values in every field of every RPC to a real fleet.
//!
//! ```text
//! descriptors ─► field paths ─► table: each field's kind ─► invalid_values ─► a real node ─► rejection
//!                   └ a field without a row fails                                            └ fingerprint: no change
//! ```
//! Each rejection must give a reason, name the field, and explain which values are valid. A rejected request must
//! leave the fleet unchanged.

pub mod fields;
pub mod fingerprint;
pub mod fixture;
pub mod invalid_values;
pub mod raw_call;
pub mod rejection;
pub mod table;
