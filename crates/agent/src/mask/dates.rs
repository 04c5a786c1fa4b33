//! Moves a date or a timestamp by whole days, in the text that PostgreSQL writes with `DateStyle = ISO`.

use std::fmt::Write;

/// The calendar repeats after 400 years, so any year can be computed as one that `jiff` has.
const CYCLE_YEARS: i64 = 400;

pub(super) fn shift(value: &str, days: i64, out: &mut String) -> Option<()> {
    if value.ends_with("infinity") {
        out.push_str(value);
        return Some(());
    }
    let (value, is_bc) = value
        .strip_suffix(" BC")
        .map_or((value, false), |rest| (rest, true));
    let (date, time) = value.split_at(value.find(' ').unwrap_or(value.len()));
    let mut parts = date.split('-');
    let year = i64::from(parts.next()?.parse::<u32>().ok()?);
    let year = if is_bc { 1 - year } else { year };
    let (month, day) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let in_cycle = year.rem_euclid(CYCLE_YEARS);
    let date = jiff::civil::Date::new(in_cycle as i16, month, day).ok()?;
    let moved = date
        .checked_add(jiff::SignedDuration::from_hours(24 * days))
        .ok()?;
    let (year, era) = match year - in_cycle + i64::from(moved.year()) {
        year @ 1.. => (year, ""),
        year => (1 - year, " BC"),
    };
    write!(
        out,
        "{year:04}-{:02}-{:02}{time}{era}",
        moved.month(),
        moved.day()
    )
    .ok()
}
