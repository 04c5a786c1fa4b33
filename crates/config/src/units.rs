//! Parses durations and sizes that are written with a unit.
//!
//! A value is converted to the unit that appears in the name of its key. A new numeric key therefore needs no code
//! here.
//!
//! | Key | Also accepted |
//! |---|---|
//! | `every_ms`, `every_s` | `every = "90d"` |
//! | `keep_ms`, if `keep` is another setting | `keep_for = "30d"` |
//! | `reserve_mb` | `reserve = "64MB"` |
//! | `request_bytes`, `request_bytes_total` | `request_bytes = "1MB"` |
//! | `mb_per_s` | `mb_per_s = "8MB/s"` |

use figment::value::Value;
use jiff::{Span, SpanRelativeTo};

#[derive(Clone, Copy)]
enum Unit {
    Milliseconds,
    Seconds,
    Bytes,
    Megabytes,
    MegabytesPerSecond,
}

/// Converts a duration or size to its canonical key and a number, such as `every = "2s"` to `every_ms = 2000`. Any
/// other setting is returned unchanged. `table` holds the defaults of the table that contains the key.
pub(crate) fn convert(
    written: &str,
    value: Value,
    table: &serde_json::Value,
) -> Result<(String, Value), String> {
    let mut names = table.as_object().into_iter().flat_map(|table| table.keys());
    let name = names.find(|name| *name == written || short_name(name, table).as_deref() == Some(written));
    let Some((name, unit)) = name.and_then(|name| Some((name, Unit::of(name, table)?))) else {
        return Ok((written.to_owned(), value));
    };
    let value = match value.as_str() {
        Some(text) => Value::from(unit.parse(text.trim())?),
        // A number without a unit is accepted if the key names the unit. Zero is always accepted, because it is the
        // same in every unit.
        None if name == written || value.deserialize::<u64>() == Ok(0) => value,
        None => return Err(unit.expected()),
    };
    Ok((name.clone(), value))
}

/// The spelling of a key without its unit, such as `every` for `every_ms`. `None` if there is no such spelling.
pub(crate) fn short_name(name: &str, table: &serde_json::Value) -> Option<String> {
    let (stem, _) = name.rsplit_once('_')?;
    let is_free = table.get(stem).is_none();
    match Unit::of(name, table)? {
        Unit::Milliseconds | Unit::Seconds | Unit::Megabytes if is_free => Some(stem.to_owned()),
        Unit::Milliseconds | Unit::Seconds => Some(format!("{stem}_for")),
        _ => None,
    }
}

impl Unit {
    fn of(name: &str, table: &serde_json::Value) -> Option<Unit> {
        // Only numeric settings have a unit. A null default counts too, because an optional number defaults to null.
        table.get(name).filter(|default| default.is_number() || default.is_null())?;
        let words: Vec<&str> = name.split('_').collect();
        match words[..] {
            [.., "mb", "per", "s"] => Some(Unit::MegabytesPerSecond),
            [.., "per", "s"] => None,
            [_, .., "ms"] => Some(Unit::Milliseconds),
            [_, .., "s"] => Some(Unit::Seconds),
            [_, .., "mb"] => Some(Unit::Megabytes),
            _ => words.contains(&"bytes").then_some(Unit::Bytes),
        }
    }

    fn parse(self, text: &str) -> Result<u64, String> {
        if text == "0" {
            return Ok(0);
        }
        let (amount, step, steps) = match self {
            Unit::Milliseconds => (nanoseconds(text), 1_000_000, "milliseconds"),
            Unit::Seconds => (nanoseconds(text), 1_000_000_000, "seconds"),
            Unit::Bytes => (bytes(text), 1, "bytes"),
            Unit::Megabytes => (bytes(text), 1 << 20, "megabytes"),
            Unit::MegabytesPerSecond => (bytes(text.trim_end_matches("/s")), 1 << 20, "megabytes"),
        };
        let amount = amount.ok_or_else(|| self.expected())?;
        if !amount.is_multiple_of(step) {
            return Err(format!("must be a whole number of {steps}"));
        }
        u64::try_from(amount / step).map_err(|_| self.expected())
    }

    fn expected(self) -> String {
        match self {
            Unit::Milliseconds | Unit::Seconds => {
                "must be a duration with a unit (d, h, m, s or ms), such as \"90s\" or \"1h 30m\""
            }
            _ => "must be a size with a unit (B, kB, MB, GB or TB), such as \"64MB\"",
        }
        .to_owned()
    }
}

/// Parses a duration. Months and years are refused, because they have no fixed length.
fn nanoseconds(text: &str) -> Option<u128> {
    let span: Span = text.parse().ok()?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    u128::try_from(duration.as_nanos()).ok()
}

/// Parses a size. The units are multiples of 1024, as in PostgreSQL.
fn bytes(text: &str) -> Option<u128> {
    let has_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
    let size = parse_size::Config::new().with_binary().parse_size(text).ok();
    size.filter(|_| has_unit).map(u128::from)
}
