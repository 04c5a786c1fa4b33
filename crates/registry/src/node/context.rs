//! Handles to one node's components, shared by handlers and background tasks. Cheap to clone.

use std::sync::Arc;

use reeve_domain::NodeId;
use reeve_domain::monitoring::health::AgeLimits;
use reeve_pki::Credentials;

use crate::archive::Archive;
use crate::authority::Authority;
use crate::controllers::{DatabaseStatsTracker, LivenessTracker, ReplicationTracker, UsageTracker};
use crate::telemetry::Metrics;
use crate::watch::WatchHub;
use reeve_consensus::Consensus;

/// The rooms of one node.
#[derive(Clone)]
pub struct NodeContext {
    /// Proposals, reads, leadership.
    pub consensus: Consensus,
    /// What changed, in order.
    pub hub: WatchHub,
    /// What has left State: audit records, ended operations, old events.
    pub archive: Archive,
    /// Seals secrets and signs certificates.
    pub authority: Authority,
    /// The settings of sessions and single sign-on.
    pub sign_ins: Arc<crate::sign_in::SignIns>,
    pub metrics: Arc<Metrics>,
    /// Who was heard lately.
    pub liveness: LivenessTracker,
    /// How databases fare.
    pub database_stats: DatabaseStatsTracker,
    /// What members last reported about replication.
    pub replication: ReplicationTracker,
    /// What members last reported about disks and load.
    pub usage: UsageTracker,
    /// The tenants in the orders in which they are listed.
    pub tenant_index: crate::tenant_index::TenantIndex,
    /// What members last reported about their integrity checks.
    pub integrity: crate::controllers::IntegrityTracker,
    /// How far the deliveries to each webhook are.
    pub webhooks: crate::webhooks::WebhookTracker,
    /// The audit settings, and the audit records that wait for the store.
    pub audit_log: crate::audit_log::AuditLog,
    /// What primaries last reported about change streams.
    pub streams: Arc<parking_lot::Mutex<reeve_domain::stream::cdc::report::Observations>>,
    /// Refused calls that wait for their summary.
    pub refusals: crate::policy::RefusalLog,
    /// How old what is trusted may be.
    pub terms: AgeLimits,
    /// Signs what this node says to agents, with its own key.
    pub signer: Credentials,
    pub node_id: NodeId,
    /// The cluster's name, which is the trust domain.
    pub cluster: String,
}
