//! Decides whether a masking rule can be used with a PostgreSQL type.

use reeve_domain::backup::mask::rules::{Fake, Rule};

use super::fake::EMAIL_CHARS_MAX;
use super::noise::Capacity;

/// A `numeric` needs at least this many digits to be hashed as an integer, because even a small integer can hash to
/// 9,999.
const NUMERIC_DIGITS_MIN: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Integer,
    Text,
    Uuid,
    Bytes,
    Date,
    Json,
    Other,
}

/// A column's type, or the element type of an array.
#[derive(Clone, Copy, Debug)]
pub(super) struct Type {
    pub(super) kind: Kind,
    /// The maximum length of a text type, in characters.
    pub(super) length: Option<usize>,
    /// `None` if the type is not numeric.
    pub(super) capacity: Option<Capacity>,
    pub(super) is_array: bool,
}

impl Type {
    /// Parses a type name as `format_type` prints it.
    pub(super) fn parse(name: &str) -> Type {
        let element = name.strip_suffix("[]");
        let element_name = element.unwrap_or(name);
        let (base, rest) = element_name.split_once('(').unwrap_or((element_name, ""));
        let modifier = rest.split(')').next().unwrap_or_default();
        let whole_digits = modifier.strip_suffix(",0").and_then(|digits| digits.parse::<usize>().ok());
        let kind = match base {
            _ if element_name.ends_with("[]") => Kind::Other,
            "smallint" | "integer" | "bigint" => Kind::Integer,
            "numeric" if whole_digits.is_some_and(|digits| digits >= NUMERIC_DIGITS_MIN) => Kind::Integer,
            "text" | "character varying" | "character" | "bpchar" | "citext" => Kind::Text,
            _ if base.ends_with(".citext") => Kind::Text,
            "uuid" => Kind::Uuid,
            "bytea" => Kind::Bytes,
            "date" | "timestamp" | "timestamp with time zone" | "timestamp without time zone" => Kind::Date,
            "json" | "jsonb" => Kind::Json,
            _ => Kind::Other,
        };
        let fixed = modifier.split_once(',').and_then(|(precision, scale)| {
            let (precision, scale) = (precision.parse().ok()?, scale.parse().ok()?);
            Some(Capacity::Fixed { precision, scale })
        });
        let capacity = match base {
            _ if element_name.ends_with("[]") => None,
            "smallint" => Some(Capacity::Whole(i16::MAX.into())),
            "integer" => Some(Capacity::Whole(i32::MAX.into())),
            "bigint" => Some(Capacity::Whole(i64::MAX)),
            "real" => Some(Capacity::Float(f32::MAX.into())),
            "double precision" => Some(Capacity::Float(f64::MAX)),
            "numeric" => fixed.or(Some(Capacity::Unlimited)),
            _ => None,
        };
        Type {
            kind,
            length: modifier.parse().ok().filter(|_| kind == Kind::Text),
            capacity,
            is_array: element.is_some(),
        }
    }

    /// Checks that a rule fits the type. The error gives the reason.
    pub(super) fn check(&self, rule: &Rule) -> Result<(), String> {
        let has_less_than = |chars: usize| self.length.is_some_and(|length| length < chars);
        let why = match (rule, self.kind) {
            (Rule::Constant(value), _) if !self.is_array && has_less_than(value.chars().count()) => {
                "the constant is longer than that type allows".to_owned()
            }
            (Rule::Hash, Kind::Date | Kind::Json | Kind::Other) => {
                "hash takes integers, text, uuid and bytea".to_owned()
            }
            (Rule::Fake(Fake::Email), Kind::Text) if has_less_than(EMAIL_CHARS_MAX) => {
                format!("a fake e-mail address needs {EMAIL_CHARS_MAX} characters; use hash")
            }
            (Rule::Fake(_), kind) if kind != Kind::Text => "fake takes text".to_owned(),
            (Rule::Shift { .. }, kind) if kind != Kind::Date => "shift takes dates and timestamps".to_owned(),
            (Rule::Noise { noise, .. }, _) => {
                let capacity = self.capacity.ok_or("noise takes integers, numeric and floats")?;
                return Ok(capacity.check(noise)?);
            }
            (Rule::Json { .. }, kind) if kind != Kind::Json => "json takes json and jsonb".to_owned(),
            _ => return Ok(()),
        };
        Err(why)
    }
}
