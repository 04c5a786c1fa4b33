//! Stores metadata that a tool keeps outside a migration's file, as comment lines appended to the file.
//!
//! A migration is stored as one file, and its checksum must cover everything that decides how it runs.

use memchr::memmem;

use crate::File;
use crate::flyway::Settings;

/// Drizzle's `when` of the journal entry.
pub(crate) const WHEN: &str = "when";
/// From Diesel's `metadata.toml`.
pub(crate) const RUN_IN_TRANSACTION: &str = "run_in_transaction";

const START: &str = "\n-- reeve-note: ";

/// Appends a note. The key must not contain `=`, and neither the key nor the value may contain a line break.
pub(crate) fn attach(file: &mut File, key: &str, value: &str) {
    file.bytes.extend(format!("{START}{key}={value}\n").bytes());
}

/// The notes, and the bytes as they were on disk.
pub(crate) fn detach(file: &File) -> (Vec<(&str, &str)>, &[u8]) {
    let mut bytes = Settings::detach(file).1;
    let mut notes = Vec::new();
    while let Some((rest, note)) = last_note(bytes) {
        notes.push(note);
        bytes = rest;
    }
    (notes, bytes)
}

pub(crate) fn get<'a>(file: &'a File, key: &str) -> Option<&'a str> {
    let found = detach(file).0.into_iter().find(|(one, _)| *one == key);
    found.map(|(_, value)| value)
}

fn last_note(bytes: &[u8]) -> Option<(&[u8], (&str, &str))> {
    let body = bytes.strip_suffix(b"\n")?;
    let (rest, line) = body.split_at(memmem::rfind(body, b"\n")?);
    let note = str::from_utf8(line.strip_prefix(START.as_bytes())?).ok()?;
    Some((rest, note.split_once('=')?))
}
