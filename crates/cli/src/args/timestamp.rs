//! Parses a point in time that has an offset or a time zone.

use std::fmt;
use std::str::FromStr;

use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;

const EXAMPLES: &str = "write it as 2026-03-01T14:30:05+07:00, '2026-03-01 07:30:05 UTC' or '2026-03-01 14:30:05 Asia/Ho_Chi_Minh'";

/// An instant, to the microsecond. It is displayed in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp(jiff::Timestamp);

impl Timestamp {
    pub fn to_wire(self) -> prost_types::Timestamp {
        prost_types::Timestamp {
            seconds: self.0.as_second(),
            nanos: self.0.subsec_nanosecond(),
        }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Timestamp {
    type Err = String;

    fn from_str(text: &str) -> Result<Timestamp, String> {
        let text = to_rfc9557(text);
        let pieces = Pieces::parse(&text).map_err(|_| format!("it is not a date and time; {EXAMPLES}"))?;
        let Some(time) = pieces.time() else {
            return Err(format!("it has no time of day; {EXAMPLES}"));
        };
        let zone = pieces.to_time_zone().map_err(|_| {
            "its time zone is not known; abbreviations are ambiguous, so use an offset such as +07:00, or a name \
             such as Asia/Ho_Chi_Minh"
        })?;
        let zone = match (pieces.to_numeric_offset(), zone) {
            (Some(offset), _) => TimeZone::fixed(offset),
            (None, Some(zone)) => zone,
            (None, None) => return Err(format!("it has no offset or time zone; {EXAMPLES}")),
        };
        let instant = zone
            .to_ambiguous_timestamp(DateTime::from_parts(pieces.date(), time))
            .unambiguous();
        let instant =
            instant.map_err(|_| "the clocks changed then, so it occurred twice or never; add its offset")?;
        let instant = jiff::Timestamp::from_microsecond(instant.as_microsecond()).ok();
        let instant = instant.filter(|instant| instant.as_second() >= 0);
        instant
            .map(Timestamp)
            .ok_or_else(|| "it is before 1970".to_owned())
    }
}

/// Joins the words that people and PostgreSQL write: a date, a time, an offset and a zone.
fn to_rfc9557(text: &str) -> String {
    let mut joined = String::new();
    for word in text.split_whitespace() {
        let upper = word.to_ascii_uppercase();
        // "UTC+7" means east of Greenwich to people, and west to POSIX.
        let offset = upper
            .strip_prefix("UTC")
            .or(upper.strip_prefix("GMT"))
            .unwrap_or(&upper);
        let has_offset = Pieces::parse(&joined).is_ok_and(|pieces| pieces.offset().is_some());
        joined += &match offset.as_bytes() {
            _ if joined.is_empty() => word.to_owned(),
            [b'0'..=b'9', ..] if offset == upper => format!("T{word}"),
            [b'+' | b'-', _] | [b'+' | b'-', _, b':', ..] => format!("{}0{}", &offset[..1], &offset[1..]),
            [b'+' | b'-', ..] => offset.to_owned(),
            // As in "+0700 ICT".
            _ if has_offset && word.bytes().all(|b| b.is_ascii_uppercase()) && word.len() > 2 => {
                String::new()
            }
            [] | [b'Z'] => "Z".to_owned(),
            [b'[', ..] => word.to_owned(),
            _ if word.contains('/') => format!("[{word}]"),
            // The database has zones named like some abbreviations, such as EST, that people use in summer too.
            _ => "[unknown]".to_owned(),
        };
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_and_zones_are_accepted_as_people_write_them() {
        for text in [
            "2026-03-01T07:30:05Z",
            "2026-03-01t07:30:05z",
            " 2026-03-01 07:30:05 utc ",
            "2026-03-01 14:30:05+07",
            "2026-03-01 14:30:05 +0700",
            "2026-03-01 14:30:05 +0700 ICT",
            "2026-03-01 14:30:05 UTC+7",
            "2026-03-01 13:00:05 GMT+5:30",
            "2026-03-01T02:30:05-05:00",
            "2026-03-01 14:30:05 Asia/Ho_Chi_Minh",
            "2026-03-01T14:30:05+07:00[Asia/Ho_Chi_Minh]",
            "2026-03-01T07:30:05.0000009Z",
        ] {
            let parsed = text.parse::<Timestamp>().map(|time| time.to_string());
            assert_eq!(parsed.as_deref(), Ok("2026-03-01T07:30:05Z"), "{text}");
        }
        let exact: Timestamp = "1970-01-01 00:00:01.000002+00".parse().unwrap();
        assert_eq!((exact.to_wire().seconds, exact.to_wire().nanos), (1, 2_000));
    }

    #[test]
    fn a_time_that_could_mean_two_instants_is_refused() {
        for (text, why) in [
            ("2026-03-01 14:30:05", "no offset or time zone"),
            ("2026-03-01", "no time of day"),
            ("2026-07-01 14:30:05 EST", "abbreviations are ambiguous"),
            ("2026-03-01 14:30:05 Asia/Nowhere", "not known"),
            ("2026-10-25 02:30 Europe/Berlin", "twice or never"),
            ("2026-03-29 02:30 Europe/Berlin", "twice or never"),
            ("2026-03-01 02:30:05+07 PM", "not known"),
            ("01/03/2026 14:30Z", "not a date and time"),
            ("1969-12-31T00:00Z", "before 1970"),
            ("", "not a date and time"),
        ] {
            let error = text.parse::<Timestamp>().unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
