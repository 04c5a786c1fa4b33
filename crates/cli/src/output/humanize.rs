//! Formats times, durations, sizes and states for display.

use jiff::{SignedDuration, Timestamp};
pub use reeve_domain::machine::operation::step_label;
pub use reeve_domain::text::bytes;

/// Converts a protobuf enum name for display: `STATE_ACTIVE` with the prefix `STATE_` becomes `active`.
pub fn plain(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix).unwrap_or(name).to_lowercase()
}

/// Formats a time as RFC 3339. Returns an empty string if the time is not known.
pub fn time(time: Option<prost_types::Timestamp>) -> String {
    time.and_then(instant).map(|at| at.to_string()).unwrap_or_default()
}

/// Truncates an RFC 3339 time to the second, for tables.
pub fn to_the_second(time: &str) -> String {
    match time.split_once('.') {
        Some((seconds, _)) => format!("{seconds}Z"),
        None => time.to_owned(),
    }
}

/// Formats the time between `from` and `to`. Returns an empty string if either is missing.
pub fn took(from: Option<prost_types::Timestamp>, to: Option<prost_types::Timestamp>) -> String {
    let (Some(from), Some(to)) = (from.and_then(instant), to.and_then(instant)) else {
        return String::new();
    };
    let took: SignedDuration = to.duration_since(from);
    match took.as_millis() {
        ms @ ..1000 => format!("{ms} ms"),
        ms => format!("{:.1} s", ms as f64 / 1000.0),
    }
}

/// Converts a protobuf duration to milliseconds. A negative duration becomes 0.
pub fn ago_ms(span: prost_types::Duration) -> u64 {
    let ms = i128::from(span.seconds) * 1000 + i128::from(span.nanos) / 1_000_000;
    u64::try_from(ms).unwrap_or_default()
}

/// Formats milliseconds as seconds, minutes, hours or days, rounded up.
pub fn rounded_duration(ms: u64) -> String {
    match ms.div_ceil(1000) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds.div_ceil(60)),
        seconds @ ..172_800 => format!("{} h", seconds.div_ceil(3_600)),
        seconds => format!("{} days", seconds.div_ceil(86_400)),
    }
}

/// Formats a database's size. If the size is over two minutes old, its age follows.
pub fn aged_bytes(size: u64, age_s: u64) -> String {
    match age_s {
        ..120 => bytes(size),
        _ => format!("{} ({} ago)", bytes(size), rounded_duration(age_s.saturating_mul(1_000))),
    }
}

fn instant(time: prost_types::Timestamp) -> Option<Timestamp> {
    Timestamp::new(time.seconds, time.nanos).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_states_are_formatted_for_display() {
        let at = |seconds, nanos| Some(prost_types::Timestamp { seconds, nanos });
        assert_eq!(time(at(0, 0)), "1970-01-01T00:00:00Z");
        assert_eq!(time(at(1_795_472_100, 250_000_000)), "2026-11-23T22:15:00.25Z");
        assert_eq!(to_the_second("2026-11-23T22:15:00.25Z"), "2026-11-23T22:15:00Z");
        assert_eq!(to_the_second(&time(at(0, 0))), "1970-01-01T00:00:00Z");
        assert_eq!(time(None), "");
        assert_eq!(took(at(1, 0), at(1, 42_000_000)), "42 ms");
        assert_eq!(took(at(1, 0), at(4, 100_000_000)), "3.1 s");
        assert_eq!(took(at(1, 0), None), "");
        assert_eq!(plain("STATE_ACTIVE", "STATE_"), "active");
    }
}
