//! Averages each tenant's load on its primary over about an hour. A tenant keeps its average when it moves to another
//! group.

use std::collections::BTreeMap;

use super::{FRESH_MS, Report};
use crate::group::Group;
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::values::Name;

/// The time constant of the moving average.
const WINDOW_MS: u64 = 3_600_000;
/// The length of time that a group's first report is assumed to cover.
const SAMPLE_MS: u64 = 5_000;

/// The averages that the leader has computed from the primaries' reports.
#[derive(Clone, Debug, Default)]
pub struct Averages {
    groups: BTreeMap<Name, Watched>,
    tenants: BTreeMap<TenantId, Average>,
    pruned: Option<Stamp>,
}

#[derive(Clone, Copy, Debug)]
struct Watched {
    at: Stamp,
    window_ms: u64,
}

/// One tenant's average load and database size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Average {
    at: Stamp,
    /// The mean number of statements that ran at once.
    pub query_seconds: f64,
    /// The database's size in the last report.
    pub size_bytes: Option<u64>,
}

impl Averages {
    /// Adds a member's report. Only a primary's report is used, and only for the tenants that are placed on its group.
    pub fn add(&mut self, state: &State, group: &Group, member: &Name, report: &Report, now: Stamp) {
        if !state.is_primary(group, member) || report.connection_limit == 0 {
            return;
        }
        self.prune(now);
        let is_recent = |at: Stamp| now.millis_since(at) < WINDOW_MS;
        let last = self.groups.get(&group.name).filter(|last| is_recent(last.at));
        let covered_ms = last.map_or(SAMPLE_MS, |last| now.millis_since(last.at).clamp(1, FRESH_MS));
        let window_ms = (last.map_or(0, |last| last.window_ms) + covered_ms).min(WINDOW_MS);
        self.groups.insert(group.name.clone(), Watched { at: now, window_ms });
        let weight = covered_ms as f64 / window_ms as f64;
        for id in state.placed.get(&group.name).into_iter().flatten() {
            let Some(load) = report.databases.get(id) else {
                continue;
            };
            // A new tenant's average starts at zero. If it started at the tenant's first sample, a burst in that
            // sample would count more than the same burst from an existing tenant.
            let before = self.tenants.get(id).map_or(0.0, |known| known.query_seconds);
            let average = Average {
                at: now,
                query_seconds: before + (load.query_seconds - before) * weight,
                size_bytes: load.size_bytes,
            };
            self.tenants.insert(id.clone(), average);
        }
    }

    /// A tenant's average, if it was updated recently.
    pub fn of(&self, tenant: &TenantId, now: Stamp) -> Option<Average> {
        let average = self.tenants.get(tenant).copied();
        average.filter(|average| now.millis_since(average.at) <= FRESH_MS)
    }

    /// The length of time that a group's averages cover, or `None` if the group has no recent report.
    pub fn window_ms(&self, group: &Name, now: Stamp) -> Option<u64> {
        let watched = self.groups.get(group)?;
        (now.millis_since(watched.at) <= FRESH_MS).then_some(watched.window_ms)
    }

    /// Forgets deleted tenants and removed groups.
    fn prune(&mut self, now: Stamp) {
        if self.pruned.is_none_or(|at| now.millis_since(at) >= WINDOW_MS) {
            self.groups.retain(|_, known| now.millis_since(known.at) < WINDOW_MS);
            self.tenants.retain(|_, known| now.millis_since(known.at) < WINDOW_MS);
            self.pruned = Some(now);
        }
    }
}
