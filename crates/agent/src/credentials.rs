//! Fetches the passwords of a tenant's two logins from the registry.

use reeve_client::grpc::Api;
use reeve_database::tenant::Slot;
use reeve_domain::TenantId;
use reeve_proto::v1::{ErrorReason, GetCredentialRequest};
use zeroize::Zeroizing;

/// A login and its password.
pub struct Login {
    pub slot: Slot,
    pub password: Zeroizing<String>,
}

/// Which of a tenant's logins to fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialSelector {
    /// The active login.
    InForce,
    /// The login that a rotation is preparing.
    Next { slot: Slot, version: u64 },
}

/// Where tenants' credentials come from.
#[tonic::async_trait]
pub trait CredentialSource: Send + Sync {
    /// Fetches a login of a tenant that is placed on this server.
    async fn fetch(&self, tenant: &TenantId, wanted: CredentialSelector) -> Result<Login, String>;

    /// Returns true if the registry does not place the tenant on this server. Fails if the registry gives no answer.
    async fn is_gone(&self, tenant: &TenantId) -> Result<bool, String>;

    /// Whether a rotation has prepared a new password that is not published yet.
    async fn has_next(&self, _tenant: &TenantId) -> Result<bool, String> {
        Ok(false)
    }
}

// These methods only delegate to free functions, because llvm-cov (22.1) crashes on a branch inside an async trait
// method.
#[tonic::async_trait]
impl CredentialSource for Api {
    async fn fetch(&self, tenant: &TenantId, wanted: CredentialSelector) -> Result<Login, String> {
        fetch(self, tenant, wanted).await
    }

    async fn is_gone(&self, tenant: &TenantId) -> Result<bool, String> {
        is_gone(self, tenant).await
    }

    async fn has_next(&self, tenant: &TenantId) -> Result<bool, String> {
        has_next(self, tenant).await
    }
}

async fn fetch(api: &Api, tenant: &TenantId, wanted: CredentialSelector) -> Result<Login, String> {
    let (slot, version) = match wanted {
        CredentialSelector::InForce => ("", 0),
        CredentialSelector::Next { slot: Slot::A, version } => ("a", version),
        CredentialSelector::Next { slot: Slot::B, version } => ("b", version),
    };
    let request = GetCredentialRequest {
        tenant_id: tenant.to_string(),
        version,
        slot: slot.to_owned(),
        instance: String::new(),
    };
    let answer = api.resolver().get_credential(request).await;
    let answer = answer.map_err(|status| format!("no credential: {}", status.message()))?;
    let answer = answer.into_inner();
    let slot = match answer.role.strip_prefix(tenant.as_str()) {
        Some("_a") => Slot::A,
        Some("_b") => Slot::B,
        _ => return Err("the registry returned a credential for another role".to_owned()),
    };
    Ok(Login { slot, password: Zeroizing::new(answer.password) })
}

async fn has_next(api: &Api, tenant: &TenantId) -> Result<bool, String> {
    let mut request = GetCredentialRequest { tenant_id: tenant.to_string(), ..Default::default() };
    let active = api.resolver().get_credential(request.clone()).await;
    let active = active.map_err(|status| status.message().to_owned())?.into_inner();
    request.version = active.version + 1;
    request.slot = if active.role.ends_with("_a") { "b" } else { "a" }.to_owned();
    match api.resolver().get_credential(request).await {
        Ok(_) => Ok(true),
        Err(status) if reeve_client::grpc::reason(&status).is_some() => Ok(false),
        Err(status) => Err(status.message().to_owned()),
    }
}

async fn is_gone(api: &Api, tenant: &TenantId) -> Result<bool, String> {
    let request = GetCredentialRequest { tenant_id: tenant.to_string(), ..Default::default() };
    match api.resolver().get_credential(request).await {
        Ok(_) => Ok(false),
        Err(status) if reeve_client::grpc::reason(&status) == Some(ErrorReason::TenantNotFound) => Ok(true),
        Err(status) => Err(status.message().to_owned()),
    }
}
