//! Describes tables, and decides whether a schema change invalidates the rows that a consumer has already received.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, PgConnection};

use super::pgoutput::Malformed;
use crate::error::Error;
use crate::identifiers::quoted;

/// The query that describes each table.
pub(super) const TABLES: &str = include_str!("tables.sql");

/// A table as `tables.sql` describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    pub id: u32,
    #[serde(flatten)]
    pub name: Name,
    /// For a partition, the root of its partition tree.
    pub partition_of: Option<Name>,
    /// The tables that this table inherits from, directly or indirectly. Empty for a partition.
    #[serde(default)]
    pub inherits: Vec<Name>,
    /// The names of the key's columns. If empty, rows are identified by all their columns.
    pub key: Vec<String>,
    /// The columns, excluding generated ones, which are never sent.
    pub columns: Vec<Column>,
    pub generated: Vec<String>,
    /// Why the table's changes cannot be streamed. `None` if they can.
    pub problem: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    pub schema: String,
    pub table: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    pub number: u16,
    pub name: String,
    pub type_id: u32,
    /// The type's name. For a domain, the name of its base type.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Whether the column was added with a default, so that existing rows got a value without being rewritten.
    pub is_filled: bool,
}

/// A change to one table's schema. Either an event trigger reported the change, or two polls of the catalogs differed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct SchemaChange {
    pub before: Option<Table>,
    pub after: Option<Table>,
    /// Whether the values in the table's rows may have changed.
    pub is_rewritten: bool,
    /// Whether the stream may have missed some of the table's row changes.
    #[serde(default)]
    pub is_incomplete: bool,
    /// Whether the table is known to have no rows after the change.
    pub is_empty: bool,
    /// The columns' former names. Each entry is a column's number, its former `schema.table`, and its former name.
    /// Release 0.2 did not send this field.
    #[serde(default)]
    pub former_names: Vec<(u16, String, String)>,
}

/// Describes the tables that can store rows, sorted by ID.
pub(super) async fn describe(session: &mut PgConnection) -> Result<Vec<Table>, Error> {
    describe_where(session, "true").await
}

/// The tables that match `condition`. In the SQL of `condition`, `described` is the table's row in the result of
/// `tables.sql`.
pub(super) async fn describe_where(session: &mut PgConnection, condition: &str) -> Result<Vec<Table>, Error> {
    // `OFFSET 0` stops PostgreSQL from inlining the subquery. Inlined, `description` would be computed again for each
    // reference to it.
    let query = format!(
        "SELECT description::text FROM ({TABLES} OFFSET 0) AS described WHERE has_rows AND {condition} ORDER BY id"
    );
    let rows: Vec<String> = sqlx::query_scalar(AssertSqlSafe(query)).fetch_all(session).await?;
    let parse = |text: &String| serde_json::from_str(text).map_err(|_| Malformed.into());
    rows.iter().map(parse).collect()
}

impl Name {
    /// The quoted name, including the schema, for use in SQL.
    pub fn quoted(&self) -> String {
        format!("{}.{}", quoted(&self.schema), quoted(&self.table))
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

impl Table {
    /// The table's description, as it appears in events.
    pub fn to_json(&self) -> Value {
        let column = |column: &Column| json!({"name": column.name, "type": column.type_name});
        json!({
            "schema": self.name.schema,
            "table": self.name.table,
            "partition_of": self.partition_of.as_ref().map(Name::to_string),
            "inherits": self.inherits.iter().map(Name::to_string).collect::<Vec<_>>(),
            "key": self.key,
            "columns": self.columns.iter().map(column).collect::<Vec<_>>(),
            "generated": self.generated,
            "not_streamed": self.problem,
        })
    }

    /// The names by which a stream can select this table: its own name, its partition root, and the tables that it
    /// inherits from.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let names = self.partition_of.iter().chain(&self.inherits).chain([&self.name]);
        names.map(Name::to_string)
    }

    /// The name that masking rules use for this table. For a partition, that is the name of its root.
    pub fn root(&self) -> &Name {
        self.partition_of.as_ref().unwrap_or(&self.name)
    }
}

impl SchemaChange {
    /// If the change made the consumer's rows wrong, returns the reason. `before` is set if the table was streamed
    /// before the change, and `after` is set if it is streamed afterwards.
    pub(super) fn harm(&self, before: Option<&Table>, after: Option<&Table>) -> Option<&'static str> {
        match (before, after) {
            (None, None) => None,
            (Some(_), None) => self.after.as_ref().map(|_| "it can no longer be streamed"),
            _ if self.is_empty => None,
            (None, Some(_)) => Some("it already had rows when it joined the stream"),
            (Some(before), Some(after)) => difference(before, after)
                .or(self.is_rewritten.then_some("it was rewritten"))
                .or(self.is_incomplete.then_some("it could not be followed through a schema change")),
        }
    }

