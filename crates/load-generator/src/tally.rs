//! Records a latency histogram of successful calls, and counts failed calls by reason.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

/// Latencies are recorded with three significant digits. A latency of more than an hour is recorded as one hour.
const DIGITS: u8 = 3;
const LATENCY_US_MAX: u64 = 3_600_000_000;

/// Latencies in microseconds and errors by reason.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// `None` until the first successful call.
    latencies: Option<Histogram<u64>>,
    errors: BTreeMap<String, u64>,
    /// The start of the measured period.
    from: Duration,
    /// The end of the last call.
    until: Duration,
}

impl Tally {
    /// Records the result of one call.
    pub fn note(&mut self, ended: Duration, took: Duration, answered: Result<(), String>) {
        self.until = self.until.max(ended);
        match answered {
            Ok(()) => self.took(took),
            Err(reason) => self.failed(&reason, 1),
        }
    }

    /// Adds `times` failures to the count for `reason`.
    pub fn failed(&mut self, reason: &str, times: u64) {
        *self.errors.entry(reason.to_owned()).or_insert(0) += times;
    }

    fn took(&mut self, took: Duration) {
        if self.latencies.is_none() {
            // Creating the histogram fails only if the bounds or the number of digits are invalid. Here they are
            // valid constants.
            self.latencies = Histogram::new_with_bounds(1, LATENCY_US_MAX, DIGITS).ok();
        }
        if let Some(latencies) = &mut self.latencies {
            latencies.saturating_record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
        }
    }

    /// Sets the start of the measured period, from which the rate is computed.
    pub fn begin_at(&mut self, from: Duration) {
        self.from = from;
    }

    /// The number of successful calls.
    pub fn count(&self) -> u64 {
        self.latencies.as_ref().map_or(0, Histogram::len)
    }

    /// Successful calls per second. The measured period ends with the last call, even if that call failed.
    pub fn per_second(&self) -> f64 {
        let span = self.until.saturating_sub(self.from).as_secs_f64();
        if span > 0.0 { self.count() as f64 / span } else { 0.0 }
    }

    /// The latency at this quantile; 0.5 is the median.
    pub fn quantile_ms(&self, part: f64) -> f64 {
        let at = self.latencies.as_ref().map(|all| all.value_at_quantile(part));
        at.unwrap_or(0) as f64 / 1_000.0
    }

    pub fn max_ms(&self) -> f64 {
        self.latencies.as_ref().map_or(0, Histogram::max) as f64 / 1_000.0
    }

    /// Failed calls by reason.
    pub fn errors(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }
}
