//! Restores the replica identities of a database that was dumped while another import or a move was following it.
//!
//! That import has set `REPLICA IDENTITY FULL` on some tables, and has listed their own identities in the comment on its
//! publication. The dump includes the comment.

use reeve_database::online::{publication, source};

use super::script::Words;
use super::toc::{Entry, POST_DATA};

/// Returns the entries to append to the dump. They run after the indexes exist.
pub(super) fn restoring(entries: &[Entry]) -> Vec<Entry> {
    let comments = entries.iter().filter(|entry| entry.kind == "COMMENT");
    let comments = comments.map(|entry| Words::of(&entry.definition, true));
    let records =
        comments.filter(|words| words.starts("comment on publication") && source::is_name(&words.value(3)));
    let statements = records.flat_map(|words| publication::restoring_statements(&words.value(5)));
    let last_id = entries.iter().map(|entry| entry.id).max().unwrap_or(0);
    let entry = |(definition, number): (String, i64)| {
        let (schema, name) = Words::of(&definition, true).name(3);
        let schema = schema.unwrap_or_default();
        // The record is out of date if the table has been renamed or dropped.
        let exists =
            entries.iter().any(|one| one.kind == "TABLE" && one.schema == schema && one.name == name);
        exists.then(|| Entry {
            id: last_id.saturating_add(number),
            kind: "REPLICA IDENTITY".to_owned(),
            schema,
            name,
            section: POST_DATA,
            definition,
            ..Entry::default()
        })
    };
    statements.zip(1..).filter_map(entry).collect()
}
