//! Describes tables, selects those of a stream, and decides what a migration means for it.

use serde::Deserialize;
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, PgConnection};

use super::objects::TABLES;
use super::pgoutput::Malformed;
use crate::mask::{self, Masker, TableMasker};
use crate::postgres::Error;

/// How many tables an error names.
const NAMED_MAX: usize = 5;

/// A table as `tables.sql` describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Table {
    pub id: u32,
    #[serde(flatten)]
    pub name: Name,
    /// The partitioned table at the top.
    pub partition_of: Option<Name>,
    /// The tables that it inherits from, directly or not. Empty for a partition.
    #[serde(default)]
    pub inherits: Vec<Name>,
    /// Empty: rows are identified by all their columns.
    pub key: Vec<String>,
    /// Without the generated ones, which are never sent.
    pub columns: Vec<Column>,
    pub generated: Vec<String>,
    /// Why its changes cannot be streamed.
    pub problem: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Name {
    pub schema: String,
    pub table: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Column {
    pub number: u16,
    pub name: String,
    pub type_id: u32,
    /// For a domain, that of its base type.
    #[serde(rename = "type")]
    pub type_name: String,
    /// It was added with a default, which the rows from before have without having been written.
    pub is_filled: bool,
}

/// What one statement did to one table, as the event trigger reports it.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct SchemaChange {
    pub before: Option<Table>,
    pub after: Option<Table>,
    /// Its values may have changed.
    pub is_rewritten: bool,
    /// It has no rows afterwards.
    pub is_empty: bool,
}

/// What a schema change means for a stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// An event says it, and the consumer's rows stay right.
    Announce,
    /// Only a new snapshot can correct the consumer's rows.
    Gap(String),
}

/// Which tables a stream sends, and how it masks them.
#[derive(Default)]
pub(super) struct Selection {
    /// As `schema.table`. Empty: all.
    pub names: Vec<String>,
    pub masker: Option<Masker>,
}

/// Each table, with whether its updates and deletes are published.
pub(super) async fn describe(session: &mut PgConnection) -> Result<Vec<(Table, bool)>, Error> {
    let query = format!("SELECT description::text, is_published FROM ({TABLES}) AS described ORDER BY id");
    let rows: Vec<(String, bool)> = sqlx::query_as(AssertSqlSafe(query)).fetch_all(session).await?;
    let mut tables = Vec::new();
    for (text, is_published) in rows {
        tables.push((serde_json::from_str(&text).map_err(|_| Malformed)?, is_published));
    }
    Ok(tables)
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

impl Table {
    /// As events show it.
    pub(super) fn to_json(&self) -> Value {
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

    fn is_named(&self, name: &str) -> bool {
        let mut names = self.partition_of.iter().chain(&self.inherits).chain([&self.name]);
        names.any(|own| own.to_string() == name)
    }

    /// The name that masking rules know it by.
    fn root(&self) -> &Name {
        self.partition_of.as_ref().unwrap_or(&self.name)
    }
}

impl Selection {
    /// A table with a problem is included: the consumer must learn that it is not streamed.
    pub(super) fn includes(&self, table: &Table) -> bool {
        let root = table.root();
        let without_columns = |masker: &Masker| masker.table(&root.schema, &root.table, &[]).ok();
        let masker = self.masker.as_ref().and_then(without_columns);
        (self.names.is_empty() || self.names.iter().any(|name| table.is_named(name)))
            && !masker.is_some_and(|masker| masker.is_left_empty())
    }

    pub(super) fn masker(&self, table: &Table) -> Result<Option<TableMasker>, Error> {
        let Some(masker) = &self.masker else {
            return Ok(None);
        };
        let column = |column: &Column| mask::Column {
            name: column.name.clone(),
            type_name: column.type_name.clone(),
        };
        let (root, columns): (_, Vec<_>) = (table.root(), table.columns.iter().map(column).collect());
        let unfit = |why: String| {
            let why = format!("the masking rules do not fit: {why}; create the stream with rules that do");
            Error::permanent("MASK_RULES", why)
        };
        let masker = masker.table(&root.schema, &root.table, &columns);
        let masker = masker.map_err(|problems| unfit(problems.to_string()))?;
        // A delete has only the key's values.
        let is_key = |position: usize| table.key.contains(&columns[position].name);
        let needs_more = |position: &usize| masker.subject_of(*position).is_some_and(|by| !is_key(by));
        match (0..columns.len())
            .filter(|position| is_key(*position))
            .find(needs_more)
        {
            Some(position) => Err(unfit(format!(
                "{root}.{} is in the key, and is shifted by a column that is not",
                columns[position].name
            ))),
            None => Ok(Some(masker)),
        }
    }

    /// The names that match no table.
    pub(super) fn missing<'t>(&self, tables: impl Iterator<Item = &'t Table> + Clone) -> Vec<&str> {
        let names = self.names.iter().map(String::as_str);
        names
            .filter(|name| !tables.clone().any(|table| table.is_named(name)))
            .collect()
    }

    /// The first few tables that were asked for and cannot be sent, each with the reason.
    pub(super) fn not_streamed<'t>(&self, tables: impl Iterator<Item = &'t Table> + Clone) -> Option<String> {
        let missing = self.missing(tables.clone()).into_iter();
        let mut problems: Vec<String> = missing
            .map(|name| format!("{name} (there is no such table)"))
            .collect();
        for table in tables.filter(|table| table.problem.is_some() && self.includes(table)) {
            problems.extend(table.problem.iter().map(|why| format!("{} ({why})", table.name)));
        }
        problems.sort();
        if problems.len() > NAMED_MAX {
            let more = problems.split_off(NAMED_MAX).len();
            problems.push(format!("and {more} more"));
        }
        (!problems.is_empty()).then(|| problems.join(", "))
    }

    /// Whether a new stream can send all that it was asked for.
    pub(super) fn check(&self, tables: &[Table]) -> Result<(), Error> {
        let Some(problems) = self.not_streamed(tables.iter()) else {
            let mut included = tables.iter().filter(|table| self.includes(table));
            return included.try_for_each(|table| self.masker(table).map(drop));
        };
        let why = format!(
            "cannot stream {problems}; a table must be logged and have a primary key or REPLICA IDENTITY FULL: \
             alter it in a migration, or name the others with --tables"
        );
        Err(Error::permanent("TABLES", why))
    }

    pub(super) fn effect(&self, change: &SchemaChange) -> Effect {
        let before = change.before.as_ref().filter(|table| self.includes(table));
        let after = change.after.as_ref().filter(|table| self.includes(table));
        let Some(table) = before.or(after) else {
            return Effect::None;
        };
        let is_streamed = |table: &&Table| table.problem.is_none();
        let what = match (before.filter(is_streamed), after.filter(is_streamed)) {
            (None, None) => None,
            _ if change.after.is_none() || change.is_empty => None,
            (None, Some(_)) => Some("joined the stream with rows"),
            (Some(_), None) => Some("can no longer be streamed"),
            (Some(before), Some(after)) => {
                difference(before, after).or(change.is_rewritten.then_some("was rewritten"))
            }
        };
        match what {
            Some(what) => Effect::Gap(format!("table {} {what}", table.name)),
            None if before.map(Table::to_json) == after.map(Table::to_json) => Effect::None,
            None => Effect::Announce,
        }
    }
}

