//! Returns a tenant's password. The password is decrypted only after the caller is authorized and the audit record is
//! written.
//!
//! If the audit record cannot be committed, no password is returned. The registry lists the calling process as a
//! holder of the credential until the process releases the credential.

use reeve_domain::access::role::{Action, Role};
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::machine::operation::{self, DesiredChange};
use reeve_domain::relocation::server_settings;
use reeve_domain::tenant::credential::{Acknowledge, CredentialRead, NextCredential, Slot};
use reeve_domain::tenant::resolve::Trust;
use reeve_domain::{Command, State, Tenant, digest, tenant};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1::{AcknowledgeCredentialRequest, GetCredentialRequest, GetCredentialResponse};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::api::request::{lookup, parse};
use crate::api::status;
use crate::authority::credential;
use crate::policy::{self, CREDENTIAL_READ, Denied, Intent, RoleGrant};

/// Which password to return.
enum PasswordChoice {
    /// The active login's password.
    InForce,
    /// The password of the tenant's other, inactive login. This password works only until the tenant's first
    /// credential rotation is complete.
    Inactive,
    /// The password that a running rotation will install. Only an agent may read it.
    Next(NextCredential),
}

impl PasswordChoice {
    fn slot(&self, tenant: &Tenant) -> Slot {
        match self {
            PasswordChoice::InForce => tenant.credential.active,
            PasswordChoice::Inactive => tenant.credential.active.other(),
            PasswordChoice::Next(next) => next.slot,
        }
    }

    fn version(&self, tenant: &Tenant) -> u64 {
        match self {
            PasswordChoice::InForce | PasswordChoice::Inactive => tenant.credential.version,
            PasswordChoice::Next(next) => next.version,
        }
    }
}

/// Returns the password once the audit record is committed.
pub(super) async fn give(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: GetCredentialRequest,
) -> Result<GetCredentialResponse, Status> {
    let id = parse::tenant_id(&wire.tenant_id)?;
    let wanted = parse::slot(&wire.slot)?;
    let instance = parse::instance(wire.instance)?;
    let reading = ctx.read(call, ReadConsistency::Linearizable).await?;
    let grant = policy::authorize_role(&reading.state, &call.caller, call.action())?;
    let tenant = lookup::tenant_by_id(&reading.state, &grant, &id)?;
    let given = which(&reading.state, &grant, tenant, wanted, wire.version)?;
    let (slot, version) = (given.slot(tenant), given.version(tenant));

    let is_holder = grant.principal().role != Role::Agent;
    let permit = grant.permit(&reading.state, Some(&id))?;
    let command = match is_holder {
        true => Command::ReadCredential(CredentialRead { tenant: id.clone(), slot, version, instance }),
        false => Command::AuditOnly(AuditOnly {
            action: CREDENTIAL_READ.to_owned(),
            resource: AuditResource::Tenant(id.clone()),
            tenant: Some(id.clone()),
            detail: format!("v{version} slot {}", slot.letter()),
            validity: None,
        }),
    };
    let answered = ctx.propose(call, permit, Intent::new(command)).await?;

    // Check again: the caller's rights, the tenant's placement or the credential's version may have changed before
    // the audit record was committed.
    let state = &answered.state;
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    let tenant = lookup::tenant_by_id(state, &grant, &id)?;
    let given = which(state, &grant, tenant, Some(slot), version)?;
    open(ctx, state, tenant, &given)
}

/// Records that a process has released all of a tenant's credentials that are older than the given version.
pub(super) async fn acknowledge(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: AcknowledgeCredentialRequest,
) -> Result<(), Status> {
    let id = parse::tenant_id(&wire.tenant_id)?;
    let instance = parse::instance(wire.instance)?;
    let state = ctx.state_with(call, |state| state.tenants.contains_key(&id)).await?;
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    lookup::tenant_by_id(&state, &grant, &id)?;
    let permit = grant.permit(&state, Some(&id))?;
    let command = Acknowledge { tenant: id, version: wire.version, instance };
    let intent = Intent::new(Command::AcknowledgeCredential(command));
    ctx.propose(call, permit, intent).await.map(drop)
}

