//! Builds the statements that apply a batch of changes to one table. They read the changes from the staging table
//! [`CHANGES`].
//!
//! The statements run under the tenant's `search_path`, so they name every function and operator with its schema. They
//! avoid joins, because the copy's planner statistics may be far off, and a badly planned join of two large sets would
//! take hours.

use std::collections::BTreeSet;

use super::catalog::{IndexKey, Table};
use super::changes::Change;
use crate::identifiers::quoted;

/// The temporary staging table. In each row, the column `part` identifies the statement that applies the row. Its
/// value is the statement's index in the script.
pub(super) const CHANGES: &str = "pg_temp._reeve_changes";
const EQUALS: &str = "OPERATOR(pg_catalog.=)";

/// A function that builds one statement. Its `usize` argument is the statement's index in the script.
pub(super) type Build = fn(&Table, usize, &[Change]) -> String;

pub(super) fn insert(table: &Table, part: usize, _: &[Change]) -> String {
    let values = (0..table.columns.len()).map(|place| value(table, "new", place));
    format!("{} SELECT {} FROM {}", insert_into(table), list(values), staged(part))
}

pub(super) fn delete(table: &Table, part: usize, changes: &[Change]) -> String {
    let rows = match table.is_full {
        true => equal_rows(table, part, changes),
        false => format!("SELECT id FROM {}", located(table, part)),
    };
    format!("DELETE FROM ONLY {} t WHERE t.ctid {EQUALS} ANY (ARRAY({rows}))", table.definition.label)
}

pub(super) fn update(table: &Table, part: usize, changes: &[Change]) -> String {
    let kept = kept_places(changes);
    let set = |place: &usize| {
        let name = quoted(&table.columns[*place].name);
        let former = kept.contains(place).then(|| format!("t.{name}"));
        format!("{name} = {}", new_value(table, *place, former))
    };
    format!(
        "UPDATE ONLY {} t SET {} FROM {} WHERE t.ctid {EQUALS} s.id",
        table.definition.label,
        list(table.updated.iter().map(set)),
        located(table, part)
    )
}

/// Applies updates by deleting the rows and inserting them again. Values that the source did not send are taken from
/// the deleted rows. The `count(*)` forces PostgreSQL to delete all rows before it inserts the first.
pub(super) fn replace(table: &Table, part: usize, changes: &[Change]) -> String {
    let kept = kept_places(changes);
    let returned =
        kept.iter().map(|place| format!("t.{} AS former_{place}", quoted(&table.columns[*place].name)));
    let values = (0..table.columns.len()).map(|place| {
        let former = kept.contains(&place).then(|| format!("s.former_{place}"));
        new_value(table, place, former)
    });
    format!(
        "WITH deleted AS (DELETE FROM ONLY {} t USING {} WHERE t.ctid {EQUALS} s.id RETURNING s.new, s.kept, {}) \
         {} SELECT {} FROM deleted s WHERE (SELECT pg_catalog.count(*) FROM deleted) IS NOT NULL",
        table.definition.label,
        located(table, part),
        list(returned),
        insert_into(table),
        list(values)
    )
}

/// A subquery `s` that returns one statement's changes. `array_cat` loads each array into memory once. Without it,
/// every subscript would read the stored array again.
fn staged(part: usize) -> String {
    format!(
        "(SELECT pg_catalog.array_cat(c.old, '{{}}') AS old, pg_catalog.array_cat(c.new, '{{}}') AS new, c.kept \
         FROM {CHANGES} c WHERE c.part {EQUALS} {part} OFFSET 0) s"
    )
}

/// Like [`staged`], but adds a column `id`, which is the `ctid` of the table row that has the change's key.
fn located(table: &Table, part: usize) -> String {
    let conditions = table.lookup.iter().map(|(place, key)| {
        let value = format!("s.old[{}]::{}", place + 1, key.type_name);
        matches_key(key, &value)
    });
    format!(
        "(SELECT s.*, (SELECT t.ctid FROM ONLY {} t WHERE {}) AS id FROM {} OFFSET 0) s",
        table.definition.label,
        conditions.collect::<Vec<_>>().join(" AND "),
        staged(part)
    )
}

