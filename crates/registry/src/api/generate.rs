//! Generates the ids and secrets of a new tenant or join token, before anything is proposed.

use reeve_convert::NewTenantSpec;
use reeve_domain::backup::deleted::Identity;
use reeve_domain::secret::Sealed;
use reeve_domain::tenant::Create;
use reeve_domain::tenant::credential::Slot;
use reeve_domain::{OperationId, State, TenantId};
use reeve_pki::{JoinToken, token};
use tonic::Status;

use crate::api::status;
use crate::authority::Authority;

/// The version of a new tenant's credential.
const VERSION_FIRST: u64 = 1;

/// Builds the create command, with all ids and secrets generated in advance.
pub(super) fn tenant(authority: &Authority, wanted: NewTenantSpec) -> Result<Create, Status> {
    tenant_with_id(authority, wanted, TenantId::from_random(rand::random()))
}

/// Like [`tenant`], for a tenant whose database already exists.
pub(super) fn tenant_with_id(
    authority: &Authority,
    wanted: NewTenantSpec,
    id: TenantId,
) -> Result<Create, Status> {
    let identity = identity_of(authority, id)?;
    Ok(Create {
        id: identity.id,
        operation: identity.operation,
        slug: wanted.slug,
        display_name: wanted.display_name,
        regions: wanted.regions,
        class: wanted.class,
        claims: wanted.claims,
        channel: wanted.channel,
        target: wanted.target,
        allowlist: wanted.allowlist,
        connections_max: wanted.connections_max,
        settings: wanted.settings,
        labels: wanted.labels,
        turn: wanted.scheduling,
        locale: wanted.locale,
        zone: wanted.zone,
        encrypted: wanted.encrypted,
        database_settings: wanted.database_settings,
        credential_a: identity.credential_a,
        credential_b: identity.credential_b,
        audit_key: identity.audit_key,
    })
}

/// The ids and secrets of a new tenant.
pub(super) fn identity(authority: &Authority) -> Result<Identity, Status> {
    identity_of(authority, TenantId::from_random(rand::random()))
}

fn identity_of(authority: &Authority, id: TenantId) -> Result<Identity, Status> {
    let audit_key = authority.new_key_sealed(&format!("audit_key/{id}"));
    Ok(Identity {
        operation: OperationId::from_random(rand::random()),
        credential_a: password(authority, &id, Slot::A)?,
        credential_b: password(authority, &id, Slot::B)?,
        audit_key: audit_key.map_err(|error| status::internal("encrypting an audit key", &error))?,
        id,
    })
}

fn password(authority: &Authority, tenant: &TenantId, slot: Slot) -> Result<Sealed, Status> {
    let sealed = authority.new_credential(tenant, slot, VERSION_FIRST);
    sealed.map_err(|error| status::internal("encrypting a credential", &error))
}

/// Generates a join token that pins this cluster's root certificate.
pub(super) fn join_token(state: &State) -> Result<JoinToken, Status> {
    let pin = token::pin_of(&state.cluster.root_ca_pem);
    let token = pin.and_then(JoinToken::mint);
    token.map_err(|error| status::internal("creating a join token", &error))
}
