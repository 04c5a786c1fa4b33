//! Shifts a date or a timestamp by whole days. Values are in the text format that PostgreSQL uses with `DateStyle =
//! ISO`.

use std::fmt::Write;

/// The Gregorian calendar repeats every 400 years. So a year outside `jiff`'s range can be mapped to an equivalent one
/// inside it.
const CYCLE_YEARS: i64 = 400;
/// Placeholder dates, which applications use to mean "unknown" and "no end". Any date outside this range counts as a
/// placeholder too.
const PLACEHOLDERS: [&str; 2] = ["1900-01-01", "2099-12-31"];

/// Whether a date is a placeholder. A shift rule with `bounded` leaves placeholders unchanged, for two reasons:
/// - The original date is easy to guess, so the shifted date would reveal the offset.
/// - The shifted date could fall in a year that database drivers cannot read.
pub(super) fn is_placeholder(value: &str) -> bool {
    let date = value.get(..10).unwrap_or_default();
    let has_long_year = value.bytes().take_while(u8::is_ascii_digit).count() > 4;
    let is_outside = date <= PLACEHOLDERS[0] || date >= PLACEHOLDERS[1];
    let is_date = date.starts_with(|c: char| c.is_ascii_digit()) && date.contains('-');
    is_date && (is_outside || has_long_year || value.ends_with(" BC"))
}

/// Whether an arbitrary text consists of nothing but an ISO 8601 date or timestamp.
pub(super) fn is_iso(text: &str) -> bool {
    text.get(4..5) == Some("-")
        && !text.contains('[')
        && (text.parse::<jiff::civil::DateTime>().is_ok() || text.parse::<jiff::Timestamp>().is_ok())
}

pub(super) fn shift(value: &str, days: i64, out: &mut String) -> Option<()> {
    if value.ends_with("infinity") {
        out.push_str(value);
        return Some(());
    }
    let (value, is_bc) = value.strip_suffix(" BC").map_or((value, false), |rest| (rest, true));
    let (date, time) = value.split_at(value.find([' ', 'T']).unwrap_or(value.len()));
    let mut parts = date.split('-');
    let year = i64::from(parts.next()?.parse::<u32>().ok()?);
    let year = if is_bc { 1 - year } else { year };
    let (month, day) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let in_cycle = year.rem_euclid(CYCLE_YEARS);
    let date = jiff::civil::Date::new(in_cycle as i16, month, day).ok()?;
    let moved = date.checked_add(jiff::SignedDuration::from_hours(24 * days)).ok()?;
    let (year, era) = match year - in_cycle + i64::from(moved.year()) {
        year @ 1.. => (year, ""),
        year => (1 - year, " BC"),
    };
    write!(out, "{year:04}-{:02}-{:02}{time}{era}", moved.month(), moved.day()).ok()
}
