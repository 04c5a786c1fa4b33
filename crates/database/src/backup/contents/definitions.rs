//! Fingerprints the definitions of a database's objects, and compares two lists of them.

use std::collections::BTreeMap;

use reeve_domain::machine::frozen_text::COLUMN_ORDER;
use reeve_storage::backup::Definition;
use sqlx::{AssertSqlSafe, PgConnection};

use crate::backup::differences::{Differences, key};
use crate::error::Error;
use crate::server::adopted::THIS_TENANT;

/// What the hashes leave out. A backup stores only hashes that were read with the default.
#[derive(Clone, Copy, Default)]
pub(crate) struct Ignored {
    /// The identity columns that partitions inherit since PostgreSQL 17.
    pub as_before_17: bool,
    /// `NULLS NOT DISTINCT`, which older catalogs lack.
    pub as_before_15: bool,
    /// SQL-standard function bodies, which older catalogs lack.
    pub as_before_14: bool,
    /// The properties that are expected to differ while a database is being copied online.
    pub is_move: bool,
    /// Owners and the roles of policies, which an import replaces with the tenant's roles.
    pub is_import: bool,
}

impl Ignored {
    /// For both sides of a move or an import, whose source has this major version.
    pub(crate) fn by_move(from: u32, is_import: bool) -> Ignored {
        Ignored {
            as_before_17: from < 17,
            as_before_15: from < 15,
            as_before_14: from < 14,
            is_move: true,
            is_import,
        }
    }
}

/// Reads the definitions, in a session of the dump role. Set `as_before_17` if the result will be compared with
/// definitions from a server older than PostgreSQL 17.
pub async fn read(session: &mut PgConnection, as_before_17: bool) -> Result<Vec<Definition>, Error> {
    read_without(session, Ignored { as_before_17, ..Ignored::default() }, &[]).await
}

/// Like [`read`], without the `ignored` properties, and without the relations that have these OIDs.
pub(crate) async fn read_without(
    session: &mut PgConnection,
    ignored: Ignored,
    oids: &[i64],
) -> Result<Vec<Definition>, Error> {
    let sql = format!(
        include_str!("definitions.sql"),
        as_before_17 = ignored.as_before_17,
        is_move = ignored.is_move,
        is_import = ignored.is_import,
        group_role = if ignored.is_import { "NULL::text" } else { THIS_TENANT },
        nulls_not_distinct = if ignored.as_before_15 { "false" } else { "i.indnullsnotdistinct" },
        sql_body = if ignored.as_before_14 { "''" } else { "pg_get_function_sqlbody(f.oid)" },
        column_order = COLUMN_ORDER,
    );
    let query = sqlx::query_as(AssertSqlSafe(sql)).bind(oids);
    let rows: Vec<(String, String, String)> = query.fetch_all(session).await?;
    let definition = |(name, structure, text)| Definition { name, structure, text };
    Ok(rows.into_iter().map(definition).collect())
}

/// Compares two lists of definitions. `versions` has the PostgreSQL release that printed each list.
///
/// Any release may print an expression differently, even a minor one. So a text that differs is a difference only if
/// both lists come from the same release. Otherwise it is reported as not checked. The structure must always match.
pub(crate) fn compare(
    expected: &[Definition],
    found: &[Definition],
    [from, to]: [&str; 2],
    differences: &mut Differences,
) {
    let mut found: BTreeMap<_, _> = found.iter().map(|one| (key(&one.name), one)).collect();
    let mut reprinted = Vec::new();
    for wanted in expected {
        match found.remove(&key(&wanted.name)) {
            // The list has a separate entry for each table's column order. That entry is missing only if the table is
            // missing, and the table's own entry already reports that.
            None if wanted.name.starts_with(COLUMN_ORDER) => {}
            None => differences.add(&wanted.name, "is missing"),
            Some(one) if one.structure != wanted.structure || (from == to && one.text != wanted.text) => {
                differences.add(&wanted.name, "differs from the source");
            }
            Some(one) if one.text != wanted.text => reprinted.push(&wanted.name),
            Some(_) => {}
        }
    }
    for one in found.values() {
        differences.add(&one.name, "is not in the source");
    }
    if let [first, others @ ..] = &reprinted[..] {
        let first = first.replace(char::is_control, "?");
        let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        differences.unchecked.push(format!(
            "the text of expressions in {first}{others}, which PostgreSQL {from} and {to} write differently"
        ));
    }
}

/// The major version of a release such as `15.18`.
pub(crate) fn major(version: &str) -> Option<u32> {
    version.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_is_ignored_and_a_text_must_match_only_within_one_release() {
        let list = |all: &[(&str, &str, &str)]| -> Vec<Definition> {
            let definition = |(name, structure, text): &(&str, &str, &str)| Definition {
                name: format!("view {name}"),
                structure: structure.to_string(),
                text: text.to_string(),
            };
            all.iter().map(definition).collect()
        };
        let expected = list(&[("json", "1", "1"), ("a", "1", "1"), ("b", "1", "1"), ("c", "1", "1")]);
        let found = list(&[("\"json\"", "1", "1"), ("a", "1", "2"), ("b", "2", "1"), ("d", "1", "1")]);
        let lines = [
            "view a differs from the source",
            "view b differs from the source",
            "view c is missing",
            "view d is not in the source",
        ];
        for (to, lines) in [("15.18", &lines[..]), ("15.20", &lines[1..]), ("18.6", &lines[1..])] {
            let mut differences = Differences::default();
            compare(&expected, &found, ["15.18", to], &mut differences);
            assert_eq!(differences.all(), lines);
            let unchecked = format!(
                "the text of expressions in view a, which PostgreSQL 15.18 and {to} write differently"
            );
            assert_eq!(differences.unchecked, Vec::from_iter((to != "15.18").then_some(unchecked)));
        }
    }
}
