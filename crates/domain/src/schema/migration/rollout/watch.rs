//! Decides which tenants a rollout migrates first and watches, from the traffic that they had when it started.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Canary, Rollout, Stage, Start, WaveRule};
use crate::cluster::version::RELEASE_0_5;
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::schema::code_migrations;
use crate::schema::migration::versions;
use crate::tenant::traffic::Traffic;
use crate::tenant::{Status, Tenant};

/// Limits the size of the log entry.
const BUSY_MAX: usize = 4_096;
/// A tenant that was used this recently is likely to be used while it is watched.
const IN_USE_MS: u64 = 10_000;
/// The name of the wave that is added if the named canaries have no traffic.
const BUSY_CANARY: &str = "busy canary";

/// How to watch the rollout of a channel that has traffic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watch {
    /// How long to watch each wave that has a busy tenant.
    pub ms: u64,
    /// The tenants that have traffic, or whose traffic is not known. The best canary comes first.
    pub busy: Vec<TenantId>,
}

/// A tenant that has traffic.
#[derive(Clone, Debug)]
pub struct Busy {
    pub tenant: TenantId,
    pub traffic: Traffic,
    /// 0 if it has not been measured.
    pub size_bytes: u64,
}

impl Watch {
    /// Ranks the tenants. The best canary is the busiest of the small tenants that are in use now: it shows errors
    /// soon, and is quick to migrate and to restore. Returns `None` if no tenant can have traffic.
    pub fn of(ms: u64, mut busy: Vec<Busy>, not_checked: Vec<TenantId>) -> Option<Watch> {
        busy.sort_by_key(|one| one.size_bytes);
        let median = busy.get(busy.len().saturating_sub(1) / 2).map_or(0, |one| one.size_bytes);
        busy.sort_by_key(|one| {
            let is_large = one.size_bytes > median.saturating_mul(2);
            (one.traffic.idle_ms > IN_USE_MS, is_large, Reverse(one.traffic.transactions))
        });
        let all = busy.into_iter().map(|one| one.tenant).chain(not_checked);
        let busy: Vec<TenantId> = all.take(BUSY_MAX).collect();
        (!busy.is_empty()).then_some(Watch { ms, busy })
    }
}

impl Start {
    /// The tenants whose traffic matters to this order. There are none if it asks for one wave without a canary.
    pub fn watchable<'a>(&self, state: &'a State) -> Vec<&'a Tenant> {
        let is_one_wave = self.canary == Canary::Count(0) && self.waves == [WaveRule::Percent(100)];
        if is_one_wave || state.cluster.version < RELEASE_0_5 || super::open(state, &self.channel).is_some() {
            return Vec::new();
        }
        // The version of `reeve rollout exec` is not in the channel yet.
        let is_exec = code_migrations::is_exec(state, &self.channel);
        let newest = versions::newest(state, &self.channel);
        let is_due = |tenant: &&Tenant| {
            tenant.schema.channel == self.channel
                && tenant.schema.target == 0
                && self.selection.holds(state, tenant)
                && (is_exec || tenant.schema.applied < newest || versions::lacks_repeatables(state, tenant))
        };
        let due = state.tenants.values().map(AsRef::as_ref).filter(is_due);
        due.filter(|tenant| tenant.status == Status::Active).collect()
    }
}

impl Rollout {
    /// Whether new errors pause the rollout.
    pub fn watches(&self) -> bool {
        self.max_errors.is_some() || self.watch_ms.is_some()
    }

    /// How long to watch the current wave, which has just ended. `None` if its errors are not checked.
    pub(super) fn watch_after_wave(&self, state: &State) -> Option<u64> {
        let is_busy = |(tenant, wave, stage): (&Tenant, u32, Stage)| {
            wave == self.wave && stage == Stage::Done && self.has_traffic(&tenant.id)
        };
        match (self.is_rolling_back, self.max_errors) {
            (true, _) => None,
            (false, Some(_)) => Some(self.soak_ms),
            (false, None) => self.watch_ms.filter(|_| self.tenants(state).any(is_busy)),
        }
    }

    /// The first wave with traffic is watched even if no tenant follows it. Returns the empty wave in which the rollout
    /// then waits.
    pub(super) fn wave_for_last_watch(&self, state: &State) -> Option<u32> {
        let busy = self
            .tenants(state)
            .filter(|(tenant, _, stage)| *stage == Stage::Done && self.has_traffic(&tenant.id));
        let is_first = busy.map(|(_, wave, _)| wave).min() == Some(self.wave);
        let last = self.waves.len().saturating_sub(1) as u32;
        (is_first && !self.is_rolling_back && self.wave < last).then_some(last)
    }

    /// Whether the rollout must not end yet, even if it has no tenant left to migrate.
    pub fn is_watching(&self) -> bool {
        self.awaits_error_check && self.watch_ms.is_some()
    }

    /// When the watch of the previous wave ends. The soak time may go on for longer than the agents can compare.
    pub(super) fn watch_ends(&self) -> Stamp {
        let unwatched_ms = self.watch_ms.map_or(0, |ms| self.soak_ms.saturating_sub(ms));
        Stamp(self.wave_opens.0.saturating_sub(unwatched_ms))
    }

    pub(super) fn has_traffic(&self, tenant: &TenantId) -> bool {
        self.members.get(tenant).is_some_and(|member| member.has_traffic)
    }
}

/// The place of each busy tenant in [`Watch::busy`].
pub(super) struct Ranks(BTreeMap<TenantId, usize>);

impl Ranks {
    pub(super) fn of(watch: Option<&Watch>) -> Ranks {
        Ranks(watch.into_iter().flat_map(|watch| &watch.busy).cloned().zip(0..).collect())
    }

    pub(super) fn has(&self, tenant: &Tenant) -> bool {
        self.0.contains_key(&tenant.id)
    }

    /// Moves the `count` best canaries to the front, and keeps the order of the others. A tenant that has a running
    /// operation could not start at once.
    pub(super) fn put_first(&self, tenants: &mut [&Tenant], count: usize) {
        let mut busy: Vec<&Tenant> = tenants.iter().copied().filter(|tenant| self.has(tenant)).collect();
        busy.sort_by_key(|tenant| (tenant.operation.is_some(), self.0.get(&tenant.id).copied()));
        let best: BTreeSet<TenantId> = busy.iter().take(count).map(|tenant| tenant.id.clone()).collect();
        tenants.sort_by_key(|tenant| !best.contains(&tenant.id));
    }

    /// An idle canary shows nothing of the application. So if the canaries are idle, one tenant of the first wave that
    /// has traffic goes ahead of that wave.
    pub(super) fn add_busy_canary(&self, waves: &mut Vec<(String, Vec<&Tenant>)>) {
        let first = waves.iter().position(|(_, tenants)| tenants.iter().any(|tenant| self.has(tenant)));
        // Nothing is watched after the last wave, which may become empty.
        let needs_canary = |index: &usize| waves[*index].1.len() > 1 || *index + 1 == waves.len();
        if let Some(index) = first.filter(|index| *index > 0).filter(needs_canary) {
            self.put_first(&mut waves[index].1, 1);
            let canary = waves[index].1.remove(0);
            waves.insert(index, (BUSY_CANARY.to_owned(), vec![canary]));
        }
    }
}
