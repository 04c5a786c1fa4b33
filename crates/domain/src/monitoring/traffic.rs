//! One member's record of its databases' transactions and sessions. It shows which tenants have traffic.
//!
//! The number of transactions cannot show that, because Reeve's own work and autovacuum add to it. An application that
//! keeps its sessions is recognized by their statements, and one that does not by the number of its sessions.

use std::collections::BTreeMap;

use crate::ids::{Stamp, TenantId};
use crate::tenant::traffic::{BASELINE_MS, Interval, Traffic};

/// A tenant has traffic if its application used it in this much time. Older intervals are merged to this length.
const RECENT_MS: u64 = 300_000;
/// Fewer sessions than this in `RECENT_MS` may be backups, or a person's single commands.
const SESSIONS_MIN: i64 = 12;
/// A rollout compares for 12 hours after a migration, and needs the time before it too.
const KEPT_MS: u64 = 13 * 3_600_000;
/// A session delays its report if it has reported in the last second. So a statement at the very start of an interval
/// may be counted in a later one.
const REPORT_DELAY_MS: u64 = 1_500;

/// What PostgreSQL shows of one database. The counters are totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// The OID changes when a restore replaces the database.
    pub oid: u64,
    /// The database is older than its tenant, and so are its counters.
    pub is_adopted: bool,
    pub commits: u64,
    pub rollbacks: u64,
    pub sessions: u64,
    /// How many sessions the agent has opened since the previous reading.
    pub own_sessions: u64,
    /// The age of the latest statement in the application's open sessions. It is 0 while a statement runs.
    pub statement_age_ms: Option<u64>,
    /// The age of the latest of those statements whose transaction has ended.
    pub finished_age_ms: Option<u64>,
}

/// The intervals of all tenants on one member.
#[derive(Debug, Default)]
pub struct TrafficLog {
    started: Option<Stamp>,
    read: Stamp,
    tenants: BTreeMap<TenantId, Series>,
}

#[derive(Debug)]
struct Series {
    last: Reading,
    /// Each interval with the number of sessions that were not the agent's, the oldest first. The number is negative if
    /// PostgreSQL counts one of the agent's sessions only in the next interval.
    intervals: Vec<(Interval, i64)>,
}

impl TrafficLog {
    /// Adds a reading of every database. Tenants that are missing from it are forgotten.
    pub fn add(&mut self, readings: BTreeMap<TenantId, Reading>, now: Stamp) {
        let (mut known, length_ms) = (std::mem::take(&mut self.tenants), now.millis_since(self.read));
        for (tenant, reading) in readings {
            let is_new = self.started.is_some() && !reading.is_adopted;
            let empty = Reading { oid: reading.oid, ..Reading::default() };
            let earlier = known.remove(&tenant).or_else(|| is_new.then(|| Series::starting_at(empty)));
            let series = match earlier {
                Some(mut series) => {
                    series.add(reading, length_ms, now);
                    series
                }
                None => Series::starting_at(reading),
            };
            self.tenants.insert(tenant, series);
        }
        self.started.get_or_insert(now);
        self.read = now;
    }

    /// The time of the first reading.
    pub fn started(&self) -> Option<Stamp> {
        self.started
    }

    /// How long ago the last reading was.
    pub fn age_ms(&self, now: Stamp) -> u64 {
        now.millis_since(self.read)
    }

    /// The tenants that had traffic at the last reading.
    pub fn traffic(&self) -> BTreeMap<TenantId, Traffic> {
        let tenants = self.tenants.iter();
        tenants.filter_map(|(tenant, series)| Some((tenant.clone(), series.traffic(self.read)?))).collect()
    }

    /// A tenant's intervals since `start`, and those that they are compared with.
    pub fn intervals(&self, tenant: &TenantId, start: Stamp) -> Vec<Interval> {
        let all = self.tenants.get(tenant).into_iter().flat_map(|series| &series.intervals);
        all.map(|(one, _)| *one).filter(|one| start.millis_since(one.end) <= BASELINE_MS).collect()
    }
}

impl Series {
    fn starting_at(last: Reading) -> Series {
        Series { last, intervals: Vec::new() }
    }

