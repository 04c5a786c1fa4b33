//! The alerts about stuck rollouts and schema drift.

use std::collections::BTreeMap;

use crate::ids::Stamp;
use crate::machine::state::State;
use crate::monitoring::alert::{Kind, Occurrence};
use crate::schema::migration::rollout::{self, Status};
use crate::values::Name;

/// A running rollout is stuck if no migration has started or finished for this long.
const STUCK_MS: u64 = 3_600_000;

/// The alerts that should be open, by kind and channel, with one line for each cause.
pub(crate) fn evaluate(state: &State, now: Stamp) -> BTreeMap<(Kind, &Name), Vec<Occurrence>> {
    let mut alerts: BTreeMap<_, Vec<Occurrence>> = BTreeMap::new();
    for rollout in rollout::all(state) {
        let why = match rollout.status {
            Status::Halted => rollout.why(state),
            Status::Running if now.millis_since(rollout.progressed) >= STUCK_MS => {
                "no progress for an hour".to_owned()
            }
            _ => continue,
        };
        let stuck = Occurrence { tenant: None, detail: format!("{}: {why}", rollout.id) };
        alerts.insert((Kind::RolloutStuck, &rollout.channel), vec![stuck]);
    }
    for (id, schema) in &state.migrations.tenants {
        let first = schema.drift.as_ref().and_then(|last| last.found.differences.first());
        let why =
            first.map(String::as_str).or(schema.half_applied.as_ref().map(|_| "a file is half-applied"));
        if let Some((why, tenant)) = why.and_then(|why| Some((why, state.tenants.get(id)?))) {
            let causes = alerts.entry((Kind::SchemaDrift, &tenant.schema.channel)).or_default();
            // A half-applied migration file is worse than drift, so list it first.
            let position = if schema.half_applied.is_some() { 0 } else { causes.len() };
            causes.insert(position, Occurrence::of(id, format!("{id}: {why}")));
        }
    }
    alerts
}
