//! Checks masking rules against a schema's columns, unique keys and foreign keys, before any row is masked.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::backup::mask::rules::{Fake, Rule, TableRule};
use sqlx::PgConnection;

use super::schema::{ForeignKey, Schema, Table, UniqueKey};
use super::types::{Kind, Type};
use super::{Column, Masker, Problems, TableMasker, keyed};
use crate::error::{Error, sqlstate_of};
use crate::identifiers::{literal, tenants_own};

/// The result of a check.
#[derive(Debug, Default)]
pub struct Checked {
    pub problems: Problems,
    /// Masked columns whose constraints can be checked only by loading the masked rows.
    pub unchecked: BTreeSet<String>,
}

impl Masker {
    /// Adds rules that leave Reeve's migration ledger tables unmasked, and then checks all rules.
    pub fn check(&mut self, schema: &Schema) -> Checked {
        let mut checked = Checked::default();
        for (name, table) in schema.tables.iter().filter(|(_, table)| table.is_ledger()) {
            let kept = table.stored().map(|stored| (stored.column.name.clone(), Rule::Keep));
            if self.rules.tables.insert(name.clone(), TableRule::Columns(kept.collect())).is_some() {
                checked
                    .problems
                    .unfit
                    .push(format!("{name} belongs to Reeve and is never masked; remove its rules"));
            }
        }
        for name in self.rules.tables.keys().filter(|name| !schema.tables.contains_key(*name)) {
            checked.problems.unfit.push(match schema.roots.get(name) {
                Some(root) => format!("{name} is a partition, and follows the rules of {root}"),
                None => format!("{name} has rules, but there is no such table"),
            });
        }
        for (name, table) in &schema.tables {
            self.check_table(name, table, &mut checked);
        }
        for key in &schema.unique_keys {
            self.check_unique(schema, key, &mut checked);
        }
        for key in &schema.foreign_keys {
            self.check_reference(schema, key, &mut checked);
        }
        checked
    }

