//! Converts between wire and domain types. Incoming strings are parsed and validated here.

mod access;
pub mod adoption;
pub mod advice;
mod agent;
mod alert;
mod audit;
pub mod audit_event;
pub mod backup;
pub mod backup_store;
pub mod base_backups;
pub mod branch;
pub mod compliance;
mod credential;
pub mod encryption;
pub mod errors;
mod evacuation;
mod external;
mod group;
mod group_config;
pub mod handover;
mod health;
pub mod history;
mod holders;
mod incident;
pub mod integrity;
mod isolation;
pub mod key;
pub mod maintenance;
pub mod mask;
pub mod migration;
pub mod online;
mod operation;
pub mod people;
mod receiver;
mod record;
mod refusal;
pub mod replication;
mod resolution;
mod schema;
pub mod schema_upload;
pub mod sequences;
pub mod sessions;
pub mod signed_record;
pub mod sink_url;
mod software;
mod step_input;
pub mod taken_over;
mod tenant;
pub mod traffic;
pub mod typed;
pub mod usage;
pub mod wal_archive;
pub mod wal_position;

pub use access::{principal, role, role_from_wire};
pub use agent::{facts, facts_from_wire, key, order, progress_from_wire, report, spec};
pub use alert::alert;
pub use audit::{record, record_from_wire};
pub use credential::credential;
pub use evacuation::evacuation;
pub use group::{endpoint, group, region};
pub use group_config::{config_status, config_update_from_wire, group_config};
pub use health::{
    TENANTS_MAX, TenantHealthReport, cause, condition, grade, health_reports_from_wire, not_ready, vitals,
};
pub use incident::{incident, mute};
pub use isolation::{audited, finding, found, found_from_wire, scope, scope_from_wire};
pub use operation::{
    operation, operation_limits, operation_limits_from_wire, operation_status_from_wire, progress,
    scheduling_from_wire, wanted_limits_from_wire,
};
pub use receiver::{configured_receiver, receiver};
pub use reeve_proto::values::claim::{claim, claim_from_wire, claims_from_wire, domain};
pub use reeve_proto::values::text::{
    is_odd, labels_from_wire, line, setting_from_wire, settings, settings_from_wire,
};
pub use reeve_proto::values::{BadField, time};
pub use refusal::{reason, refusal};
pub use resolution::{resolution, state as tenant_state};
pub use schema::{
    chunk_hashes_from_wire, default_channels, push_from_wire, schema_channel, schema_summary,
    template_from_wire,
};
pub use tenant::{
    CONNECTIONS_DEFAULT, DISPLAY_NAME_BYTES_MAX, NewTenantSpec, allowlist_from_wire, class_from_wire,
    database_settings_from_wire, reclaimed_from_wire, status_from_wire, tenant, wanted_from_wire,
};

use reeve_domain::Revision;
use reeve_proto::v1;
use reeve_proto::values::text;

/// Describes how up to date the data in a response is.
pub fn freshness(
    revision: Revision,
    staleness: Option<std::time::Duration>,
    stale: bool,
    node: reeve_domain::NodeId,
) -> v1::Freshness {
    v1::Freshness { revision: revision.0, staleness: staleness.map(time::duration), stale, node_id: node.0 }
}
