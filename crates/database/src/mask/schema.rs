//! Describes a dump's tables. The columns are read from PostgreSQL's catalog, and the keys from the dump's statements.
//!
//! The keys cannot come from the catalog, because a restore creates them only after it has loaded the rows.

use std::collections::{BTreeMap, BTreeSet};

use reeve_schema::lexer::{Class, Lexer, Token};
use sqlx::PgConnection;

use super::Column;
use crate::error::Error;
use crate::sql::written_name;

const COLUMNS: &str = include_str!("columns.sql");
const SEQUENCES: &str = "SELECT n.nspname || '.' || c.relname, s.seqmax FROM pg_sequence s \
    JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace";

/// Tables and sequences are named `schema.name`, without quotes.
#[derive(Debug, Default)]
pub struct Schema {
    /// The tables, excluding partitions.
    pub tables: BTreeMap<String, Table>,
    /// The partitioned table of each partition.
    pub(super) roots: BTreeMap<String, String>,
    pub(super) unique_keys: BTreeSet<UniqueKey>,
    pub(super) foreign_keys: BTreeSet<ForeignKey>,
    /// Each sequence's maximum value.
    pub(super) sequences: BTreeMap<String, i64>,
}

#[derive(Debug, Default)]
pub struct Table {
    pub schema: String,
    pub name: String,
    pub columns: Vec<Attribute>,
}

