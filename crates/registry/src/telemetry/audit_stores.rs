//! Metrics for the audit stores, which hold copies of the audit log. The stores are verified on a schedule. The
//! results are in the replicated State, so every node exports these metrics.

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use reeve_domain::audit::store::verification;
use reeve_domain::{Stamp, State};

use super::metrics::add;

/// Part of a node's [`Metrics`](super::Metrics).
pub struct AuditStoreMetrics {
    problems: Gauge,
    unverified: Gauge,
}

impl AuditStoreMetrics {
    pub(super) fn new(to: &mut Registry) -> AuditStoreMetrics {
        AuditStoreMetrics {
            problems: add(
                to,
                "audit_store_problems",
                "Missing or changed items that the last verification found in the audit stores; 0 once an admin accepts these problems",
            ),
            unverified: add(
                to,
                "audit_store_unverified",
                "1 if the last verification could not read an audit store, or if no verification has finished for twice the verification interval",
            ),
        }
    }

    pub(super) fn update(&self, state: &State, now: Stamp) {
        let problems = state.audit_verification.open_problems();
        self.problems.set(problems.map_or(0, |problems| problems.count.into()));
        self.unverified.set(verification::unverified(state, now).is_some().into());
    }
}
