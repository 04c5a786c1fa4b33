//! Masks a tenant's values according to the rules of a masked copy, export or change stream.
//!
//! A result depends only on the key, the rule and the value, so equal values stay equal across tables and types. This
//! module's error messages never quote a value.

mod array;
pub(crate) mod check;
mod dates;
pub mod draft;
mod fake;
mod json;
mod keyed;
mod noise;
mod rows;
pub(crate) mod schema;
#[cfg(test)]
mod tests;
mod types;

use std::fmt;

use reeve_convert as convert;
use reeve_domain::backup::mask::rules::{Fake, Rule, Rules, TableRule};
use reeve_proto::v1;

use self::keyed::Key;
use self::types::{Kind, Type};
use crate::error::Error;

/// A column of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// The type as `format_type` prints it, such as `character varying(20)[]`. For a domain, this is the base type.
    pub type_name: String,
}

/// A set of masking rules, with the secret key that they use.
pub struct Masker {
    rules: Rules,
    key: Key,
}

/// Masks the values of one table. Columns are identified by their position.
pub struct TableMasker {
    table: String,
    key: Key,
    /// `None`: the table is left empty.
    columns: Option<Vec<ColumnMasker>>,
}

struct ColumnMasker {
    name: String,
    rule: Rule,
    of_type: Type,
    /// The position of the column that determines how far a date or a number is shifted.
    by: Option<usize>,
    /// The paths within the document, if the column has a `json` rule.
    paths: Option<json::Node>,
}

/// The reasons why a set of rules cannot be used. Columns are named `schema.table.column`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems {
    pub without_rule: Vec<String>,
    /// One sentence for each rule that does not fit the schema.
    pub unfit: Vec<String>,
}

impl Masker {
    /// The key is a secret of any length.
    pub fn new(rules: &v1::MaskRules, key: &[u8]) -> Result<Masker, Error> {
        let rules = convert::mask::rules_from_wire("rules", rules);
        Ok(Masker {
            rules: rules.map_err(|error| Error::permanent("MASK_RULES", error))?,
            key: Key::derive(key),
        })
    }

    /// Whether two maskers have the same rules for `table`, which is given as `schema.table`. A column is ignored
    /// unless both maskers have a rule for it.
    pub fn agrees_with(&self, other: &Masker, table: &str) -> bool {
        match (self.rules.tables.get(table), other.rules.tables.get(table)) {
            (Some(TableRule::Columns(own)), Some(TableRule::Columns(others))) => {
                own.iter().all(|(column, rule)| others.get(column).is_none_or(|other| other == rule))
            }
            (own, others) => own == others || own.is_none() || others.is_none(),
        }
    }

    /// Whether the second column's rule reveals more of a value than the first column's rule. Each argument is a pair
    /// of `schema.table` and a column name.
    pub fn shows_more(&self, (table, column): (&str, &str), (other_table, other): (&str, &str)) -> bool {
        let rule = |table: &str, column: &str| match self.rules.tables.get(table)? {
            TableRule::Columns(rules) => rules.get(column),
            TableRule::Empty => Some(&Rule::Null),
        };
        match (rule(table, column), rule(other_table, other)) {
            (None | Some(Rule::Keep), _) | (_, None) => false,
            (_, Some(Rule::Null | Rule::Constant(_) | Rule::Hash | Rule::Fake(_))) => false,
            (first, second) => first != second,
        }
    }

    /// The masker for one table. For a partition, pass the name of its partitioned table. Rules for columns that are
    /// not in `columns` are ignored.
    pub fn table(&self, schema: &str, name: &str, columns: &[Column]) -> Result<TableMasker, Problems> {
        let table = format!("{schema}.{name}");
        let rules = match self.rules.tables.get(&table) {
            Some(TableRule::Empty) => {
                return Ok(TableMasker { table, key: self.key, columns: None });
            }
            Some(TableRule::Columns(rules)) => Some(rules),
            None => None,
        };
        let (mut problems, mut maskers) = (Problems::default(), Vec::new());
        for column in columns {
            let label = format!("{table}.{}", column.name);
            match rules.and_then(|rules| rules.get(&column.name)) {
                Some(rule) => match ColumnMasker::new(column, rule, columns) {
                    Ok(masker) => maskers.push(masker),
                    Err(why) => problems.unfit.push(format!("{label}: {why}")),
                },
                None => problems.without_rule.push(label),
            }
        }
        problems.into_result().map(|()| TableMasker { table, key: self.key, columns: Some(maskers) })
    }
}

impl TableMasker {
    /// Whether all rows of the table are omitted.
    pub fn is_left_empty(&self) -> bool {
        self.columns.is_none()
    }

