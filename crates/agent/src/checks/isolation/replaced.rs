//! F5: replaced databases that the registry does not list, so that no expiry would ever drop them.
//!
//! A failover to a lagging replica leaves one when it loses the undo of a restore, or the drop of a replaced database.

use std::collections::BTreeSet;
use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_database::isolation::{AllowedObjects, found};
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_domain::backup::UNLISTED_QUERY_MAX;
use reeve_domain::isolation::{ObservedFinding, Rule};
use reeve_proto::v1::GetAdmissionRequest;
use tracing::debug;

const REPLACED: &str = "SELECT datname::text FROM pg_database \
    WHERE datname ~ '^t_[0-9a-f]{12}_old_[0-9a-f]{16}$' AND datname <> ALL ($1) AND oid IN {our_databases}";
/// The other rules' findings wait for this call.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The registry's last answer, which stands while it does not answer again.
#[derive(Debug, Default)]
pub(super) struct ReplacedCheck {
    unlisted: BTreeSet<String>,
}

impl ReplacedCheck {
    /// Checks the replaced databases of `tenants`. Those of any other tenant are reported as its leftovers.
    pub(super) async fn check(
        &mut self,
        server: &Server,
        api: &Api,
        allowed: &AllowedObjects,
        tenants: &BTreeSet<TenantId>,
    ) -> Result<Vec<ObservedFinding>, Error> {
        let on_server = async || {
            let query = sqlx::query_scalar::<_, String>(server.fill(REPLACED));
            query.bind(&allowed.databases).fetch_all(server).await
        };
        let is_of_tenants = |name: &String| {
            let id = name.split("_old_").next().unwrap_or_default();
            TenantId::parse(id).is_ok_and(|id| tenants.contains(&id))
        };
        let replaced: Vec<String> = on_server().await?.into_iter().filter(is_of_tenants).collect();
        if replaced.is_empty() {
            self.unlisted.clear();
            return Ok(Vec::new());
        }
        match unlisted(api, &replaced).await {
            Ok(names) => self.unlisted = names,
            Err(status) => debug!(%status, "the registry's list of replaced databases was not read"),
        }
        // The registry also stops listing a database that a step has dropped or renamed meanwhile.
        let remaining = on_server().await?;
        self.unlisted.retain(|name| remaining.contains(name));
        // A finding of the tenant itself would block the restore that repairs it.
        let finding = |name| {
            let subject = format!("replaced database {name}: the registry does not list it");
            let remedy = "a failover may have lost a restore's undo or a discard; drop it on the server once you have \
                checked that the tenant has its rows";
            found(Rule::Unknown, None, subject, remedy)
        };
        Ok(self.unlisted.iter().map(finding).collect())
    }
}

async fn unlisted(api: &Api, replaced: &[String]) -> Result<BTreeSet<String>, tonic::Status> {
    let mut unlisted = BTreeSet::new();
    for names in replaced.chunks(UNLISTED_QUERY_MAX) {
        let mut request = tonic::Request::new(GetAdmissionRequest {
            replaced_databases: names.to_vec(),
        });
        request.set_timeout(REGISTRY_TIMEOUT);
        let answer = api.agents().get_admission(request).await?;
        unlisted.extend(answer.into_inner().unlisted_databases);
    }
    Ok(unlisted)
}
