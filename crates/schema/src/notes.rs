//! Notes are comment lines that Reeve appends to a migration's file. They hold metadata that the migration tool keeps
//! outside that file.
//!
//! The metadata goes into the file because a migration is stored as one file, and the file's checksum must cover
//! everything that affects how the migration runs.

use memchr::memmem;

use crate::File;
use crate::flyway::Settings;

/// The timestamp `when` from the file's entry in Drizzle's journal.
pub(crate) const WHEN: &str = "when";
/// The setting `run_in_transaction` from Diesel's `metadata.toml`.
pub(crate) const RUN_IN_TRANSACTION: &str = "run_in_transaction";

const START: &str = "\n-- reeve-note: ";

/// Appends a note. The key must not contain `=`, and neither the key nor the value may contain a line break.
pub(crate) fn attach(file: &mut File, key: &str, value: &str) {
    file.bytes.extend(format!("{START}{key}={value}\n").bytes());
}

/// Returns the file's notes as keys and values, and the file's original bytes without the appended lines.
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
