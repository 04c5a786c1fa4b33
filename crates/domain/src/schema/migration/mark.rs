//! Decides whether an operator may record that a tenant was taken to another version by hand. Such a migration runs no
//! file.

use super::migrate::{Migrate, Repair, Request};
use super::version_names;
use crate::cluster::version::RELEASE_0_5;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::Tenant;

/// The capability of an agent that can record a version. An older agent would run the file instead.
pub const CAPABILITY: &str = "mark_version";

impl Request {
    /// What the request records, if it only records a version. That needs the version's name, so that a repeated
    /// command cannot skip a second file.
    pub fn mark(&self, state: &State) -> Option<Repair> {
        let only_records = state.cluster.version >= RELEASE_0_5
            && !self.version.is_empty()
            && state.migrations.half_applied(&self.tenant).is_none();
        self.repair.filter(|repair| only_records && *repair != Repair::Retry)
    }
}

pub(super) fn check(state: &State, tenant: &Tenant, task: &Migrate) -> Result<(), Refusal> {
    let (applied, target) = (tenant.schema.applied, task.target);
    let label = |version| version_names::label(state, &tenant.schema.channel, version);
    let mut members = state.groups.get(&tenant.placement.group).into_iter().flat_map(|group| &group.members);
    let next = match task.mark {
        _ if members.any(|member| !member.facts.steps.contains(CAPABILITY)) => {
            format!("upgrade the agents of group {} before you mark a version", tenant.placement.group)
        }
        _ if task.from != applied => "its version has changed while the command was queued".to_owned(),
        Some(Repair::MarkUndone) if target > applied => {
            format!("--mark-undone needs the version that it is back at, and {} is later", label(target))
        }
        Some(Repair::MarkApplied) if target < applied => {
            format!("version {} is recorded as applied already", label(target))
        }
        Some(Repair::MarkApplied) if target > applied + 1 => {
            format!("version {} comes first; migrate to it, or mark it as applied too", label(applied + 1))
        }
        _ => return Ok(()),
    };
    Err(Refusal::WrongState {
        tenant: tenant.slug.to_string(),
        state: format!("at version {}", label(applied)),
        next,
    })
}
