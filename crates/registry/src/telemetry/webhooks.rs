//! The metrics of webhooks. Only the leader delivers events, so other nodes do not export the gauges.

use std::collections::BTreeMap;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use reeve_domain::{Stamp, State};

use super::gauge_table::GaugeTable;
use super::metrics::{SingleLabel, add, each};
use crate::webhooks::WebhookTracker;

/// Part of a node's [`Metrics`](super::Metrics).
pub struct WebhookMetrics {
    pub(super) pending: GaugeTable<1>,
    pub(super) missed: GaugeTable<1>,
    pub(super) failing_seconds: GaugeTable<1>,
    deliveries: Family<SingleLabel, Counter>,
}

impl WebhookMetrics {
    pub(super) fn new(to: &mut Registry) -> WebhookMetrics {
        WebhookMetrics {
            pending: add(
                to,
                "webhook_pending_events",
                "Lifecycle events that wait for delivery to a webhook; leader only",
            ),
            missed: add(
                to,
                "webhook_missed_events",
                "Approximate number of events that were dropped from the event log before delivery to a webhook; a replay resets the count; leader only",
            ),
            failing_seconds: add(
                to,
                "webhook_failing_seconds",
                "How long a webhook's deliveries have been failing; 0 if deliveries are not failing; leader only",
            ),
            deliveries: each(
                to,
                "webhook_deliveries",
                "Attempts to deliver a lifecycle event to a webhook, by result: ok or failed (will be retried)",
                ("result", &["ok", "failed"]),
            ),
        }
    }

    pub fn count(&self, is_delivered: bool) {
        let result = if is_delivered { "ok" } else { "failed" };
        self.deliveries.get_or_create(&[("result", result)]).inc();
    }

    pub(super) fn update(&self, state: &State, tracker: &WebhookTracker, leads: bool, now: Stamp) {
        let (mut pending, mut missed, mut failing) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for hook in state.webhooks.hooks.values().filter(|_| leads) {
            let labels = || [("webhook", hook.spec.name.to_string())];
            let progress = tracker.progress(hook);
            let count = progress.pending(&state.webhooks.log, |event| hook.subscribes_to(event.event_type));
            let failing_ms = progress.failing.as_ref().map_or(0, |failing| now.millis_since(failing.since));
            pending.insert(labels(), count as i64);
            missed.insert(labels(), progress.missed as i64);
            failing.insert(labels(), (failing_ms / 1_000) as i64);
        }
        self.pending.show(pending);
        self.missed.show(missed);
        self.failing_seconds.show(failing);
    }
}
