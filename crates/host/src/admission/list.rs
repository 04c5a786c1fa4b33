//! Fetches the registry's list of the tenants that may connect to a group.

use std::collections::BTreeSet;
use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_database::Error;
use reeve_domain::TenantId;
use reeve_domain::values::Cidr;
use reeve_proto::v1::GetAdmissionRequest;

use crate::hba::access::{Allowlists, Blocked};

/// The total timeout of a fetch, including retries. The API client starts with a much shorter timeout per attempt. If
/// a registry node does not respond in time, the client retries with a longer timeout.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The registry's response to `GetAdmission`.
#[derive(Clone, Debug, Default)]
pub struct List {
    pub version: u64,
    /// The allowlist of every tenant in the response.
    pub allowlists: Allowlists,
    pub blocked: Blocked,
    /// The tenants whose allowlist is being changed by an operation's step. The step may still refuse the change.
    pub changing: BTreeSet<TenantId>,
}

pub async fn fetch(api: &Api) -> Result<List, Error> {
    let mut request = tonic::Request::new(GetAdmissionRequest::default());
    request.set_timeout(FETCH_TIMEOUT);
    let answer = (api.agents().get_admission(request).await)
        .map_err(|status| Error::retry("REGISTRY", format!("GetAdmission: {}", status.message())))?
        .into_inner();
    let mut list = List { version: answer.admission_version, ..List::default() };
    list.blocked.all = answer.fenced;
    let invalid = |why: String| Error::permanent("REGISTRY", format!("GetAdmission: {why}"));
    for tenant in &answer.tenants {
        let id = TenantId::parse(&tenant.tenant_id).map_err(|error| invalid(error.to_string()))?;
        let cidrs: Result<Vec<Cidr>, _> = tenant.allowlist_cidrs.iter().map(|c| Cidr::parse(c)).collect();
        list.blocked.tenants.extend(tenant.blocked.then(|| id.clone()));
        list.changing.extend(tenant.changing.then(|| id.clone()));
        let cidrs = cidrs.map_err(|error| invalid(error.to_string()))?;
        list.allowlists.insert(id, cidrs);
    }
    Ok(list)
}
