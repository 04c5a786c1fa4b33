//! Suggests a masking rule for one column, and gives a reason if the user should review that rule.

use reeve_domain::backup::mask::rules::{Decimal, Fake, Noise, Rule};

use super::constraints;
use super::names::Name;
use super::relations::{Relations, Subject};
use crate::mask::noise::Capacity;
use crate::mask::schema::{Attribute, UniqueKey};
use crate::mask::types::{Kind, Type};

const SHIFT_DAYS: u32 = 180;
const NOISE_PERCENT: i32 = 5;
const KEPT: &str = "it is kept, and may say something about a person";
const KEPT_CODE: &str = "it is kept as a code or a status, and may say something about a person";
/// Words that suggest a position in a sequence. An integer column with such a name is kept if it is in a unique key.
const POSITIONS: [&str; 8] = ["year", "quarter", "month", "week", "version", "position", "line", "rank"];

/// A rule, and the reason to review it.
pub(super) type Suggestion = (Rule, Option<&'static str>);

struct Facts<'a> {
    attribute: &'a Attribute,
    name: Name,
    of_type: Type,
    keys: Vec<&'a UniqueKey>,
    is_joined: bool,
    subject: Option<Subject<'a>>,
}

/// Returns `None` if no rule is safe for the column.
pub(super) fn suggest<'a>(
    relations: &Relations<'a>,
    table: &'a str,
    subject: Option<Subject<'a>>,
    attribute: &'a Attribute,
) -> Option<Suggestion> {
    let column = &attribute.column.name;
    let facts = Facts {
        attribute,
        name: Name::new(column),
        of_type: Type::parse(&attribute.column.type_name),
        keys: relations.keys_with(table, column),
        is_joined: relations.is_joined(table, column),
        subject,
    };
    let is_listed_code = relations.is_code_key(table, column)
        || (relations.code_tables.contains(table) && !facts.is_joined && facts.name.ends_with(&["code"]));
    match facts.of_type.kind {
        Kind::Date => Some(facts.shift()),
        Kind::Uuid => Some((Rule::Hash, None)),
        Kind::Integer | Kind::Text if is_listed_code => Some((Rule::Keep, Some(KEPT_CODE))),
        Kind::Integer | Kind::Text | Kind::Bytes if facts.is_joined || facts.name.is_id() => {
            Some((Rule::Hash, None))
        }
        _ if attribute.column.type_name == "boolean" || attribute.is_enum => Some((Rule::Keep, Some(KEPT))),
        _ if facts.is_joined => None,
        Kind::Integer | Kind::Text if facts.is_code() => Some((Rule::Keep, Some(KEPT_CODE))),
        Kind::Text => Some((facts.text(relations.impersonal.contains(table)), None)),
        _ => match facts.of_type.capacity {
            Some(capacity) => facts.number(capacity),
            None => facts.blank(),
        },
    }
}

