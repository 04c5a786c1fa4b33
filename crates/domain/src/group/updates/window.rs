//! A weekly maintenance window, such as `sat,sun 02:00-04:00`, in UTC.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::Stamp;

const DAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const EVERY_DAY: u8 = 0x7f;
const DAY_MINUTES: u16 = 24 * 60;
/// The index in `DAYS` of the Unix epoch's weekday. 1 January 1970 was a Thursday.
const FIRST_WEEKDAY: u64 = 3;

/// A maintenance window. If its end time is earlier than its start time, it runs into the next day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Window {
    /// A bit mask of the days on which the window begins. Bit 0 is Monday.
    days: u8,
    /// Minutes since midnight.
    begins: u16,
    ends: u16,
}

/// The error for text that is not a valid window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "must look like `02:00-04:00`, `sun 02:00-04:00` or `mon-fri,sun 23:00-01:00`, in UTC, and must not be empty"
)]
pub struct WindowError;

impl Window {
    pub fn parse(text: &str) -> Result<Window, WindowError> {
        let text = text.to_ascii_lowercase();
        let text = text.trim().trim_end_matches("utc").trim_end();
        let (days, times) = text.rsplit_once(' ').unwrap_or(("", text));
        let (begins, ends) = times.split_once('-').ok_or(WindowError)?;
        let (begins, ends) = (minutes(begins)?, minutes(ends)?);
        if begins == ends || begins == DAY_MINUTES {
            return Err(WindowError);
        }
        let days = match days.trim() {
            "" => EVERY_DAY,
            list => list.split(',').try_fold(0_u8, |all, part| day_range(part).map(|days| all | days))?,
        };
        Ok(Window { days, begins, ends })
    }

    pub fn contains(&self, now: Stamp) -> bool {
        let (all_minutes, day_minutes) = (now.0 / 60_000, u64::from(DAY_MINUTES));
        let (day, minute) = (all_minutes / day_minutes + FIRST_WEEKDAY, (all_minutes % day_minutes) as u16);
        let begins_on = |day: u64| self.days & (1 << (day % 7)) != 0;
        match self.begins < self.ends {
            true => begins_on(day) && (self.begins..self.ends).contains(&minute),
            false => (begins_on(day) && minute >= self.begins) || (begins_on(day - 1) && minute < self.ends),
        }
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.days != EVERY_DAY {
            let days = (0..DAYS.len()).filter(|day| self.days & (1 << day) != 0);
            let names: Vec<&str> = days.filter_map(|day| DAYS[day].get(..3)).collect();
            write!(f, "{} ", names.join(","))?;
        }
        let [begins, ends] = [self.begins, self.ends].map(|at| format!("{:02}:{:02}", at / 60, at % 60));
        write!(f, "{begins}-{ends} UTC")
    }
}

fn minutes(text: &str) -> Result<u16, WindowError> {
    let (hour, minute) = text.split_once(':').ok_or(WindowError)?;
    match (hour.parse::<u16>(), minute.parse::<u16>()) {
        (Ok(hour @ 0..=23), Ok(minute @ 0..=59)) => Ok(hour * 60 + minute),
        (Ok(24), Ok(0)) => Ok(DAY_MINUTES),
        _ => Err(WindowError),
    }
}

/// Parses a day such as `sun`, or a range such as `fri-mon`.
fn day_range(text: &str) -> Result<u8, WindowError> {
    let day = |name: &str| {
        let name = name.trim();
        let found = DAYS.iter().position(|day| name.len() >= 3 && day.starts_with(name));
        found.ok_or(WindowError)
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (day(first)?, day(last)?);
    let more = (last + 7 - first) % 7;
    Ok((first..=first + more).fold(0_u8, |days, day| days | (1 << (day % 7))))
}
