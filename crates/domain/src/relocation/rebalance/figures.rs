//! Gathers the figures (size, load and free capacity) that a rebalance needs about a group and its tenants, or
//! explains why the group is left out.

use super::search::{self, Usage};
use crate::group::Group;
use crate::group::usage::Reports;
use crate::group::usage::average::Averages;
use crate::group::usage::disk::{Disk, Purpose};
use crate::ids::Stamp;
use crate::machine::frozen_text::NOT_CHECKED;
use crate::machine::operation::Task;
use crate::machine::state::State;
use crate::relocation::evacuation;
use crate::tenant::Tenant;
use crate::values::Name;

/// How long load must have been measured before it can justify a move.
pub const SETTLED_MS: u64 = 60_000;
/// Loading a database also writes WAL and temporary files, so a target needs this many times the database's size.
const SPACE_FACTOR: u64 = 2;

/// The usage reports and load averages that the leader has collected.
#[derive(Clone, Copy)]
pub struct Measurements<'a> {
    pub reports: &'a Reports,
    pub averages: &'a Averages,
    pub now: Stamp,
}

/// A group with recent figures for all its tenants.
pub(super) struct Figures<'a> {
    pub group: &'a Group,
    pub limits: search::Group<'a>,
    pub window_ms: u64,
    /// The group's tenants, sorted by slug. A tenant that is being moved is listed under its target group.
    pub tenants: Vec<(&'a Tenant, Usage)>,
}

/// Gathers a group's figures. The error explains why the rebalance must leave the group out.
pub(super) fn of<'a>(
    state: &'a State,
    group: &'a Group,
    measured: Measurements<'_>,
) -> Result<Figures<'a>, String> {
    let name = &group.name;
    if let Some(why) = exclusion(state, group) {
        return Err(why.to_owned());
    }
    let no_figures = |member| format!("{NOT_CHECKED}agent {member} has sent no recent figures");
    let mut disks: Vec<&Disk> = Vec::new();
    for member in group.servers(state).map(|member| &member.name) {
        let report = measured.reports.of(member, measured.now);
        let report = report.filter(|_| !state.is_silent(member));
        let report = report.ok_or_else(|| no_figures(member))?;
        let data = report.disks.iter().find(|disk| disk.purpose == Purpose::Data);
        if data.is_some_and(|disk| disk.size_bytes == 0) {
            return Err(format!("{NOT_CHECKED}agent {member} cannot read its data disk"));
        }
        disks.extend(data);
    }
    let window_ms = measured.averages.window_ms(name, measured.now);
    let window_ms = window_ms.ok_or_else(|| no_figures(&group.primary))?;

    let placed = state.placed.get(name).into_iter().flatten();
    let staying = placed
        .filter_map(|id| state.tenant(id).ok())
        .filter(|tenant| tenant.has_database() && destination(state, tenant).is_none());
    let arriving = state
        .begun_operations()
        .filter_map(|open| state.tenant(&open.tenant).ok().filter(|t| t.operation.as_ref() == Some(&open.id)))
        .filter(|tenant| destination(state, tenant).is_some_and(|to| to == name));
    let (mut tenants, mut arriving_bytes, mut databases) = (Vec::new(), 0_u64, state.databases_in(name));
    for tenant in staying.chain(arriving) {
        let usage = usage_of(tenant, measured);
        let usage =
            usage.ok_or_else(|| format!("{NOT_CHECKED}the size of tenant {} is not known", tenant.slug))?;
        if tenant.placement.group != *name {
            (arriving_bytes, databases) = (arriving_bytes.saturating_add(usage.bytes), databases + 1);
        }
        tenants.push((tenant, usage));
    }
    tenants.sort_by(|a, b| a.0.slug.cmp(&b.0.slug));
    let spare = |disk: &&Disk| disk.free_bytes.saturating_sub(disk.min_free_bytes) / SPACE_FACTOR;
    let room_bytes = disks.iter().map(spare).min().unwrap_or(u64::MAX);
    Ok(Figures {
        group,
        limits: search::Group {
            region: &group.region,
            disk_bytes: disks.iter().map(|disk| disk.size_bytes).min(),
            room_bytes: room_bytes.saturating_sub(arriving_bytes),
            room_databases: (group.capacity as usize).saturating_sub(databases),
            is_load_settled: window_ms >= SETTLED_MS,
        },
        window_ms,
        tenants,
    })
}

fn exclusion(state: &State, group: &Group) -> Option<&'static str> {
    let name = &group.name;
    match group.fenced {
        true => Some("it is fenced"),
        false if state.has_dedicated(name) => Some("it is dedicated to one tenant"),
        false if evacuation::open(state, name).is_some() => Some("it is being drained or upgraded"),
        false if !state.is_steady(name) => Some("it is changing its primary, or its server cannot be used"),
        false => None,
    }
}

/// The group that a tenant is moving to. `None` if the tenant is not moving, or has already switched.
fn destination<'a>(state: &'a State, tenant: &Tenant) -> Option<&'a Name> {
    match state.holder(&tenant.id)?.task.as_deref()? {
        Task::Move(task) if task.to != tenant.placement.group => Some(&task.to),
        _ => None,
    }
}

fn usage_of(tenant: &Tenant, measured: Measurements<'_>) -> Option<Usage> {
    let average = measured.averages.of(&tenant.id, measured.now)?;
    Some(Usage { bytes: average.size_bytes?, load_ms: (average.query_seconds * 1_000.0).round() as u64 })
}
