//! Flyway's `${name}` placeholders. A file is stored with its placeholders unreplaced. Their values are appended to
//! the file as comment lines (see `notes`).

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use crate::file::newlines;
use crate::flyway::{self, Settings};
use crate::migration::check_size;
use crate::{Error, File, notes, sql};

/// Attaches a note with the value of each placeholder that the file uses. As in Flyway, names are case-insensitive.
pub(crate) fn attach(file: &mut File, values: &[(String, String)]) {
    let mut used = BTreeMap::new();
    for (_, placeholder) in outside_comments(file.text().unwrap_or_default()) {
        let name = &placeholder[2..placeholder.len() - 1];
        let given = values.iter().rev().find(|(one, _)| one.eq_ignore_ascii_case(name));
        let filename = file.path.rsplit('/').next().filter(|_| name == "flyway:filename");
        if let Some(value) = given.map(|(_, value)| value.as_str()).or(filename) {
            used.insert(placeholder.to_owned(), value.replace(['\n', '\r'], " "));
        }
    }
    for (placeholder, value) in used {
        notes::attach(file, &placeholder, &value);
    }
}

/// Whether the file has a placeholder that would be replaced.
pub(crate) fn are_in(file: &File) -> bool {
    outside_comments(file.text().unwrap_or_default()).next().is_some()
}

/// The file's text, with its placeholders replaced by the attached values.
pub(crate) fn replace(file: &File) -> Result<Cow<'_, str>, Error> {
    let text = file.text()?;
    if Settings::detach(file).0.no_placeholders {
        return Ok(Cow::Borrowed(text));
    }
    let values: HashMap<&str, &str> = notes::detach(file).0.into_iter().collect();
    let (mut replaced, mut from) = (String::new(), 0);
    for (at, placeholder) in outside_comments(text) {
        let value = values.get(placeholder).ok_or_else(|| {
            Error::at(
                &file.path,
                1 + newlines(&text.as_bytes()[..at]),
                format!("the Flyway placeholder {placeholder} has no value here"),
                "pass --placeholder NAME=VALUE, or if it is plain text pass --no-placeholders",
            )
        })?;
        replaced.push_str(&text[from..at]);
        replaced.push_str(value);
        from = at + placeholder.len();
        check_size(&file.path, replaced.len() as u64)?;
    }
    Ok(match from {
        0 => Cow::Borrowed(text),
        _ => Cow::Owned(replaced + &text[from..]),
    })
}

/// The placeholders outside comments. Flyway replaces placeholders everywhere, including in strings. But a placeholder
/// in a comment has no effect, so Reeve does not require a value for it.
fn outside_comments(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_comment = sql::comment_test(text);
    flyway::placeholders(text).filter(move |(at, _)| !is_comment(*at))
}
