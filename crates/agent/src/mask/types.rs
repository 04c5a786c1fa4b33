//! Decides which rules fit which of PostgreSQL's types.

use reeve_domain::mask::rules::{Fake, Rule};

use super::fake::EMAIL_CHARS_MAX;

/// The digits of the narrowest band of integers.
const NUMERIC_DIGITS_MIN: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Integer,
    Text,
    Uuid,
    Bytes,
    Date,
    Other,
}

/// A type, or for an array that of its elements.
#[derive(Clone, Copy, Debug)]
pub(super) struct Type {
    pub(super) kind: Kind,
    /// Of text, in characters.
    pub(super) length: Option<usize>,
    pub(super) is_array: bool,
}

impl Type {
    /// Reads what `format_type` prints.
    pub(super) fn parse(name: &str) -> Type {
        let element = name.strip_suffix("[]");
        let element_name = element.unwrap_or(name);
        let (base, rest) = element_name.split_once('(').unwrap_or((element_name, ""));
        let modifier = rest.split(')').next().unwrap_or_default();
        let whole_digits = modifier
            .strip_suffix(",0")
            .and_then(|digits| digits.parse::<usize>().ok());
        let kind = match base {
            _ if element_name.ends_with("[]") => Kind::Other,
            "smallint" | "integer" | "bigint" => Kind::Integer,
            "numeric" if whole_digits.is_some_and(|digits| digits >= NUMERIC_DIGITS_MIN) => Kind::Integer,
            "text" | "character varying" | "character" | "bpchar" | "citext" => Kind::Text,
            _ if base.ends_with(".citext") => Kind::Text,
            "uuid" => Kind::Uuid,
            "bytea" => Kind::Bytes,
            "date" | "timestamp" | "timestamp with time zone" | "timestamp without time zone" => Kind::Date,
            _ => Kind::Other,
        };
        Type {
            kind,
            length: modifier.parse().ok().filter(|_| kind == Kind::Text),
            is_array: element.is_some(),
        }
    }

    /// Says why a rule does not fit.
    pub(super) fn check(&self, rule: &Rule) -> Result<(), String> {
        let has_less_than = |chars: usize| self.length.is_some_and(|length| length < chars);
        let why = match (rule, self.kind) {
            (Rule::Constant(value), _) if !self.is_array && has_less_than(value.chars().count()) => {
                "the constant is longer".to_owned()
            }
            (Rule::Hash, Kind::Date | Kind::Other) => "hash takes integers, text, uuid and bytea".to_owned(),
            (Rule::Fake(Fake::Email), Kind::Text) if has_less_than(EMAIL_CHARS_MAX) => {
                format!("a fake e-mail address needs {EMAIL_CHARS_MAX} characters; use hash")
            }
            (Rule::Fake(_), kind) if kind != Kind::Text => "fake takes text".to_owned(),
            (Rule::Shift { .. }, kind) if kind != Kind::Date => "shift takes dates and timestamps".to_owned(),
            _ => return Ok(()),
        };
        Err(why)
    }
}