impl Facts<'_> {
    /// Whether the column holds a code or a status, judging by its constraints or its name. The name is ignored if the
    /// column alone is a unique key, because its value then identifies a row.
    fn is_code(&self) -> bool {
        let is_listed = constraints::lists_values(&self.attribute.checks, &self.attribute.column.name);
        is_listed || (self.name.is_code() && self.keys.iter().all(|key| key.columns.len() > 1))
    }

    fn shift(&self) -> Suggestion {
        let fits = |subject: &Subject| {
            let stays_unique = |key: &&UniqueKey| {
                key.columns.iter().any(|column| column == subject.column)
                    || (subject.is_person && key.columns.len() > 1)
            };
            !self.is_joined && self.keys.iter().all(stays_unique)
        };
        let subject = self.subject.filter(fits);
        let rule = Rule::Shift {
            days: SHIFT_DAYS,
            by: subject.map(|subject| subject.column.to_owned()),
            bounded: true,
        };
        let alike = "all rows are shifted by the same amount, so one known date reveals the others";
        (rule, subject.map_or(Some(alike), |subject| subject.doubt))
    }

    fn text(&self, is_impersonal: bool) -> Rule {
        let fake = self.name.fake().map(|fake| match fake {
            Fake::Name | Fake::ViName if is_impersonal => Fake::Text,
            other => other,
        });
        let fits = |fake: &Fake| {
            (self.keys.is_empty() || matches!(fake, Fake::Email | Fake::Phone))
                && self.of_type.check(&Rule::Fake(*fake)).is_ok()
        };
        match fake.filter(fits) {
            Some(fake) => Rule::Fake(fake),
            None if !self.keys.is_empty() => Rule::Hash,
            None if !self.attribute.not_null => Rule::Null,
            None if self.of_type.is_array => Rule::Constant("{}".to_owned()),
            None if self.name.is_identifier() => Rule::Hash,
            None => Rule::Fake(Fake::Text),
        }
    }

    fn number(&self, capacity: Capacity) -> Option<Suggestion> {
        let (name, is_integer) = (&self.name, self.of_type.kind == Kind::Integer);
        if !self.keys.is_empty() {
            return match is_integer {
                true if name.has(&POSITIONS) && !name.is_birth() => Some((Rule::Keep, Some(KEPT))),
                true => Some((Rule::Hash, Some("it is in a unique key, so it is hashed like an id"))),
                false => self.blank(),
            };
        }
        if name.is_identifier() && is_integer && self.attribute.not_null {
            return Some((Rule::Hash, Some("it is hashed like an id")));
        }
        if name.is_identifier() || name.is_id() || name.is_coordinate() {
            return self.blank();
        }
        if name.is_birth() && name.has(&["month", "day"]) {
            return Some((self.null_or("1"), None));
        }
        // A date can be stored as a number, such as 19840213. The word `birth` alone does not imply a date, because a
        // birth weight is a measurement.
        let is_date = name.has(&["date", "dob", "birthday", "birthdate", "ngay"]);
        if is_date && is_integer && !name.has(&["year"]) {
            return self.blank();
        }
        let (column, decimals) = (&self.attribute.column.name, capacity.decimals().unwrap_or(2));
        let (mut min, mut max) = constraints::bounds(&self.attribute.checks, column, decimals);
        let usual_max = match name.joined().as_str() {
            "quarter" => Some(4),
            "month" => Some(12),
            _ if name.has(&["percent", "percentage", "pct", "spo", "saturation"]) => Some(100),
            _ => None,
        };
        max = max.or(usual_max.map(Decimal::whole));
        let is_year = name.has(&["year", "namsinh"]);
        let noise = |min, max| Noise {
            amount: Decimal::whole(if is_year { 1 } else { NOISE_PERCENT }),
            is_percent: !is_year,
            min,
            max,
        };
        // Drop a bound that the type cannot hold: the type's own limit is stricter.
        min = min.filter(|_| capacity.check(&noise(min, None)).is_ok());
        max = max.filter(|max| capacity.check(&noise(None, Some(*max))).is_ok() && min <= Some(*max));
        let rule =
            Rule::Noise { noise: noise(min, max), by: self.subject.map(|subject| subject.column.to_owned()) };
        Some((rule, Some("it stays close to the real value")))
    }

    /// Suggests a rule that removes the value, usually by replacing it with NULL or a constant.
    fn blank(&self) -> Option<Suggestion> {
        let type_name = self.attribute.column.type_name.as_str();
        if !self.keys.is_empty() {
            let takes_null = !self.attribute.not_null && self.keys.iter().all(|key| key.allows_many_nulls);
            return match self.of_type.kind {
                Kind::Bytes => Some((Rule::Hash, None)),
                _ => takes_null.then_some((Rule::Null, None)),
            };
        }
        let constant = match type_name {
            _ if self.of_type.is_array => "{}",
            "json" | "jsonb" => {
                let hint = "the document is removed; to keep parts of it, name their paths with json";
                return Some((self.null_or("{}"), Some(hint)));
            }
            "bytea" | "tsvector" => "",
            "inet" | "cidr" => "0.0.0.0",
            "money" | "interval" => "0",
            _ if self.of_type.capacity.is_some() => "0",
            _ if type_name.starts_with("time") => "00:00",
            _ => return (!self.attribute.not_null).then_some((Rule::Null, None)),
        };
        Some((self.null_or(constant), None))
    }

    fn null_or(&self, constant: &str) -> Rule {
        match self.attribute.not_null {
            true => Rule::Constant(constant.to_owned()),
            false => Rule::Null,
        }
    }
}