    /// Whether every stream that includes the table after the change must resend it.
    pub(super) fn is_harmful(&self) -> bool {
        match [&self.before, &self.after].map(|it| it.as_ref().filter(|table| table.problem.is_none())) {
            [Some(before), Some(after)] => self.harm(Some(before), Some(after)).is_some(),
            _ => true,
        }
    }
}

fn difference(before: &Table, after: &Table) -> Option<&'static str> {
    if before.name != after.name || before.partition_of != after.partition_of {
        return Some("it was renamed, attached or detached");
    }
    if before.key != after.key {
        return Some("its key changed");
    }
    after.columns.iter().find_map(|new| match before.columns.iter().find(|old| old.number == new.number) {
        Some(old) if old.name != new.name => Some("it has a renamed column"),
        Some(old) if old.type_id != new.type_id => Some("it has a column whose type changed"),
        Some(_) => None,
        None if new.is_filled || before.generated.contains(&new.name) => {
            Some("it has a new column with values")
        }
        None if before.columns.iter().any(|old| old.name == new.name) => Some("it has a replaced column"),
        None => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(number: u16, name: &str) -> Column {
        Column { number, name: name.into(), ..Column::default() }
    }

    fn visits() -> Table {
        Table {
            name: Name { schema: "public".into(), table: "visits".into() },
            key: vec!["id".into()],
            columns: vec![column(1, "id"), column(2, "note")],
            generated: vec!["total".into()],
            ..Table::default()
        }
    }

    #[test]
    fn only_a_change_that_leaves_the_consumers_rows_wrong_is_harmful() {
        type Edit = fn(&mut SchemaChange, &mut Table);
        let cases: [(Edit, &str); 14] = [
            (|_, _| (), "None"),
            (|_, table| table.columns.push(column(3, "new")), "None"),
            (|_, table| table.columns.truncate(1), "None"),
            (|_, table| table.columns[1].type_name = "longer".into(), "None"),
            (|change, _| change.before = None, "joined the stream"),
            (|change, _| (change.before, change.is_empty) = (None, true), "None"),
            (|change, _| change.is_rewritten = true, "was rewritten"),
            (|_, table| table.problem = Some("no key".into()), "no longer"),
            (|_, table| table.name.table = "stays".into(), "was renamed"),
            (|_, table| table.key.clear(), "key changed"),
            (|_, table| table.columns[1].name = "text".into(), "renamed column"),
            (|_, table| table.columns[1].type_id = 9, "type changed"),
            (|_, table| table.columns[1].number = 3, "replaced column"),
            (|_, table| table.columns.push(column(3, "total")), "with values"),
        ];
        for (edit, expected) in cases {
            let (mut change, mut after) = (SchemaChange::default(), visits());
            change.before.replace(visits());
            edit(&mut change, &mut after);
            change.after = Some(after);
            let after = change.after.as_ref().filter(|table| table.problem.is_none());
            let harm = format!("{:?}", change.harm(change.before.as_ref(), after));
            assert!(harm.contains(expected), "{harm} is not {expected}");
            assert_eq!(change.harm(None, None), None);
        }
    }
}
