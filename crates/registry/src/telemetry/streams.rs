//! The metrics of change streams. Only the leader has the agents' reports, so other nodes do not export these metrics.

use std::collections::BTreeMap;

use prometheus_client::registry::Registry;
use reeve_domain::State;
use reeve_domain::stream::cdc::status;

use super::gauge_table::GaugeTable;
use super::metrics::add;
use crate::{NodeContext, controllers};

/// Part of a node's [`Metrics`](super::Metrics).
pub struct StreamMetrics {
    pub(super) down: GaugeTable<2>,
    pub(super) lag_bytes: GaugeTable<2>,
    pub(super) lag_seconds: GaugeTable<2>,
}

impl StreamMetrics {
    pub(super) fn new(to: &mut Registry) -> StreamMetrics {
        StreamMetrics {
            down: add(
                to,
                "cdc_stream_down",
                "1 while a change stream is not running, is blocked, omits tables or has no recent report from its agent; 0 while the stream is paused; leader only",
            ),
            lag_bytes: add(
                to,
                "cdc_lag_bytes",
                "Amount of WAL by which a change stream's sink lags; absent if unknown; leader only",
            ),
            lag_seconds: add(
                to,
                "cdc_lag_seconds",
                "How long a change stream's oldest unsent change has waited; absent if unknown; leader only",
            ),
        }
    }

    pub(super) fn update(&self, node: &NodeContext, state: &State) {
        let [mut down, mut lag_bytes, mut lag_seconds] = [BTreeMap::new(), BTreeMap::new(), BTreeMap::new()];
        if node.consensus.is_leader() {
            let observations = node.streams.lock().clone();
            for view in status::views(state, None) {
                let status = view.status(&observations, controllers::wall());
                let labels = [("group", view.group.name.to_string()), ("stream", view.stream.id.to_string())];
                if let Some(seen) = status.with_lag() {
                    lag_bytes.insert(labels.clone(), i64::try_from(seen.lag_bytes).unwrap_or(i64::MAX));
                    lag_seconds.insert(labels.clone(), i64::try_from(seen.lag_seconds).unwrap_or(i64::MAX));
                }
                let is_down = view.is_down(&status) || status.is_partial();
                down.insert(labels, i64::from(is_down));
            }
        }
        self.down.show(down);
        self.lag_bytes.show(lag_bytes);
        self.lag_seconds.show(lag_seconds);
    }
}
