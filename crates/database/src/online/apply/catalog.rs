//! Describes the tables of the copy, which is a move's target database. Each table that the source sends is matched to
//! a table of the copy, and the columns are matched by name.

use std::collections::HashMap;
use std::sync::Arc;

use futures::TryStreamExt;
use serde::Deserialize;
use sqlx::PgConnection;

use super::diverged;
use crate::cdc::pgoutput::{Malformed, Relation};
use crate::error::Error;

const TABLES: &str = include_str!("catalog.sql");

/// The copy's tables, by schema and name. They are read once, because a move fails if the schema changes.
pub(super) struct Catalog(HashMap<(String, String), Arc<Definition>>);

/// A table of the copy.
#[derive(Deserialize)]
pub(super) struct Definition {
    pub oid: i64,
    pub schema: String,
    name: String,
    /// The schema-qualified name, quoted for SQL.
    pub label: String,
    /// The OIDs of the tables whose foreign keys reference this table.
    pub referenced_by: Vec<i64>,
    /// A `CHECK` constraint calls a function that may read other tables, so the order of changes matters.
    pub has_reading_check: bool,
    columns: Vec<Column>,
    indexes: Vec<Index>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Column {
    pub name: String,
    /// The type, with its length or precision.
    pub type_name: String,
    is_generated: bool,
    pub is_always_identity: bool,
    /// Whether the column's type is quick to compare and usually has many distinct values.
    pub is_cheap: bool,
}

#[derive(Deserialize)]
struct Index {
    /// The index of an exclusion constraint also counts as unique.
    is_unique: bool,
    /// The key columns. An entry is `None` for an expression, or for a column that the index cannot search by
    /// equality. The list is empty for a partial index.
    keys: Vec<Option<IndexKey>>,
}

/// How an index compares one of its columns.
#[derive(Clone, Deserialize)]
pub(super) struct IndexKey {
    pub column: String,
    pub type_name: String,
    pub collation: Option<String>,
    /// The equality operator, such as `OPERATOR(pg_catalog.=)`.
    pub equals: String,
}

/// A table as the source sends it. In the fields' comments, "row" means the values of `columns`, and "key" means the
/// values at `key_fields`.
pub(super) struct Table {
    /// The table's OID on the source.
    pub id: u32,
    pub definition: Arc<Definition>,
    /// The number of values in each tuple that the source sends.
    pub width: usize,
    /// The columns to write. Generated columns are left out, because the copy computes them itself.
    pub columns: Vec<Column>,
    /// The position of each of `columns` in the source's tuples.
    pub row_fields: Vec<usize>,
    /// The positions of the key's values in the source's tuples.
    pub key_fields: Vec<usize>,
    /// The replica identity is the entire row, so several rows may have the same key.
    pub is_full: bool,
    /// The index columns that are used to find a row, each with its position in the key. The list can be empty only
    /// with `REPLICA IDENTITY FULL`.
    pub lookup: Vec<(usize, IndexKey)>,
    /// The positions in the row that an `UPDATE` sets. Empty if rows are deleted and inserted instead.
    pub updated: Vec<usize>,
}

impl Catalog {
    pub(super) async fn read(session: &mut PgConnection) -> Result<Catalog, Error> {
        let mut rows = sqlx::query_scalar::<_, String>(TABLES).fetch(session);
        let mut tables = HashMap::new();
        while let Some(json) = rows.try_next().await? {
            let table: Definition = serde_json::from_str(&json).map_err(|_| Malformed)?;
            tables.insert((table.schema.clone(), table.name.clone()), Arc::new(table));
        }
        Ok(Catalog(tables))
    }

    pub(super) fn table(&self, relation: &Relation) -> Result<Table, Error> {
        let changed = || {
            let why = format!(
                "table {}.{} was created or altered on the source during the move",
                relation.schema, relation.name
            );
            Error::permanent("SCHEMA_CHANGED_DURING_MOVE", why)
        };
        let name = (relation.schema.clone(), relation.name.clone());
        let definition = self.0.get(&name).ok_or_else(changed)?;
        let mut table = Table {
            id: relation.id,
            definition: Arc::clone(definition),
            width: relation.columns.len(),
            columns: Vec::new(),
            row_fields: Vec::new(),
            key_fields: Vec::new(),
            is_full: relation.is_full,
            lookup: Vec::new(),
            updated: Vec::new(),
        };
        let mut key = Vec::new();
        for (field, sent) in relation.columns.iter().enumerate() {
            let column = definition.columns.iter().find(|column| column.name == sent.name);
            let column = column.ok_or_else(changed)?;
            if !column.is_generated {
                table.columns.push(column.clone());
                table.row_fields.push(field);
            }
            let is_key = match relation.is_full {
                true => !column.is_generated,
                false => sent.is_identity,
            };
            if is_key {
                key.push(sent.name.as_str());
                table.key_fields.push(field);
            }
        }
        if table.columns.len() != definition.columns.iter().filter(|one| !one.is_generated).count() {
            return Err(changed());
        }
        match relation.is_full {
            true => table.lookup = definition.best_lookup(&key),
            false if key.is_empty() => {}
            false => table.use_key(&key)?,
        }
        Ok(table)
    }
}

impl Definition {
    /// Chooses the index for finding rows. Prefers a unique index, and then the index with the most usable columns.
    fn best_lookup(&self, key: &[&str]) -> Vec<(usize, IndexKey)> {
        let usable = self.indexes.iter().rev().map(|index| {
            let lookup = index.leading(key);
            (index.is_unique_by(&lookup), lookup)
        });
        let best = usable.max_by_key(|(is_unique, lookup)| (*is_unique, lookup.len()));
        best.map(|(_, lookup)| lookup).unwrap_or_default()
    }
}

impl Index {
    /// The index's leading columns that are part of the key.
    fn leading(&self, key: &[&str]) -> Vec<(usize, IndexKey)> {
        let placed = |one: &Option<IndexKey>| {
            let one = one.as_ref()?;
            Some((key.iter().position(|name| *name == one.column)?, one.clone()))
        };
        self.keys.iter().map_while(placed).collect()
    }

    fn is_unique_by(&self, lookup: &[(usize, IndexKey)]) -> bool {
        self.is_unique && !lookup.is_empty() && lookup.len() == self.keys.len()
    }
}

impl Table {
    fn use_key(&mut self, key: &[&str]) -> Result<(), Error> {
        let indexes = &self.definition.indexes;
        let is_of_key =
            |index: &&Index| index.keys.len() == key.len() && index.is_unique_by(&index.leading(key));
        let Some(index) = indexes.iter().find(is_of_key) else {
            let why = "it has no unique index on the columns of the source's replica identity";
            return Err(diverged(&self.definition.label, why));
        };
        self.lookup = index.leading(key);
        let others = self.columns.iter().enumerate();
        let others: Vec<_> = others.filter(|(_, one)| !key.contains(&one.name.as_str())).collect();
        // A single UPDATE cannot swap the unique values of two rows, and no UPDATE can set a `GENERATED ALWAYS`
        // identity column. So if the table has another unique index or such a column, leave `updated` empty. Its rows
        // are then deleted and inserted instead.
        let has_other_unique = indexes.iter().any(|index| index.is_unique && !is_of_key(&index));
        if !has_other_unique && others.iter().all(|(_, one)| !one.is_always_identity) {
            self.updated = others.iter().map(|(place, _)| *place).collect();
        }
        Ok(())
    }
}