    /// Checks each constant by asking PostgreSQL to cast it to its column's base type. The tenant's own functions are
    /// not called.
    pub(crate) async fn check_constants(
        &self,
        schema: &Schema,
        session: &mut PgConnection,
        checked: &mut Checked,
    ) -> Result<(), Error> {
        for (name, table) in &schema.tables {
            for attribute in &table.columns {
                let Column { name: column, type_name } = &attribute.column;
                let Some(Rule::Constant(value)) = self.rule(name, column) else {
                    continue;
                };
                if !(attribute.is_built_in || attribute.is_enum) {
                    checked.unchecked.insert(format!("{name}.{column}"));
                    continue;
                }
                let value = literal(&value.replace('\\', "\\\\"));
                let cast = tenants_own(format!("SELECT E{value}::{type_name} IS NULL"));
                match sqlx::raw_sql(cast).execute(&mut *session).await {
                    Ok(_) => {}
                    Err(error) if sqlstate_of(&error).is_some_and(|code| code.starts_with(['2', '4'])) => {
                        let why =
                            format!("{name}.{column}: the constant is not a value of the type {type_name}");
                        checked.problems.unfit.push(why);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// The masker for the rows of a table or a partition. `names` are the columns that the dump lists for that table.
    pub(crate) fn for_rows(
        &self,
        schema: &Schema,
        table: &str,
        names: &[String],
    ) -> Result<TableMasker, Problems> {
        let root = schema.root_of(table);
        let Some(known) = schema.tables.get(root) else {
            return Err(Problems {
                without_rule: Vec::new(),
                unfit: vec![format!("{table} is in the dump, but its definition could not be read")],
            });
        };
        let column = |name: &String| Column {
            name: name.clone(),
            type_name: schema
                .attribute(root, name)
                .map(|known| known.column.type_name.clone())
                .unwrap_or_default(),
        };
        self.table(&known.schema, &known.name, &names.iter().map(column).collect::<Vec<_>>())
    }

    /// The sequences that fill hashed columns, each with its maximum value.
    pub(crate) fn hashed_sequences<'a>(&self, schema: &'a Schema) -> BTreeMap<&'a str, i64> {
        let mut sequences = BTreeMap::new();
        for (name, table) in &schema.tables {
            let hashed = table.stored().filter(|stored| {
                self.rule(name, &stored.column.name) == Some(&Rule::Hash)
                    && Type::parse(&stored.column.type_name).kind == Kind::Integer
            });
            let names = hashed.flat_map(|stored| &stored.sequences);
            sequences.extend(names.filter_map(|name| Some((name.as_str(), *schema.sequences.get(name)?))));
        }
        sequences
    }

    fn rule(&self, table: &str, column: &str) -> Option<&Rule> {
        match self.rules.tables.get(table)? {
            TableRule::Columns(rules) => rules.get(column),
            TableRule::Empty => None,
        }
    }

    fn is_empty(&self, table: &str) -> bool {
        self.rules.tables.get(table) == Some(&TableRule::Empty)
    }

    fn check_table(&self, name: &str, table: &Table, checked: &mut Checked) {
        let stored: Vec<Column> = table.stored().map(|stored| stored.column.clone()).collect();
        if let Err(problems) = self.table(&table.schema, &table.name, &stored) {
            checked.problems.without_rule.extend(problems.without_rule);
            checked.problems.unfit.extend(problems.unfit);
        }
        let Some(TableRule::Columns(rules)) = self.rules.tables.get(name) else {
            return;
        };
        for (column, rule) in rules {
            let why = match table.columns.iter().find(|known| known.column.name == *column) {
                None => "there is no such column",
                Some(known) if known.is_generated => {
                    "it is generated from the masked values, so it cannot have a rule"
                }
                Some(known) if known.not_null && *rule == Rule::Null => "it is NOT NULL; use a constant",
                Some(known) => {
                    if (known.has_check || known.is_input) && *rule != Rule::Keep {
                        checked.unchecked.insert(format!("{name}.{column}"));
                    }
                    continue;
                }
            };
            checked.problems.unfit.push(format!("{name}.{column}: {why}"));
        }
    }

    fn check_unique(&self, schema: &Schema, key: &UniqueKey, checked: &mut Checked) {
        let (table, columns) = (&key.table, &key.columns);
        let rule_of = |column: &String| self.rule(table, column);
        if self.is_empty(table)
            || (key.allows_many_nulls && columns.iter().any(|c| rule_of(c) == Some(&Rule::Null)))
        {
            return;
        }
        for column in columns {
            let label = format!("{table}.{column}");
            match rule_of(column) {
                Some(Rule::Keep | Rule::Hash | Rule::Fake(Fake::Email | Fake::Phone)) => {}
                Some(Rule::Shift { by, .. }) if by.as_ref().is_none_or(|by| by != column && columns.contains(by)) => {}
                // The shift could make two dates equal, but the key's other columns usually keep the rows distinct.
                // For example, a partitioned table often has a key of an id and a date.
                Some(Rule::Shift { .. }) if columns.len() > 1 => drop(checked.unchecked.insert(label)),
                Some(_) => checked.problems.unfit.push(format!(
                    "{label}: it is in a unique key, and its rule can give two rows the same value; use hash, a fake \
                     email or phone, or a shift without `by`"
                )),
                None => {}
            }
        }
        for source in schema.sources_of(key) {
            match rule_of(source) {
                Some(Rule::Fake(Fake::Email | Fake::Phone)) => {}
                Some(Rule::Constant(_) | Rule::Fake(_) | Rule::Noise { .. }) => checked.problems.unfit.push(format!(
                    "{table}.{source}: a column of a unique key is generated from it, and its rule can give two \
                     rows the same value; use hash, or a fake email or phone"
                )),
                _ => {}
            }
        }
        let masked = key.condition.iter().filter(|column| rule_of(column) != Some(&Rule::Keep));
        checked.unchecked.extend(masked.map(|column| format!("{table}.{column}")));
    }

    fn check_reference(&self, schema: &Schema, key: &ForeignKey, checked: &mut Checked) {
        let (table, parent) = (&key.table, &key.parent);
        let is_null = |(column, _): &(String, String)| self.rule(table, column) == Some(&Rule::Null);
        if self.is_empty(table) {
            return;
        }
        if let Some((column, _)) = key.columns.iter().find(|pair| is_null(pair)) {
            if key.is_full && !key.columns.iter().all(is_null) {
                checked.problems.unfit.push(format!(
                    "{table}.{column}: its foreign key to {parent} is MATCH FULL, so use null for all of the key's \
                     columns or for none"
                ));
            }
            return;
        }
        for (column, referenced) in &key.columns {
            let label = format!("{table}.{column}");
            let is_generated =
                |table: &str, column: &str| schema.attribute(table, column).is_some_and(|a| a.is_generated);
            let why = match (self.rule(table, column), self.rule(parent, referenced)) {
                _ if self.is_empty(parent) => {
                    format!("which is left empty; use null, or leave {table} empty too")
                }
                (Some(own), Some(other)) if !keeps_joining(key, own, other) => {
                    "so both need the same rule".to_owned()
                }
                _ if is_generated(table, column) || is_generated(parent, referenced) => {
                    checked.unchecked.insert(label);
                    continue;
                }
                _ => continue,
            };
            checked.problems.unfit.push(format!("{label}: it references {parent}.{referenced}, {why}"));
        }
    }
}

/// Whether a column and the column that it references still have equal values after masking. A shift rule with `by`
/// derives its offset from another column. Two dates shifted in this way stay equal only if the foreign key also links
/// their `by` columns.
fn keeps_joining(key: &ForeignKey, own: &Rule, other: &Rule) -> bool {
    match (own, other) {
        (
            Rule::Shift { days, by: Some(by), bounded },
            Rule::Shift { days: other_days, by: Some(other_by), bounded: other_bounded },
        ) => {
            (days, bounded) == (other_days, other_bounded)
                && key.columns.contains(&(by.clone(), other_by.clone()))
        }
        _ => own == other,
    }
}

/// Raises the value in a dump's `setval` statement, so that the sequence continues above every hashed id. New ids then
/// cannot collide with hashed ids.
pub(crate) fn raise_sequence(statement: &str, highest: i64) -> Option<String> {
    let (name, value) = statement.rsplit_once(", ")?.0.rsplit_once(", ")?;
    let value: u64 = value.parse().ok()?;
    let raised = keyed::band(value, false).1.min(u64::try_from(highest).ok()?);
    Some(format!("{name}, {raised}, true);\n"))
}