#[derive(Debug, Default)]
pub struct Attribute {
    pub column: Column,
    pub(super) not_null: bool,
    pub(super) is_generated: bool,
    pub(super) is_enum: bool,
    /// The column's base type is built into PostgreSQL.
    pub(super) is_built_in: bool,
    /// The column's values are limited by a `CHECK` constraint, an exclusion constraint or partition bounds.
    pub(super) has_check: bool,
    /// The definitions of the `CHECK` constraints that involve only this column, including the constraints of its
    /// domain.
    pub checks: Vec<String>,
    pub(super) sequences: Vec<String>,
    /// The column is an input to a generated column, an expression index or a materialized view.
    pub(super) is_input: bool,
    /// The columns from which this column is generated.
    pub sources: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UniqueKey {
    pub(super) table: String,
    /// The key's columns, including those used in its expressions.
    pub(super) columns: Vec<String>,
    /// The columns in the `WHERE` of a partial index.
    pub(super) condition: Vec<String>,
    pub(super) allows_many_nulls: bool,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ForeignKey {
    pub(super) table: String,
    pub(super) parent: String,
    /// Pairs of a column of `table` and the column of `parent` that it references.
    pub(super) columns: Vec<(String, String)>,
    /// The key is `MATCH FULL`, so if one of its columns is NULL, all of them must be.
    pub(super) is_full: bool,
}

type Row = (
    String,
    String,
    String,
    String,
    Option<String>,
    String,
    bool,
    bool,
    bool,
    bool,
    bool,
    Vec<String>,
    bool,
    Vec<String>,
    Vec<String>,
);

impl Schema {
    /// Reads the tables and columns from the catalog. The session's `search_path` must have only `pg_catalog`.
    pub async fn read(session: &mut PgConnection) -> Result<Schema, Error> {
        let rows: Vec<Row> = sqlx::query_as(COLUMNS).fetch_all(&mut *session).await?;
        let sequences: Vec<(String, i64)> = sqlx::query_as(SEQUENCES).fetch_all(session).await?;
        let mut found = Schema { sequences: sequences.into_iter().collect(), ..Schema::default() };
        for row in rows {
            let (schema, name, root_schema, root_name, column, type_name, ..) = row;
            let (.., not_null, is_generated, is_enum, is_built_in, has_check, _, _, _, _) = row;
            let (.., sequences, is_input, sources, checks) = row;
            let (own, root) = (format!("{schema}.{name}"), format!("{root_schema}.{root_name}"));
            let table = found.tables.entry(root.clone()).or_default();
            if own != root {
                // A partition may have stricter constraints than its partitioned table.
                if let Some(known) =
                    table.columns.iter_mut().find(|known| Some(&known.column.name) == column.as_ref())
                {
                    known.not_null |= not_null;
                    known.has_check |= has_check;
                    known.is_input |= is_input;
                }
                found.roots.insert(own, root);
                continue;
            }
            (table.schema, table.name) = (schema, name);
            table.columns.extend(column.map(|name| Attribute {
                column: Column { name, type_name },
                not_null,
                is_generated,
                is_enum,
                is_built_in,
                has_check,
                checks,
                sequences,
                is_input,
                sources,
            }));
        }
        Ok(found)
    }

    /// If a `pg_dump` statement creates a unique or foreign key, records that key.
    pub(crate) fn add_key(&mut self, statement: &str) {
        let tokens: Vec<_> = Lexer::new(statement).filter(|token| token.class != Class::Comment).collect();
        // `pg_dump` writes keywords in upper case.
        let position = |keyword: &str| tokens.iter().position(|token| token.text == keyword);
        let Some((table, columns, rest)) = self.table_with_columns(&tokens) else {
            return;
        };
        if let Some(at) = position("REFERENCES") {
            if let Some((parent, referenced, _)) = self.table_with_columns(&tokens[at..]) {
                let columns = columns.into_iter().zip(referenced).collect();
                self.foreign_keys.insert(ForeignKey {
                    table,
                    parent,
                    columns,
                    is_full: position("FULL").is_some(),
                });
            }
        } else if position("UNIQUE").or(position("PRIMARY")).is_some() {
            let after_where = position("WHERE").map_or(&[][..], |at| &tokens[at.max(rest)..]);
            self.unique_keys.insert(UniqueKey {
                condition: self.columns_among(&table, after_where),
                allows_many_nulls: !statement.contains("NULLS NOT DISTINCT"),
                table,
                columns,
            });
        }
    }

    /// Finds the first `schema.table (…)` in the tokens. Returns the table, the columns listed in the parentheses, and
    /// the position of the closing parenthesis.
    fn table_with_columns(&self, tokens: &[Token<'_>]) -> Option<(String, Vec<String>, usize)> {
        let dot = tokens.iter().position(|token| token.is("."))?;
        let name =
            format!("{}.{}", written_name(*tokens[..dot].last()?)?, written_name(*tokens.get(dot + 1)?)?);
        let table = self.root_of(&name).to_owned();
        let start = tokens.iter().position(|token| token.is("("))?;
        let mut depth = 0;
        let length = tokens[start..].iter().position(|token| {
            depth += i32::from(token.is("(")) - i32::from(token.is(")"));
            depth == 0
        })?;
        let columns = self.columns_among(&table, &tokens[start..start + length]);
        Some((table, columns, start + length))
    }

    /// The columns of `table` that the tokens name. A name before `(` is a function, and a name after `::` is a type.
    fn columns_among(&self, table: &str, tokens: &[Token<'_>]) -> Vec<String> {
        let is_operand = |at: &usize| {
            !tokens.get(at + 1).is_some_and(|next| next.is("("))
                && !tokens[..*at].last().is_some_and(|previous| previous.is("::"))
        };
        let names = (0..tokens.len()).filter(is_operand).filter_map(|at| written_name(tokens[at]));
        names.filter(|name| self.attribute(table, name).is_some()).collect()
    }

    /// If a unique key includes generated columns, returns the columns from which they are computed.
    pub(super) fn sources_of(&self, key: &UniqueKey) -> Vec<&String> {
        let columns = key.columns.iter().filter_map(|column| self.attribute(&key.table, column));
        columns.flat_map(|known| &known.sources).collect()
    }

    pub(super) fn root_of<'a>(&'a self, table: &'a str) -> &'a str {
        self.roots.get(table).map_or(table, String::as_str)
    }

    pub(super) fn attribute(&self, table: &str, column: &str) -> Option<&Attribute> {
        self.tables.get(table)?.columns.iter().find(|known| known.column.name == column)
    }
}

impl Table {
    /// Whether Reeve uses this table to record migrations. Such a table holds no tenant data and needs no rules.
    pub(super) fn is_ledger(&self) -> bool {
        self.schema == "_reeve" && ["schema_migrations", "migration_progress"].contains(&self.name.as_str())
    }

    /// The columns whose values appear in a dump: all except the generated columns.
    pub fn stored(&self) -> impl Iterator<Item = &Attribute> {
        self.columns.iter().filter(|attribute| !attribute.is_generated)
    }
}
