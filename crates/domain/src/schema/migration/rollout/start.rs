//! Starts a rollout: selects its tenants and assigns them to waves.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::watch::{Ranks, Watch};
use super::waves::{self, Canary, WaveRule};
use super::{Member, Rollout, Selection, Stage, Status};
use crate::ids::{RolloutId, Stamp};
use crate::machine::operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::migration::migrate::{self, LockLimits, is_in_use};
use crate::schema::migration::versions;
use crate::tenant::Tenant;
use crate::values::Name;

/// How many tenants may be migrated at once on one instance.
pub const PER_INSTANCE: RangeInclusive<u32> = 1..=64;
const ENDED_MAX: usize = 100;
/// The maximum number of failure records that an old rollout keeps after a newer rollout of its channel has started.
const OLD_FAILURES_MAX: usize = 20;

/// How many tenants may fail before the rollout pauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Budget {
    Count(u32),
    Percent(u32),
}

impl Budget {
    /// Reads `3` or `2%`.
    pub fn parse(text: &str) -> Option<Budget> {
        match text.trim().strip_suffix('%') {
            Some(percent) => percent.trim().parse().ok().filter(|p| *p <= 100).map(Budget::Percent),
            None => text.trim().parse().ok().map(Budget::Count),
        }
    }

    pub(super) fn of(self, tenants: usize) -> u32 {
        match self {
            Budget::Count(count) => count,
            Budget::Percent(percent) => (tenants * percent as usize / 100) as u32,
        }
    }
}

/// An order to start a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub id: RolloutId,
    pub channel: Name,
    /// The target version's number or name. An empty string means the newest version.
    pub version: String,
    /// The migrations may drop values.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_data_loss: bool,
    pub selection: Selection,
    pub canary: Canary,
    pub waves: Vec<WaveRule>,
    pub per_instance: u32,
    pub max_failures: Budget,
    pub soak_ms: u64,
    pub locks: LockLimits,
    /// See [`Rollout::max_errors`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_errors: Option<u32>,
    /// `None` if the channel has no traffic, or if the caller wants no watch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch: Option<Watch>,
}

impl Start {
    pub(in crate::schema::migration) fn summary(&self) -> String {
        let version = if self.version.is_empty() { "its newest" } else { &self.version };
        format!("{} to {version}", self.channel)
    }
}

pub(in crate::schema::migration) fn start(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: Start,
) -> Result<Change, Refusal> {
    let to = check(state, &command)?;
    let mut rollout = Rollout {
        id: command.id,
        channel: command.channel,
        status: Status::Running,
        is_rolling_back: false,
        from: to,
        to,
        selection: command.selection,
        waves: Vec::new(),
        has_canary: false,
        wave: 0,
        per_instance: command.per_instance,
        max_failures: 0,
        soak_ms: command.soak_ms,
        locks: command.locks,
        data_loss_accepted_from: None,
        members: OrdMap::new(),
        failures: OrdMap::new(),
        detail: String::new(),
        progressed: at,
        wave_opens: at,
        totals: None,
        actor: actor.to_owned(),
        created: at,
        ended: None,
        started: state.revision.next(),
        jobs: None,
        max_errors: command.max_errors,
        awaits_error_check: false,
        watch_ms: command.watch.as_ref().map(|watch| watch.ms),
    };
    add_named_copies(state, &mut rollout, &command.canary);
    let is_due = |tenant: &&Tenant| {
        tenant.schema.channel == rollout.channel
            && is_in_use(tenant)
            && rollout.stage(state, tenant) == Some(Stage::Waiting)
    };
    let tenants: Vec<&Tenant> = state.tenants.values().map(AsRef::as_ref).filter(is_due).collect();
    for tenant in &tenants {
        operation::check_supported(
            state,
            &state.group(&tenant.placement.group)?.primary,
            migrate::goal(state, &rollout.channel),
        )?;
    }
    rollout.from = most_common_version(state, &rollout);
    rollout.max_failures = command.max_failures.of(tenants.len());
    let ranks = Ranks::of(command.watch.as_ref());
    let division = waves::divide(state, tenants, &command.canary, &command.waves, &ranks)?;
    rollout.has_canary = division.has_canary;
    for (wave, (name, tenants)) in (0..).zip(division.waves) {
        rollout.waves.push(name);
        for tenant in tenants {
            // Use the tenant's highest version, even if it lacks an earlier version. A rollback must not undo a
            // version that the tenant had applied before the rollout.
            let from = versions::highest(state, tenant);
            rollout.members.insert(tenant.id.clone(), Member { wave, from, has_traffic: ranks.has(tenant) });
        }
    }
    let totals = rollout.count(state);
    if totals.first_unfinished().is_none() {
        rollout.end(state, at, Status::Done);
        if totals.ahead == 0 {
            rollout.set_current(state);
        }
    }
    retire_earlier(state, &rollout);
    Ok(rollout.store(state))
}

