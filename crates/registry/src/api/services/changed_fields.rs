//! Compares hidden values for a dry run, so that a caller can find out whether its secrets are the stored ones.
//!
//! The answer confirms a guessed secret. A handler therefore returns it only after the dry run has passed.

use aws_lc_rs::constant_time::verify_slices_are_equal;

pub(super) fn is_same(old: &[u8], new: &[u8]) -> bool {
    verify_slices_are_equal(old, new).is_ok()
}

/// The names of the fields whose old and new values differ.
pub(super) fn of(fields: &[(&str, &[u8], &[u8])]) -> Vec<String> {
    fields.iter().filter(|(_, old, new)| !is_same(old, new)).map(|(name, ..)| (*name).to_owned()).collect()
}
