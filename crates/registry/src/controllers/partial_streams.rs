//! Raises `StreamDown` for change streams that run but leave out tables.

use reeve_domain::State;
use reeve_domain::alert::{Kind, RaisedAlert};
use reeve_domain::cdc::report::Observations;
use reeve_domain::cdc::status::{self, Phase, Status};
use reeve_domain::ids::Stamp;
use reeve_domain::plan::alerts::AlertEvaluation;

/// The only error that an agent reports for a running stream is the list of tables that it leaves out.
pub(crate) fn is_partial(status: &Status<'_>) -> bool {
    matches!(status.phase, Phase::Streaming | Phase::Snapshot) && !status.detail.is_empty()
}

/// A group has one such alert, and its streams that send nothing come first.
pub(super) fn alerts(found: &mut AlertEvaluation, state: &State, observations: &Observations, now: Stamp) {
    for view in status::views(state, None) {
        if is_partial(&view.status(observations, now)) {
            let (stream, tenant) = (&view.stream.id, &view.tenant.id);
            let alert = RaisedAlert {
                kind: Kind::StreamDown,
                subject: view.group.name.to_string(),
                count: 0,
                detail: format!("{stream} of {tenant} leaves out tables; see `reeve cdc ls`"),
            };
            found.wrong.entry(alert.id()).or_insert(alert).count += 1;
        }
    }
}