/// Makes members of the copies that are named as canaries. A rollout leaves every other copy out.
fn add_named_copies(state: &State, rollout: &mut Rollout, canary: &Canary) {
    let Canary::Tenants(ids) = canary else {
        return;
    };
    let copies = ids.iter().filter(|id| state.migrations.leaves_out(id));
    for copy in copies.filter_map(|id| state.tenants.get(id)) {
        if copy.schema.channel == rollout.channel && rollout.selection.holds(state, copy) {
            let from = versions::highest(state, copy);
            rollout.members.insert(copy.id.clone(), Member { wave: 0, from, has_traffic: false });
        }
    }
}

/// The most common version among the selected tenants. After a rollback, new tenants get this version.
///
/// The count must include the tenants that are already up to date. A rollout may migrate only a few tenants that are
/// far behind, and its rollback must not set the whole channel to their old version.
fn most_common_version(state: &State, rollout: &Rollout) -> u32 {
    let mut by_version: BTreeMap<u32, usize> = BTreeMap::new();
    for tenant in state.tenants.values() {
        let schema = &tenant.schema;
        let is_selected = schema.channel == rollout.channel && rollout.selection.holds(state, tenant);
        if is_selected && is_in_use(tenant) && schema.target == 0 && !state.migrations.leaves_out(&tenant.id)
        {
            *by_version.entry(schema.applied.min(rollout.to)).or_default() += 1;
        }
    }
    let most_common = by_version.into_iter().max_by_key(|(_, count)| *count);
    most_common.map_or(rollout.to, |(version, _)| version)
}

/// Validates the order, and returns the target version.
fn check(state: &State, command: &Start) -> Result<u32, Refusal> {
    let channel = versions::pushed(state, &command.channel)?;
    if state.migrations.rollouts.contains_key(&command.id) {
        return Err(Refusal::AlreadyExists(format!("rollout {}", command.id)));
    }
    super::check_none_open(state, &command.channel)?;
    if let Some(unknown) = command.selection.regions.iter().find(|name| !state.regions.contains_key(*name)) {
        return Err(Refusal::RegionUnknown(unknown.clone()));
    }
    for (key, value) in &command.selection.labels {
        waves::check_label(state, "labels", key, Some(value))?;
    }
    match command.version.as_str() {
        "" => Ok(channel.versions.len() as u32),
        text => crate::schema::migration::version_names::resolve(state, &command.channel, channel, text),
    }
}

/// Trims earlier rollouts to keep the state small. If the `new` rollout has tenants to migrate, the channel's earlier
/// rollouts can no longer be rolled back. Their lists of members are then dropped, because only a rollback needs them.
fn retire_earlier(state: &mut State, new: &Rollout) {
    let earlier = super::all(state).filter(|old| old.channel == new.channel && !old.members.is_empty());
    for mut old in earlier.filter(|_| new.is_open()).cloned().collect::<Vec<_>>() {
        old.members.clear();
        old.failures = old.failures.take(OLD_FAILURES_MAX);
        old.store(state);
    }
    let mut ended: Vec<_> = super::all(state).filter(|old| !old.is_open()).collect();
    ended.sort_by_key(|old| Reverse(old.started));
    let oldest: Vec<RolloutId> = ended.iter().skip(ENDED_MAX - 1).map(|old| old.id.clone()).collect();
    for id in oldest {
        state.migrations.rollouts.remove(&id);
    }
}