/// A query that finds, for each change, one row whose text form equals the change's old values. Comparing text
/// distinguishes `1.0` from `1.00`, and works for every type.
///
/// The query reads the table at most once. `IS TRUE` makes PostgreSQL run the `ANY` subquery as a hashed subplan
/// instead of a join.
fn equal_rows(table: &Table, part: usize, changes: &[Change]) -> String {
    let (label, staged) = (&table.definition.label, staged(part));
    let text_of = |values: String| format!("ROW({values})::pg_catalog.text COLLATE pg_catalog.\"C\"");
    let found = text_of(list(table.columns.iter().map(|one| format!("t.{}", quoted(&one.name)))));
    let wanted = text_of(list((0..table.columns.len()).map(|place| value(table, "old", place))));

    let mut has_null = vec![false; table.columns.len()];
    for old in changes.iter().flat_map(|change| &change.old) {
        for (has_null, value) in has_null.iter_mut().zip(old.each()) {
            *has_null |= value.is_none();
        }
    }
    let lookup: Vec<_> = table.lookup.iter().take_while(|(place, _)| !has_null[*place]).collect();
    let candidates = if lookup.is_empty() {
        let cheap =
            (0..table.columns.len()).find(|place| table.columns[*place].is_cheap && !has_null[*place]);
        let filter = cheap.map(|place| {
            let (name, value) = (quoted(&table.columns[place].name), value(table, "old", place));
            format!("WHERE (t.{name} {EQUALS} ANY (SELECT {value} FROM {staged})) IS TRUE")
        });
        format!("ONLY {label} t {}", filter.unwrap_or_default())
    } else {
        let keys = lookup.iter().map(|(place, _)| format!("s.old[{}] AS key_{place}", place + 1));
        let conditions =
            lookup.iter().map(|(place, key)| matches_key(key, &format!("k.key_{place}::{}", key.type_name)));
        format!(
            "ONLY {label} t WHERE t.ctid {EQUALS} ANY (ARRAY(\
             SELECT r.id FROM (SELECT DISTINCT {} FROM {staged}) k, \
             LATERAL (SELECT t.ctid AS id FROM ONLY {label} t WHERE {} OFFSET 0) r))",
            list(keys),
            conditions.collect::<Vec<_>>().join(" AND ")
        )
    };
    // The table may have duplicate rows. The query therefore puts the table's rows and the changes into one list, in
    // which the changes have a NULL id. It partitions the list by text. If a partition has N changes, the query
    // selects N of that partition's table rows.
    format!(
        "WITH wanted AS MATERIALIZED (SELECT {wanted} AS image FROM {staged}) \
         SELECT id FROM (\
           SELECT id, pg_catalog.count(id) OVER (equal ORDER BY id) AS number, \
             pg_catalog.count(*) FILTER (WHERE id IS NULL) OVER equal AS changes \
           FROM (SELECT id, image FROM (SELECT t.ctid AS id, {found} AS image FROM {candidates} OFFSET 0) found \
             WHERE (image {EQUALS} ANY (TABLE wanted)) IS TRUE UNION ALL SELECT NULL, image FROM wanted) mixed \
           WINDOW equal AS (PARTITION BY image)) counted \
         WHERE id IS NOT NULL AND number OPERATOR(pg_catalog.<=) changes"
    )
}

fn matches_key(key: &IndexKey, value: &str) -> String {
    let collate = key.collation.as_ref().map(|name| format!(" COLLATE {name}"));
    format!(
        "t.{}::{} {} ({value}{})",
        quoted(&key.column),
        key.type_name,
        key.equals,
        collate.unwrap_or_default()
    )
}

fn insert_into(table: &Table) -> String {
    let label = &table.definition.label;
    match table.columns.is_empty() {
        true => format!("INSERT INTO {label}"),
        false => {
            let names = list(table.columns.iter().map(|one| quoted(&one.name)));
            format!("INSERT INTO {label} ({names}) OVERRIDING SYSTEM VALUE")
        }
    }
}

fn kept_places(changes: &[Change]) -> BTreeSet<usize> {
    changes.iter().flat_map(|change| &change.kept).copied().collect()
}

/// An SQL expression for a column's new value. It evaluates to `former` for a change that leaves the column unchanged.
fn new_value(table: &Table, place: usize, former: Option<String>) -> String {
    let value = value(table, "new", place);
    match former {
        Some(former) => format!("CASE WHEN {place} {EQUALS} ANY (s.kept) THEN {former} ELSE {value} END"),
        None => value,
    }
}

fn value(table: &Table, array: &str, place: usize) -> String {
    format!("s.{array}[{}]::{}", place + 1, table.columns[place].type_name)
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}
