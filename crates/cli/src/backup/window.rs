//! Describes the times to which a tenant can be restored.

use reeve_client::v1::{RestoreWindow, TimeRange};

use crate::output::{time, to_the_second};

/// In one line. Times are rounded inwards, so that each one shown can be restored.
pub(crate) fn describe(window: &RestoreWindow) -> String {
    let is_open = window.closed_reason.is_empty();
    let show = |(index, range): (usize, &TimeRange)| {
        let from = range.start_time.map(|start| prost_types::Timestamp {
            seconds: start.seconds + i64::from(start.nanos > 0),
            nanos: 0,
        });
        match is_open && index + 1 == window.ranges.len() {
            true => format!("{} to now", to_the_second(&time(from))),
            false => format!(
                "{} to {}",
                to_the_second(&time(from)),
                to_the_second(&time(range.end_time))
            ),
        }
    };
    let ranges: Vec<String> = window.ranges.iter().enumerate().map(show).collect();
    let ranges = if ranges.is_empty() {
        "none".to_owned()
    } else {
        ranges.join(", and ")
    };
    match is_open {
        true => ranges,
        false => format!("{ranges} ({})", window.closed_reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_window_ends_now() {
        let at = |seconds| {
            Some(prost_types::Timestamp {
                seconds,
                nanos: 1_000_000,
            })
        };
        let range = |from, until| TimeRange {
            start_time: at(from),
            end_time: at(until),
        };
        let mut window = RestoreWindow {
            ranges: vec![range(0, 5), range(9, 20)],
            closed_reason: String::new(),
        };
        let first = "1970-01-01T00:00:01Z to 1970-01-01T00:00:05Z, and 1970-01-01T00:00:10Z to";
        assert_eq!(describe(&window), format!("{first} now"));
        window.closed_reason = "it is fenced".to_owned();
        assert_eq!(
            describe(&window),
            format!("{first} 1970-01-01T00:00:20Z (it is fenced)")
        );
        window.ranges.clear();
        assert_eq!(describe(&window), "none (it is fenced)");
    }
}
