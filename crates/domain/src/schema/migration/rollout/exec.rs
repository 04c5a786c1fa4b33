//! Starts or resumes a rollout for `reeve rollout exec`. That CLI command is the "caller" here. It migrates each
//! tenant by running a command that the user supplies.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{Action, Rollout, Start, Status};
use crate::ids::{RolloutId, Stamp};
use crate::machine::operation::Operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::{File, code_migrations};

/// The reason code of a migration that failed because the caller did not connect, so its command never ran.
pub const NO_RUNNER: &str = "NO_RUNNER";
/// How many commands may run at once on the caller's machine.
pub const JOBS: RangeInclusive<u32> = 1..=64;

/// An order to migrate a channel's tenants to `start.version`, which must be either a new version or the channel's
/// newest version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exec {
    pub start: Start,
    /// The dump of the template database. It is required if the version is new.
    pub template: Option<File>,
    pub jobs: u32,
    /// When resuming a rollout, skip the tenants that failed.
    pub skip_failed: bool,
}

pub(in crate::schema::migration) fn exec(
    state: &mut State,
    at: Stamp,
    actor: &str,
    order: Exec,
) -> Result<(Change, RolloutId), Refusal> {
    let Exec { start, template, jobs, skip_failed } = order;
    let channel = start.channel.clone();
    if code_migrations::is_new(state, &channel, &start.version)? {
        super::check_none_open(state, &channel)?;
        let missing = || Refusal::field("template", "is required for a new version; build it first");
        code_migrations::add(state, at, actor, &channel, &start.version, template.ok_or_else(missing)?)?;
    } else {
        check_not_withdrawn(state, &start)?;
    }
    let mut rollout = match super::open(state, &channel).cloned() {
        Some(open) => resume(state, at, actor, &open, &start, skip_failed)?,
        None => {
            let id = start.id.clone();
            // An empty version means the newest version. Do not pass the name, because a name such as `v2` could be
            // read as a position in the channel.
            let version = String::new();
            super::start(state, at, actor, Start { version, ..start })?;
            super::find(state, id.as_str())?.clone()
        }
    };
    rollout.jobs = Some(jobs);
    let id = rollout.id.clone();
    Ok((rollout.store(state), id))
}

/// Refuses to reuse a version whose rollout was aborted. That version's template may contain a migration that has
/// since been removed from the caller's code.
fn check_not_withdrawn(state: &State, start: &Start) -> Result<(), Refusal> {
    let is_aborted = |latest: &Rollout| {
        latest.status == Status::Aborted && code_migrations::base(state, &start.channel) != Some(latest.to)
    };
    if !super::latest(state, start.channel.as_str()).is_some_and(is_aborted) {
        return Ok(());
    }
    let why = format!(
        "the rollout of {} was aborted, so its template is not used again; name a new version",
        start.version
    );
    Err(Refusal::field("version", why))
}

/// Resumes the open rollout and makes the caller its actor. The rollout keeps its tenants, waves and soak time.
fn resume(
    state: &mut State,
    at: Stamp,
    actor: &str,
    open: &Rollout,
    start: &Start,
    skip_failed: bool,
) -> Result<Rollout, Refusal> {
    let action = Action::Resume { skip_failed, max_failures: Some(start.max_failures) };
    super::manage(state, at, actor, &open.id, action, "")?;
    let wave_opens = open.wave_opens.max(at);
    Ok(Rollout {
        actor: actor.to_owned(),
        per_instance: start.per_instance,
        locks: start.locks,
        wave_opens,
        progressed: wave_opens,
        ..super::find(state, open.id.as_str())?.clone()
    })
}

impl Rollout {
    /// Whether the rollout has ended with at least one failed tenant and no migrated tenant.
    pub(super) fn has_only_failures(&self) -> bool {
        let waves = || self.totals.iter().flat_map(|totals| &totals.waves);
        waves().any(|wave| wave.failed > 0) && waves().all(|wave| wave.done == 0)
    }

    /// Pauses the rollout because `reeve rollout exec` has disconnected. No failure is recorded for the tenant, but
    /// the rollout cannot migrate any tenant until `reeve rollout exec` is run again.
    pub(super) fn lost_its_runner(&mut self, operation: &Operation, detail: &str) {
        if self.status == Status::Running && operation.actor == self.actor {
            self.status = Status::Halted;
            self.detail = format!("`reeve rollout exec` is not running, or cannot reach the agent: {detail}");
        }
    }
}
