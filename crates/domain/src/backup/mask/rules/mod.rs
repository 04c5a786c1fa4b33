//! Masking rules, which define how each column's values are masked.

mod noise;
mod paths;

use crate::audit::detail;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::noise::{Decimal, Noise};
pub use self::paths::Paths;

/// The limit on the total size of all names and constants, enough for about 80,000 columns. The rules must fit in one
/// Raft command, and in one message of at most 4 MiB to the agent.
pub const BYTES_MAX: usize = 3 << 20;
pub const SHIFT_DAYS_MAX: u32 = 36_500;
/// A `shift` rule with this `value` leaves placeholder dates, such as 9999-12-31, unchanged.
const BOUNDED: &str = "bounded";

/// An allowlist of tables, each named `schema.table` without quotes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rules {
    pub tables: BTreeMap<String, TableRule>,
}

/// How a table's rows are masked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TableRule {
    Empty,
    Columns(BTreeMap<String, Rule>),
}

/// How a column's values are masked. NULL always stays NULL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Rule {
    Keep,
    Null,
    Constant(String),
    Hash,
    Fake(Fake),
    /// Moves a date by 1 to `days` days in either direction. If two rows have the same value in column `by`, their
    /// dates move by the same amount.
    Shift {
        days: u32,
        by: Option<String>,
        /// Leaves placeholders such as 9999-12-31 unchanged, so that no date moves outside the range that drivers can
        /// read.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        bounded: bool,
    },
    /// Adds noise to a number. Two rows get the same noise only if they have the same number and the same value in
    /// column `by`.
    Noise {
        noise: Noise,
        by: Option<String>,
    },
    /// An allowlist of paths in a JSON document, each with a rule. `by` applies to every `shift` and `noise` rule in
    /// `paths`.
    Json {
        paths: Paths,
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
    ViName,
    ViFirstName,
    ViLastName,
}

impl Rule {
    /// Parses the fields of a `MaskColumn`. Fields that the rule does not use must be empty.
    ///
    /// Settings that are newer than release 0.2 use new values in the existing fields, instead of new fields. A node
    /// of release 0.2 would silently ignore a new field, but it refuses a rule with an unknown value.
    pub fn parse(rule: &str, value: &str, days: u32, by: &str) -> Result<Rule, String> {
        let subject = (!by.is_empty()).then(|| by.to_owned());
        let parsed = match rule {
            "keep" => Rule::Keep,
            "null" => Rule::Null,
            "hash" => Rule::Hash,
            "constant" if value.contains('\0') => return Err("a constant cannot hold a NUL".to_owned()),
            "constant" => Rule::Constant(value.to_owned()),
            "fake" => Rule::Fake(Fake::parse(value)?),
            "shift" if (1..=SHIFT_DAYS_MAX).contains(&days) => {
                Rule::Shift { days, by: subject, bounded: value == BOUNDED }
            }
            "shift" => return Err(format!("shift takes 1 to {SHIFT_DAYS_MAX} days")),
            "noise" => Rule::Noise { noise: Noise::parse(value)?, by: subject },
            "json" => Rule::Json { paths: paths::parse(value)?, by: subject },
            _ => {
                let why = "the rule must be keep, null, constant, hash, fake, shift, noise or json";
                return Err(why.to_owned());
            }
        };
        let (_, used_value, used_days, used_by) = parsed.fields();
        match (used_value.is_empty(), used_days, used_by) == (value.is_empty(), days, by) {
            true => Ok(parsed),
            false => Err(format!("it has a setting that the rule {rule} does not take")),
        }
    }

    /// The inverse of [`Rule::parse`].
    pub fn fields(&self) -> (&'static str, String, u32, &str) {
        let (rule, value, days) = match self {
            Rule::Keep => ("keep", String::new(), 0),
            Rule::Null => ("null", String::new(), 0),
            Rule::Hash => ("hash", String::new(), 0),
            Rule::Constant(value) => ("constant", value.clone(), 0),
            Rule::Fake(fake) => ("fake", fake.as_str().to_owned(), 0),
            Rule::Shift { days, bounded, .. } => {
                ("shift", if *bounded { BOUNDED } else { "" }.to_owned(), *days)
            }
            Rule::Noise { noise, .. } => ("noise", noise.to_string(), 0),
            Rule::Json { paths, .. } => ("json", paths::text(paths), 0),
        };
        (rule, value, days, self.by().unwrap_or_default())
    }

    /// The column whose value determines how much a date is shifted, or how much noise a number gets.
    pub fn by(&self) -> Option<&str> {
        match self {
            Rule::Shift { by, .. } | Rule::Noise { by, .. } | Rule::Json { by, .. } => by.as_deref(),
            Rule::Keep | Rule::Null | Rule::Constant(_) | Rule::Hash | Rule::Fake(_) => None,
        }
    }

    /// Whether the rule may leave a value unchanged. Noise can be too small to change a number. A JSON document is
    /// unchanged if the rule keeps every path that occurs in the document.
    fn may_keep_all(&self) -> bool {
        match self {
            Rule::Keep | Rule::Noise { .. } => true,
            Rule::Json { paths, .. } => paths.values().all(Rule::may_keep_all),
            Rule::Null | Rule::Constant(_) | Rule::Hash | Rule::Fake(_) | Rule::Shift { .. } => false,
        }
    }
}

impl Fake {
    pub const ALL: [Fake; 11] = [
        Fake::Name,
        Fake::FirstName,
        Fake::LastName,
        Fake::Email,
        Fake::Phone,
        Fake::Address,
        Fake::City,
        Fake::Text,
        Fake::ViName,
        Fake::ViFirstName,
        Fake::ViLastName,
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
            Fake::ViName => "vi_name",
            Fake::ViFirstName => "vi_first_name",
            Fake::ViLastName => "vi_last_name",
        }
    }
}

impl Rules {
    /// Whether these rules might leave all data unmasked.
    pub fn keep_everything(&self) -> bool {
        self.tables.values().all(|table| match table {
            TableRule::Empty => false,
            TableRule::Columns(columns) => columns.values().all(Rule::may_keep_all),
        })
    }

    /// Describes the rules for the audit log.
    pub fn summary(&self) -> String {
        let (kept, masked, empty) = self.counts();
        detail::of_mask(masked, kept, empty)
    }

    /// Counts the kept columns, the masked columns and the emptied tables.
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
