//! Parses the times that people type for a search.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use reeve_domain::Stamp;

const DAY_MS: u64 = 86_400_000;
const FORMS: &str =
    "must be a time such as 2026-03-01, 2026-03-01T09:30:00+07:00, yesterday, or an age such as 2h or 7d";

/// Parses a time or a day, and returns its start and end. For a time, the start and the end are equal.
pub(crate) fn parse(text: &str, now: Stamp) -> Result<(Stamp, Stamp), &'static str> {
    let text = text.trim().to_lowercase();
    let today = now.0 - now.0 % DAY_MS;
    let day = |start: u64| (Stamp(start), Stamp(start + DAY_MS));
    let millis = |time: Timestamp| u64::try_from(time.as_millisecond()).unwrap_or(0);
    let in_utc = |time: DateTime| TimeZone::UTC.to_timestamp(time).map(millis).map_err(|_| FORMS);
    let exact = match text.as_str() {
        "today" => return Ok(day(today)),
        "yesterday" => return Ok(day(today.saturating_sub(DAY_MS))),
        "now" => now.0,
        date if date.len() == 10 && date.contains('-') => {
            let date: Date = date.parse().map_err(|_| FORMS)?;
            return in_utc(date.into()).map(day);
        }
        // Refuse a time zone in brackets, such as `[CET]`. Unless the time also had an offset, the parser would
        // silently ignore the zone.
        time if time.contains(':') && !time.contains('[') => {
            let (date, clock) = time.trim_end_matches(" utc").split_once(['t', ' ']).ok_or(FORMS)?;
            // In a URL, the plus sign of an offset arrives as a space.
            let clock = clock.replace(" +", "+").replace(" -", "-").replace(' ', "+");
            let time = format!("{date}T{}", clock.to_uppercase());
            match time.parse::<Timestamp>() {
                Ok(time) => millis(time),
                Err(_) => in_utc(time.parse().map_err(|_| FORMS)?)?,
            }
        }
        age => now.0.saturating_sub(age_ms(age.trim_end_matches("ago")).ok_or(FORMS)?),
    };
    Ok((Stamp(exact), Stamp(exact)))
}

/// Parses an age such as `90s`, `1h30m` or `2 days` into milliseconds.
fn age_ms(text: &str) -> Option<u64> {
    let text = text.replace(' ', "");
    let (mut rest, mut total) = (text.as_str(), None);
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let (unit, after) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let unit_ms = match unit {
            "s" | "sec" | "second" | "seconds" => 1_000,
            "m" | "min" | "minute" | "minutes" => 60_000,
            "h" | "hour" | "hours" => 3_600_000,
            "d" | "day" | "days" => DAY_MS,
            "w" | "week" | "weeks" => 7 * DAY_MS,
            "y" | "year" | "years" => 366 * DAY_MS,
            _ => return None,
        };
        let length = number.parse::<u64>().ok()?.saturating_mul(unit_ms);
        total = Some(length.saturating_add(total.unwrap_or(0)));
        rest = after;
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now = Stamp(1_795_472_100_000);
        assert_eq!(now.rfc3339(), "2026-11-23T22:15:00.000Z");
        for (text, start, end) in [
            ("2026-11-01", "11-01T00:00", "11-02T00:00"),
            (" Yesterday", "11-22T00:00", "11-23T00:00"),
            ("today", "11-23T00:00", "11-24T00:00"),
            ("now", "11-23T22:15", "11-23T22:15"),
            ("2026-11-01T09:30:00Z", "11-01T09:30", "11-01T09:30"),
            ("2026-11-01T09:30:00+07:00", "11-01T02:30", "11-01T02:30"),
            ("2026-11-01T09:30:00 07:00", "11-01T02:30", "11-01T02:30"),
            ("2026-11-01 09:30:00 -01", "11-01T10:30", "11-01T10:30"),
            ("2026-11-01 09:30", "11-01T09:30", "11-01T09:30"),
            ("2026-11-01 09:30:00 UTC", "11-01T09:30", "11-01T09:30"),
            ("2h", "11-23T20:15", "11-23T20:15"),
            ("1h30m", "11-23T20:45", "11-23T20:45"),
            ("2 days ago", "11-21T22:15", "11-21T22:15"),
        ] {
            let (from, to) = parse(text, now).expect(text);
            let shown = [from, to].map(|time| time.rfc3339()[5..16].to_owned());
            assert_eq!(shown, [start, end], "{text}");
        }
        for text in
            ["ago", "2", "h", "-2h", "2x", "2026-02-30", "01/11/2026", "09:30", "é:", "2026-11-01T09:30[CET]"]
        {
            assert!(parse(text, now).is_err(), "{text}");
        }
    }
}
