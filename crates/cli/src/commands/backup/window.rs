//! Describes the times to which a tenant can be restored.

use reeve_client::v1::{RestoreWindow, TimeRange};

use crate::output::{time, to_the_second};

/// Describes the restore window in one line. Start times are rounded up and end times are rounded down, so that the
/// tenant can be restored to every time shown.
pub(crate) fn describe(window: &RestoreWindow) -> String {
    let is_open = window.closed_reason.is_empty();
    let last = window.ranges.len().saturating_sub(1);
    let ranges = window.ranges.iter().enumerate();
    let ranges: Vec<String> = ranges.map(|(index, range)| show(range, is_open && index == last)).collect();
    let mut text = if ranges.is_empty() { "none".to_owned() } else { ranges.join(", and ") };
    if !is_open {
        text += &format!(" ({})", window.closed_reason);
    }
    let unconfirmed: Vec<String> = window.unconfirmed_ranges.iter().map(|range| show(range, false)).collect();
    if !unconfirmed.is_empty() {
        text += &format!(
            "; a restore may also succeed for these unconfirmed times: {}",
            unconfirmed.join(", and ")
        );
    }
    text
}

fn show(range: &TimeRange, ends_now: bool) -> String {
    let from = range.start_time.map(|start| prost_types::Timestamp {
        seconds: start.seconds + i64::from(start.nanos > 0),
        nanos: 0,
    });
    let until = match ends_now {
        true => "now".to_owned(),
        false => to_the_second(&time(range.end_time)),
    };
    format!("{} to {until}", to_the_second(&time(from)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_window_is_shown_as_ending_now() {
        let at = |seconds| Some(prost_types::Timestamp { seconds, nanos: 1_000_000 });
        let range = |from, until| TimeRange { start_time: at(from), end_time: at(until) };
        let mut window =
            RestoreWindow { ranges: vec![range(0, 5), range(9, 20)], ..RestoreWindow::default() };
        let first = "1970-01-01T00:00:01Z to 1970-01-01T00:00:05Z, and 1970-01-01T00:00:10Z to";
        assert_eq!(describe(&window), format!("{first} now"));
        window.closed_reason = "it is fenced".to_owned();
        assert_eq!(describe(&window), format!("{first} 1970-01-01T00:00:20Z (it is fenced)"));
        window.ranges.clear();
        assert_eq!(describe(&window), "none (it is fenced)");
        window.unconfirmed_ranges.push(range(20, 30));
        assert_eq!(
            describe(&window),
            "none (it is fenced); a restore may also succeed for these unconfirmed times: \
             1970-01-01T00:00:21Z to 1970-01-01T00:00:30Z"
        );
    }
}
