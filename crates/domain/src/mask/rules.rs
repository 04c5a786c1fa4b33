//! Masking rules: what becomes of each column's values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Of all names and constants together. The rules travel in one Raft command.
pub const BYTES_MAX: usize = 256 << 10;
pub const SHIFT_DAYS_MAX: u32 = 36_500;

/// An allowlist of tables, each named `schema.table` without quotes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rules {
    pub tables: BTreeMap<String, TableRule>,
}

/// What becomes of a table's rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TableRule {
    Empty,
    Columns(BTreeMap<String, Rule>),
}

/// What becomes of a column's values. NULL always stays NULL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Rule {
    Keep,
    Null,
    Constant(String),
    Hash,
    Fake(Fake),
    /// By 1 to `days` days in either direction, and alike for all rows with the same value in the column `by`.
    Shift {
        days: u32,
        by: Option<String>,
    },
}

/// A kind of invented value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fake {
    Name,
    FirstName,
    LastName,
    Email,
    Phone,
    Address,
    City,
    Text,
}

impl Rule {
    /// Parses the fields of a `MaskColumn`. Those that the rule does not use must be empty.
    pub fn parse(rule: &str, value: &str, days: u32, by: &str) -> Result<Rule, String> {
        let parsed = match rule {
            "keep" => Rule::Keep,
            "null" => Rule::Null,
            "hash" => Rule::Hash,
            "constant" if value.contains('\0') => return Err("a constant cannot hold a NUL".to_owned()),
            "constant" => Rule::Constant(value.to_owned()),
            "fake" => Rule::Fake(Fake::parse(value)?),
            "shift" if (1..=SHIFT_DAYS_MAX).contains(&days) => Rule::Shift {
                days,
                by: (!by.is_empty()).then(|| by.to_owned()),
            },
            "shift" => return Err(format!("shift takes 1 to {SHIFT_DAYS_MAX} days")),
            _ => return Err("the rule must be keep, null, constant, hash, fake or shift".to_owned()),
        };
        match parsed.fields() == (rule, value, days, by) {
            true => Ok(parsed),
            false => Err(format!("it has a setting that the rule {rule} does not take")),
        }
    }

    /// The inverse of [`Rule::parse`].
    pub fn fields(&self) -> (&'static str, &str, u32, &str) {
        match self {
            Rule::Keep => ("keep", "", 0, ""),
            Rule::Null => ("null", "", 0, ""),
            Rule::Hash => ("hash", "", 0, ""),
            Rule::Constant(value) => ("constant", value, 0, ""),
            Rule::Fake(fake) => ("fake", fake.as_str(), 0, ""),
            Rule::Shift { days, by } => ("shift", "", *days, by.as_deref().unwrap_or_default()),
        }
    }
}

impl Fake {
    pub const ALL: [Fake; 8] = [
        Fake::Name,
        Fake::FirstName,
        Fake::LastName,
        Fake::Email,
        Fake::Phone,
        Fake::Address,
        Fake::City,
        Fake::Text,
    ];

    fn parse(name: &str) -> Result<Fake, String> {
        let found = Fake::ALL.into_iter().find(|fake| fake.as_str() == name);
        found.ok_or_else(|| format!("fake takes one of {}", Fake::ALL.map(Fake::as_str).join(", ")))
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Fake::Name => "name",
            Fake::FirstName => "first_name",
            Fake::LastName => "last_name",
            Fake::Email => "email",
            Fake::Phone => "phone",
            Fake::Address => "address",
            Fake::City => "city",
            Fake::Text => "text",
        }
    }
}

impl Rules {
    /// Whether a copy with these rules would be a plain one.
    pub fn keep_everything(&self) -> bool {
        matches!(self.counts(), (_, 0, 0))
    }

    /// For the audit log.
    pub fn summary(&self) -> String {
        let (kept, masked, empty) = self.counts();
        format!("{masked} columns masked, {kept} kept, {empty} tables empty")
    }

    /// The kept columns, the masked columns and the empty tables.
    fn counts(&self) -> (usize, usize, usize) {
        let (mut kept, mut masked, mut empty) = (0, 0, 0);
        for table in self.tables.values() {
            match table {
                TableRule::Empty => empty += 1,
                TableRule::Columns(columns) => {
                    let here = columns.values().filter(|rule| **rule == Rule::Keep).count();
                    kept += here;
                    masked += columns.len() - here;
                }
            }
        }
        (kept, masked, empty)
    }
}