/// Chooses which password to return. Fails if the caller is not allowed to read that password.
fn which(
    state: &State,
    grant: &RoleGrant<'_>,
    tenant: &Tenant,
    wanted: Option<Slot>,
    version: u64,
) -> Result<PasswordChoice, Status> {
    let active = tenant.credential.active;
    let slot = wanted.unwrap_or(active);
    let is_agent = grant.principal().role == Role::Agent;
    if !is_agent {
        if tenant.status != tenant::Status::Active {
            let message = format!("tenant {} is {}", tenant.slug, tenant.status.as_str());
            let metadata = [("tenant", tenant.id.as_str()), ("state", tenant.status.as_str())];
            return Err(error::status(Reason::TenantNotServing, message, &metadata));
        }
        if tenant.dispute.is_some() {
            let message = format!(
                "tenant {} is fenced after a restore conflict, until an operator resumes it",
                tenant.slug
            );
            let metadata = [("tenant", tenant.id.as_str())];
            return Err(error::status(Reason::TenantNotServing, message, &metadata));
        }
        if slot != active {
            let denied = Denied::WrongRole { role: grant.principal().role, action: Action::ReadCredential };
            return Err(denied.into());
        }
    }
    let next = next(state, tenant).filter(|next| is_agent && (next.slot, next.version) == (slot, version));
    if let Some(next) = next {
        return Ok(PasswordChoice::Next(next.clone()));
    }
    let current = tenant.credential.version;
    if version != 0 && version != current {
        let message =
            format!("credential version {version} was requested, but the current version is {current}");
        return Err(error::status(Reason::Fenced, message, &[]));
    }
    Ok(match slot == active {
        true => PasswordChoice::InForce,
        false => PasswordChoice::Inactive,
    })
}

/// The credential that a running rotation will install.
fn next<'a>(state: &'a State, tenant: &Tenant) -> Option<&'a NextCredential> {
    let operation = state.operations.get(tenant.operation.as_ref()?)?;
    match &operation.wanted {
        Some(DesiredChange::Credential(next)) if operation.status == operation::Status::Running => Some(next),
        _ => None,
    }
}

fn open(
    ctx: &HandlerContext,
    state: &State,
    tenant: &Tenant,
    given: &PasswordChoice,
) -> Result<GetCredentialResponse, Status> {
    let (slot, version) = (given.slot(tenant), given.version(tenant));
    let sealed = match given {
        PasswordChoice::Next(next) => &next.sealed,
        PasswordChoice::InForce | PasswordChoice::Inactive => tenant.credential.sealed(slot),
    };
    let sealed_at = match given {
        // The inactive login's password was encrypted with the previous version number in its AAD. A new tenant is
        // the exception: both of its passwords have version 1.
        PasswordChoice::Inactive => version.saturating_sub(1).max(1),
        PasswordChoice::InForce | PasswordChoice::Next(_) => version,
    };
    // The AAD contains the tenant, the slot and the version, so decryption fails if the encrypted password was
    // swapped for another.
    let aad = credential::aad(&tenant.id, slot, sealed_at);
    let opened = ctx.node.authority.open(sealed, &aad).map_err(|error| cannot_open(&error))?;
    let password = std::str::from_utf8(&opened).map_err(|error| cannot_open(&error))?;
    let of_server = |name| server_settings::of_tenant(state, tenant, name).unwrap_or_default().to_owned();
    Ok(GetCredentialResponse {
        role: format!("{}_{}", tenant.id, slot.letter()),
        password: password.to_owned(),
        version,
        server_ca_sha256: match Trust::of(state, &tenant.placement.group) {
            Trust::Provider(None) => Vec::new(),
            trust => root_sha256(trust.pem(state))?.to_vec(),
        },
        server_time_zone: of_server("timezone"),
        server_date_style: of_server("datestyle"),
    })
}

/// Logs the cause. The caller learns only that this node cannot decrypt the credential now.
fn cannot_open(cause: &(dyn std::error::Error + 'static)) -> Status {
    tracing::error!(cause, "cannot decrypt a credential");
    let message = "this node cannot decrypt the credential; try another node, and notify an operator";
    error::status(Reason::Sealed, message, &[])
}

fn root_sha256(root_pem: &str) -> Result<[u8; 32], Status> {
    let der = CertificateDer::from_pem_slice(root_pem.as_bytes());
    let der = der.map_err(|error| status::internal("reading the root certificate", &error))?;
    Ok(digest::of_bytes(&[&der]))
}