/// How the consumer's rows have become wrong, if they have.
fn difference(before: &Table, after: &Table) -> Option<&'static str> {
    if before.name != after.name || before.partition_of != after.partition_of {
        return Some("was renamed, attached or detached");
    }
    if before.key != after.key {
        return Some("has another key");
    }
    after.columns.iter().find_map(
        |new| match before.columns.iter().find(|old| old.number == new.number) {
            Some(old) if old.name != new.name => Some("has a renamed column"),
            Some(old) if old.type_id != new.type_id => Some("has a column of another type"),
            Some(_) => None,
            None if new.is_filled || before.generated.contains(&new.name) => {
                Some("has a new column with values")
            }
            None if before.columns.iter().any(|old| old.name == new.name) => Some("has a replaced column"),
            None => None,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(number: u16, name: &str) -> Column {
        Column {
            number,
            name: name.into(),
            ..Column::default()
        }
    }

    fn visits() -> Table {
        Table {
            name: Name {
                schema: "public".into(),
                table: "visits".into(),
            },
            key: vec!["id".into()],
            columns: vec![column(1, "id"), column(2, "note")],
            generated: vec!["total".into()],
            ..Table::default()
        }
    }

    #[test]
    fn only_a_change_that_leaves_the_consumers_rows_wrong_is_a_gap() {
        type Edit = fn(&mut SchemaChange, &mut Table);
        let cases: [(Edit, &str); 14] = [
            (|_, _| (), "None"),
            (|_, table| table.columns.push(column(3, "new")), "Announce"),
            (|_, table| table.columns.truncate(1), "Announce"),
            (
                |_, table| table.columns[1].type_name = "longer".into(),
                "Announce",
            ),
            (|change, _| change.before = None, "joined the stream"),
            (
                |change, _| (change.before, change.is_empty) = (None, true),
                "Announce",
            ),
            (|change, _| change.is_rewritten = true, "was rewritten"),
            (|_, table| table.problem = Some("no key".into()), "no longer"),
            (|_, table| table.name.table = "stays".into(), "was renamed"),
            (|_, table| table.key.clear(), "another key"),
            (|_, table| table.columns[1].name = "text".into(), "renamed column"),
            (|_, table| table.columns[1].type_id = 9, "another type"),
            (|_, table| table.columns[1].number = 3, "replaced column"),
            (|_, table| table.columns.push(column(3, "total")), "with values"),
        ];
        let others = Selection {
            names: vec!["public.other".into()],
            masker: None,
        };
        for (edit, expected) in cases {
            let (mut change, mut after) = (SchemaChange::default(), visits());
            change.before.replace(visits());
            edit(&mut change, &mut after);
            change.after = Some(after);
            let effect = format!("{:?}", Selection::default().effect(&change));
            assert!(effect.contains(expected), "{effect} is not {expected}");
            assert_eq!(others.effect(&change), Effect::None);
        }
    }

    #[test]
    fn a_refusal_names_the_first_few_tables() {
        let selection = Selection {
            names: (1..=7).map(|number| format!("public.t{number}")).collect(),
            masker: None,
        };
        let error = selection.check(&[visits()]).unwrap_err().to_string();
        assert!(
            error.contains("public.t5 (there is no such table), and 2 more;"),
            "{error}"
        );
        assert_eq!(Selection::default().check(&[visits()]), Ok(()));
    }
}