    fn add(&mut self, reading: Reading, length_ms: u64, now: Stamp) {
        let last = std::mem::replace(&mut self.last, reading);
        let is_reset = reading.commits < last.commits
            || reading.rollbacks < last.rollbacks
            || reading.sessions < last.sessions;
        if reading.oid != last.oid || is_reset {
            return;
        }
        let (commits, rollbacks) = (reading.commits - last.commits, reading.rollbacks - last.rollbacks);
        let is_active = reading.finished_age_ms.is_some_and(|age| age + REPORT_DELAY_MS < length_ms);
        let unreported = u32::from(is_active && commits == 0 && rollbacks == 0);
        let interval = Interval { end: now, commits, rollbacks, active: u32::from(is_active), unreported };
        let sessions = (reading.sessions - last.sessions) as i64 - reading.own_sessions as i64;
        self.intervals.push((interval, sessions));
        self.compact(now);
    }

    /// Merges the intervals that are no longer recent. Fewer than 250 intervals remain.
    fn compact(&mut self, now: Stamp) {
        self.intervals.retain(|(one, _)| now.millis_since(one.end) <= KEPT_MS);
        self.intervals.dedup_by(|(later, _), (earlier, _)| {
            let is_same = now.millis_since(later.end) > RECENT_MS
                && later.end.0 / RECENT_MS == earlier.end.0 / RECENT_MS;
            if is_same {
                earlier.end = later.end;
                earlier.commits += later.commits;
                earlier.rollbacks += later.rollbacks;
                earlier.active += later.active;
                earlier.unreported += later.unreported;
            }
            is_same
        });
    }

    fn traffic(&self, now: Stamp) -> Option<Traffic> {
        let recent = || self.intervals.iter().filter(|(one, _)| now.millis_since(one.end) <= RECENT_MS);
        let connects_often = recent().map(|(_, sessions)| sessions).sum::<i64>() >= SESSIONS_MIN;
        let connected = recent().rfind(|(_, sessions)| connects_often && *sessions > 0);
        let ages = [self.last.statement_age_ms, connected.map(|(one, _)| now.millis_since(one.end))];
        let idle_ms = ages.into_iter().flatten().min().filter(|age| *age <= RECENT_MS)?;
        Some(Traffic { idle_ms, transactions: recent().map(|(one, _)| one.commits + one.rollbacks).sum() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant() -> TenantId {
        TenantId::from_random(1)
    }

    /// A log that began without databases, and then had these readings five seconds apart.
    fn log_of(readings: impl IntoIterator<Item = Reading>) -> TrafficLog {
        let mut log = TrafficLog::default();
        log.add(BTreeMap::new(), Stamp(0));
        for (reading, number) in readings.into_iter().zip(1..) {
            log.add([(tenant(), reading)].into(), Stamp(number * 5_000));
        }
        log
    }

    #[test]
    fn only_an_applications_statements_and_sessions_are_traffic() {
        let worked = Reading { commits: 500, sessions: 42, own_sessions: 40, ..Reading::default() };
        for (reading, expected) in [
            (worked, None),
            (Reading { statement_age_ms: Some(90), ..worked }, Some(90)),
            (Reading { statement_age_ms: Some(RECENT_MS + 1), ..worked }, None),
            (Reading { sessions: 60, ..worked }, Some(0)),
            (Reading { sessions: 60, is_adopted: true, ..worked }, None),
        ] {
            let found = log_of([reading]).traffic().get(&tenant()).map(|traffic| traffic.idle_ms);
            assert_eq!(found, expected, "{reading:?}");
        }
    }

    #[test]
    fn a_statement_without_a_transaction_is_unreported_and_a_reset_is_no_interval() {
        let reading = |commits, age| Reading { commits, finished_age_ms: Some(age), ..Reading::default() };
        let log = log_of([reading(9, 50), reading(9, 60), reading(9, 4_000), reading(2, 50), reading(3, 50)]);
        let found = log.intervals(&tenant(), Stamp(0));
        let found: Vec<_> = found.iter().map(|one| (one.commits, one.active, one.unreported)).collect();
        assert_eq!(found, [(9, 1, 0), (0, 1, 1), (0, 0, 0), (1, 1, 0)]);
    }

    #[test]
    fn half_a_day_takes_bounded_memory_and_loses_no_count() {
        let log = log_of((1..=8_640).map(|commits| Reading { commits, ..Reading::default() }));
        let intervals = log.intervals(&tenant(), Stamp(0));
        assert!(intervals.len() < 250, "{}", intervals.len());
        assert_eq!(intervals.iter().map(|one| one.commits).sum::<u64>(), 8_640);
    }
}
