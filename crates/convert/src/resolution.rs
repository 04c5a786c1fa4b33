//! Converts a tenant's resolution, which tells a client where and how to connect.

use reeve_domain::Resolution;
use reeve_domain::group::Endpoint;
use reeve_domain::tenant::Status;
use reeve_domain::tenant::resolve::Trust;

use crate::{claim, endpoint, not_ready, settings};
use reeve_proto::v1;

pub fn state(status: Status) -> v1::tenant::State {
    match status {
        Status::Provisioning => v1::tenant::State::Provisioning,
        Status::Active => v1::tenant::State::Active,
        Status::Suspended => v1::tenant::State::Suspended,
        Status::Deleting => v1::tenant::State::Deleting,
        Status::Failed => v1::tenant::State::Failed,
    }
}

/// Converts a resolution. The result includes only the endpoints that belong to `network`.
///
/// `server_ca_pem` is the CA that the resolution's [`Trust`] refers to. Pass an empty string if the client already has
/// that CA.
pub fn resolution(from: &Resolution, network: &str, server_ca_pem: &str) -> v1::Resolution {
    let replicas = from.replicas.as_deref();
    let in_network = |all: &[Endpoint]| all.iter().filter(|e| e.is_in(network)).map(endpoint).collect();
    v1::Resolution {
        tenant_id: from.tenant.as_str().to_owned(),
        slug: from.slug.as_str().to_owned(),
        state: state(from.status) as i32,
        region: from.region.as_str().to_owned(),
        group: from.group.as_str().to_owned(),
        epoch: from.epoch.0,
        placement_number: from.number.0,
        database: from.database().to_owned(),
        role: from.role.clone(),
        credential_version: from.credential_version,
        write: from.endpoint(network).map(endpoint),
        read: replicas.map_or_else(Vec::new, |r| in_network(&r.read)),
        server_ca_pem: server_ca_pem.to_owned(),
        schema_version: from.schema_version,
        claims: from.claims.iter().map(claim).collect(),
        mod_revision: from.modified.0,
        not_ready: from.unready.as_deref().map(not_ready),
        settings: (!from.settings.is_empty()).then(|| settings(&from.settings)),
        members: replicas.map_or_else(Vec::new, |r| in_network(&r.members)),
        changing_primary: from.is_changing_primary(),
        switching: from.is_switching(),
        channel: from.attributes.channel.as_ref().map(ToString::to_string).unwrap_or_default(),
        labels: from.attributes.labels.clone().into_iter().collect(),
        is_copy: from.attributes.is_copy,
        external: from.trust != Trust::Cluster,
        external_ca_sha256: (from.trust.provider_ca()).map_or_else(Vec::new, |ca| ca.sha256.to_vec()),
    }
}
