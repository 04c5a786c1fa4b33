//! Says why a rollout is paused.

use super::{Rollout, Stage, Status};
use crate::cluster::version::RELEASE_0_5;
use crate::ids::TenantId;
use crate::machine::state::State;
use crate::text::clip;

const CAUSE_BYTES_MAX: usize = 300;

impl Rollout {
    /// [`Rollout::detail`], with the first failed tenant's error if the rollout paused by itself. The text names
    /// tenants by id, so an alert may store it: a slug must not outlive its tenant's erasure.
    pub fn why(&self, state: &State) -> String {
        let has_failed = |id: &TenantId| {
            state.tenants.get(id).is_some_and(|tenant| self.stage(state, tenant) == Some(Stage::Failed))
        };
        let mut counted = self.failures.iter().filter(|(_, failure)| !failure.is_skipped);
        let first = counted.find(|(id, _)| self.status == Status::Halted && has_failed(id));
        let Some((id, failure)) = first else {
            return self.detail.clone();
        };
        // The text of a refusal may contain the slug.
        let line = failure.detail.lines().next().filter(|_| failure.operation.is_some());
        let cause = clip(line.unwrap_or(failure.code.as_str()), CAUSE_BYTES_MAX);
        format!("{}; tenant {id}: {cause}", self.detail)
    }

    /// Like [`Rollout::why`], but names tenants by slug.
    pub fn why_with_slugs(&self, state: &State) -> String {
        let why = self.why(state);
        let words = why.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let tenants = words.filter_map(|word| state.tenants.get(&TenantId::parse(word).ok()?));
        tenants.fold(why.clone(), |text, tenant| text.replace(tenant.id.as_str(), tenant.slug.as_str()))
    }

    /// Pauses the rollout for an operator. If it is paused already, the earlier cause is kept.
    pub(super) fn pause(&mut self, state: &State, actor: &str, reason: &str) {
        let paused = match reason {
            "" => format!("paused by {actor}"),
            reason => format!("paused by {actor}: {reason}"),
        };
        self.detail = match self.status {
            _ if state.cluster.version < RELEASE_0_5 => paused,
            Status::Halted => format!("{paused}; before that, {}", self.detail),
            Status::Paused if reason.is_empty() => return,
            _ => paused,
        };
        self.status = Status::Paused;
    }
}