    /// The position of the column that determines how far the value at `position` is shifted.
    pub fn subject_of(&self, position: usize) -> Option<usize> {
        self.columns.as_ref()?.get(position)?.by
    }

    /// Masks the value at `position` in `row`. The row holds every column's unmasked value as text, with `None` for
    /// NULL.
    pub fn mask(&self, position: usize, row: &[Option<&str>]) -> Result<Option<String>, Error> {
        let column = self.columns.as_ref().and_then(|columns| columns.get(position));
        let (Some(column), Some(Some(value))) = (column, row.get(position)) else {
            return Ok(None);
        };
        if column.rule == Rule::Null {
            return Ok(None);
        }
        let subject = column.by.and_then(|by| *row.get(by)?);
        let mut masked = String::new();
        self.write(column, value, subject.unwrap_or_default(), &mut masked)?;
        Ok(Some(masked))
    }

    /// Appends the masked value, for any rule except `null`.
    fn write(
        &self,
        column: &ColumnMasker,
        value: &str,
        subject: &str,
        out: &mut String,
    ) -> Result<(), Error> {
        let one = |value: &str, out: &mut String| match &column.paths {
            Some(paths) => paths.write(&self.key, value, subject, out),
            None => write_value(&self.key, &column.rule, &column.of_type, value, subject, out),
        };
        let written = match &column.rule {
            Rule::Keep | Rule::Null | Rule::Constant(_) => one(value, out),
            _ if column.of_type.is_array => array::map(value, out, one),
            _ => one(value, out),
        };
        written.ok_or_else(|| {
            let (table, name, rule) = (&self.table, &column.name, column.rule.fields().0);
            let why = format!(
                "{table}.{name} has a value that the rule {rule} cannot handle; give it another rule"
            );
            Error::permanent("MASK_RULES", why)
        })
    }
}

impl ColumnMasker {
    fn new(column: &Column, rule: &Rule, all: &[Column]) -> Result<ColumnMasker, String> {
        let of_type = Type::parse(&column.type_name);
        of_type.check(rule).map_err(|why| format!("it is {}, and {why}", column.type_name))?;
        let position = |by: &str| {
            let position = all.iter().position(|other| other.name == by);
            position
                .ok_or_else(|| format!("it is shifted by {by}, which is not a stored column of its table"))
        };
        Ok(ColumnMasker {
            name: column.name.clone(),
            rule: rule.clone(),
            of_type,
            by: rule.by().map(position).transpose()?,
            paths: match rule {
                Rule::Json { paths, .. } => Some(json::Node::new(paths)),
                _ => None,
            },
        })
    }
}

/// Masks one column value, array element or JSON scalar. Returns `None` if the value cannot be parsed as its type.
fn write_value(
    key: &Key,
    rule: &Rule,
    of_type: &Type,
    value: &str,
    subject: &str,
    out: &mut String,
) -> Option<()> {
    match (rule, of_type.kind) {
        (Rule::Keep, _) => out.push_str(value),
        (Rule::Null | Rule::Json { .. }, _) => return None,
        (Rule::Constant(constant), _) => out.push_str(constant),
        (Rule::Hash, Kind::Integer) => key.integer(value, out)?,
        (Rule::Hash, Kind::Uuid) => key.uuid(value, out),
        (Rule::Hash, Kind::Bytes) => key.bytes(value, out)?,
        (Rule::Hash, _) => key.text(value, out),
        (Rule::Fake(Fake::Phone), _) => fake::phone(key, value, out),
        (Rule::Fake(kind), _) => fake::write(key, *kind, value, of_type.length, out),
        (Rule::Shift { bounded: true, .. }, _) if dates::is_placeholder(value) => out.push_str(value),
        (Rule::Shift { days, .. }, _) => dates::shift(value, key.offset(subject, *days), out)?,
        (Rule::Noise { noise, .. }, _) => noise::write(key, noise, of_type.capacity?, value, subject, out)?,
    }
    Some(())
}

impl Problems {
    /// One sentence for each problem.
    pub fn lines(&self) -> Vec<String> {
        let missing = self.without_rule.iter().map(|column| format!("{column} has no rule"));
        let mut seen = std::collections::BTreeSet::new();
        missing.chain(self.unfit.iter().filter(|why| seen.insert(*why)).cloned()).collect()
    }

    pub(crate) fn into_result(self) -> Result<(), Problems> {
        match self == Problems::default() {
            true => Ok(()),
            false => Err(self),
        }
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().join("; "))
    }
}

impl From<Problems> for Error {
    fn from(problems: Problems) -> Error {
        Error::permanent("MASK_RULES", problems)
    }
}
