//! Handles forms that are submitted twice. After a successful submission, the console redirects the browser to a page,
//! and this module remembers that page. If the same form is submitted again, the browser is redirected to the same
//! page.
//!
//! The registry deduplicates requests by their request id, but that is not enough. The first submission may remove or
//! replace the object that the form is about. The console would then reject the second submission before it reaches
//! the registry.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use sha2::{Digest, Sha256};

const REMEMBERED_MAX: usize = 1_000;

/// Identifies a submission by its sender, its path and all its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Key([u8; 32]);

impl Key {
    pub(super) fn of(principal: &str, path: &str, form: &[u8]) -> Key {
        let hash = Sha256::new().chain_update(format!("{principal}\0{path}\0"));
        Key(hash.chain_update(form).finalize().into())
    }
}

#[derive(Clone, Default)]
pub(super) struct SentForms(Arc<Mutex<VecDeque<(Key, String)>>>);

impl SentForms {
    pub(super) fn remember(&self, key: Key, next: &str) {
        let mut sent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sent.push_front((key, next.to_owned()));
        sent.truncate(REMEMBERED_MAX);
    }

    /// The redirect target of an earlier submission with this key, if one is remembered.
    pub(super) fn next(&self, key: Key) -> Option<String> {
        let sent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = sent.iter().find(|(known, _)| *known == key);
        found.map(|(_, next)| next.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_form_from_the_same_person_is_recognized() {
        let sent = SentForms::default();
        sent.remember(Key::of("ann", "/undo", b"request_id=1"), "/operations/op_1");
        for (principal, path, form, expected) in [
            ("ann", "/undo", "request_id=1", Some("/operations/op_1")),
            ("bob", "/undo", "request_id=1", None),
            ("ann", "/delete", "request_id=1", None),
            ("ann", "/undo", "request_id=2", None),
        ] {
            let next = sent.next(Key::of(principal, path, form.as_bytes()));
            assert_eq!(next.as_deref(), expected, "{principal} {path} {form}");
        }
    }
}
