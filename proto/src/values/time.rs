//! Reads the wall clock, and converts timestamps and durations.

use std::time::{Duration, SystemTime};

use reeve_types::Stamp;

/// This machine's wall clock.
pub fn now() -> Stamp {
    Stamp(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
}

/// Converts a stamp to a protobuf timestamp.
pub fn timestamp(stamp: Stamp) -> prost_types::Timestamp {
    prost_types::Timestamp { seconds: (stamp.0 / 1000) as i64, nanos: (stamp.0 % 1000) as i32 * 1_000_000 }
}

/// Microseconds since the Unix epoch. `None` for a time before 1970 or after the year 9999.
pub fn micros(wire: &prost_types::Timestamp) -> Option<i64> {
    let is_valid = (0..253_402_300_800).contains(&wire.seconds) && (0..1_000_000_000).contains(&wire.nanos);
    is_valid.then(|| wire.seconds * 1_000_000 + i64::from(wire.nanos) / 1_000)
}

/// Converts microseconds since the Unix epoch to a protobuf timestamp.
pub fn from_micros(micros: i64) -> prost_types::Timestamp {
    prost_types::Timestamp {
        seconds: micros.div_euclid(1_000_000),
        nanos: micros.rem_euclid(1_000_000) as i32 * 1_000,
    }
}

/// Converts a duration to a protobuf duration.
pub fn duration(length: Duration) -> prost_types::Duration {
    prost_types::Duration { seconds: length.as_secs() as i64, nanos: length.subsec_nanos() as i32 }
}

/// Converts milliseconds to a protobuf duration.
pub fn millis(ms: u64) -> prost_types::Duration {
    duration(Duration::from_millis(ms))
}

/// Reads a protobuf duration. `None` if it is negative or malformed.
pub fn length(wire: &prost_types::Duration) -> Option<Duration> {
    let seconds = u64::try_from(wire.seconds).ok()?;
    let nanos = u32::try_from(wire.nanos).ok().filter(|n| *n < 1_000_000_000)?;
    Some(Duration::new(seconds, nanos))
}
