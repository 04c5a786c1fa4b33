//! Detects a row in a tool's history table that has the same number as one of the channel's versions, but records a
//! different migration.

use sha2::{Digest, Sha384};

use crate::applied::Row;
use crate::version_number::{number_and_title, without_suffix};
use crate::{Layout, Migration, flyway};

/// How many characters of a description are compared. Flyway shortens descriptions of more than 200 characters.
const COMPARED_CHARS: usize = 190;

/// Returns the name in `row` if the row records a different migration than `file`. If the checksums are equal, the
/// migration counts as the same, even if the names differ.
pub(crate) fn other_name<'a>(layout: Layout, row: &'a Row, file: &Migration) -> Option<&'a String> {
    let (title, checksum) = match layout {
        Layout::Flyway => {
            (flyway::Name::parse(&file.name)?.description, Some(flyway::checksum(&file.file).to_string()))
        }
        Layout::Sqlx => {
            (number_and_title(&file.name)?.1.to_owned(), Some(hex::encode(Sha384::digest(&file.file.bytes))))
        }
        Layout::Supabase => (number_and_title(&file.name)?.1.to_owned(), None),
        _ => return None,
    };
    if checksum.as_ref() == Some(&row.checksum) {
        return None;
    }
    let differs = |other: &str| comparable(other) != comparable(&title);
    if flyway_script(row).is_some_and(|name| differs(&name.description)) {
        return Some(&row.script);
    }
    (!row.title.is_empty() && differs(&row.title)).then_some(&row.title)
}

/// Parses the file name that a row of Flyway's history table records.
pub(crate) fn flyway_script(row: &Row) -> Option<flyway::Name> {
    let file = row.script.rsplit(['/', '\\']).next()?;
    flyway::Name::parse(without_suffix(file, ".sql")?)
}

fn comparable(title: &str) -> String {
    title.replace('_', " ").trim().chars().take(COMPARED_CHARS).collect()
}
