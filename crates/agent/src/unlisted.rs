//! Finds replaced databases (`TENANT_old_…`, kept after a restore) that the registry does not list.
//!
//! Such a database can appear after a failover to a lagging replica. The old primary had dropped the database, or had
//! renamed it back to undo a restore, but the replica missed that change. The registry does not know the database, and
//! so never expires it. If the replica missed an undo, the database may hold the only copy of some rows.
//!
//! This module also finds the databases of tenants that are missing from the registry after it was restored from a
//! backup. The other isolation rules do not report these databases, because the agent still has its own records of the
//! tenants.

use std::collections::BTreeSet;
use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_database::isolation::{AllowedObjects, found};
use reeve_database::provision::slugs;
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_domain::backup::UNLISTED_QUERY_MAX;
use reeve_domain::machine::frozen_text::{FORMER_SLUG, ORPHANED_DATABASE};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_proto::v1::{GetAdmissionRequest, GetAdmissionResponse};
use tracing::debug;

const REPLACED: &str = "SELECT datname::text FROM pg_database \
    WHERE datname ~ '^t_[0-9a-f]{12}_old_[0-9a-f]{16}$' AND left(datname, 14) = ANY ($1) AND oid IN {our_databases}";
const EXISTING: &str = "SELECT datname::text FROM pg_database WHERE datname::text = ANY ($1)";
/// This timeout is short, because waiting for the registry delays the report of all other isolation findings.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if the tenant has an unlisted database. Deleting the tenant would drop that database without a backup.
pub(crate) async fn refuse_any(server: &Server, api: &Api, tenant: &TenantId) -> Result<(), Error> {
    let replaced = replaced(server, &BTreeSet::from([tenant.clone()])).await?;
    match unlisted(api, &replaced).await?.first() {
        None => Ok(()),
        Some(name) => Err(Error::permanent(
            "UNLISTED_DATABASE",
            format!(
                "the server also has the tenant's database {name}, which may hold rows that no backup has; save \
                 its rows and drop it, or delete the tenant with --no-backup"
            ),
        )),
    }
}

/// The part of the isolation rule F5 that reports unlisted databases.
#[derive(Debug, Default)]
pub(crate) struct UnlistedCheck {
    /// The unlisted databases according to the registry's last answer.
    unlisted: BTreeSet<String>,
    /// The tenants' databases that the registry does not know, according to its last answer.
    unknown: BTreeSet<String>,
}

impl UnlistedCheck {
    /// Checks the replaced databases of `tenants`. If a replaced database belongs to an unknown tenant, another rule
    /// reports it as a leftover.
    pub(crate) async fn check(
        &mut self,
        server: &Server,
        api: &Api,
        allowed: &AllowedObjects,
        tenants: &BTreeSet<TenantId>,
    ) -> Result<Vec<ObservedFinding>, Error> {
        let mut names = replaced(server, tenants).await?;
        names.retain(|name| !allowed.databases.contains(name));
        match unlisted(api, &names).await {
            Ok(names) => self.unlisted = names,
            Err(error) => debug!(%error, "cannot read the registry's list of replaced databases"),
        }
        if !self.unlisted.is_empty() {
            // A step may have dropped or renamed a database after the first query. The registry would then call that
            // database unlisted. Query the server again, to avoid reporting a database that is gone.
            let remaining = replaced(server, tenants).await?;
            self.unlisted.retain(|name| remaining.contains(name));
        }
        // Do not attribute the finding to the tenant. A finding on the tenant would block restoring it, and a restore
        // is needed to repair the problem.
        let finding = |name| {
            let subject =
                format!("replaced database {name}: is unlisted, and may hold rows that its tenant lacks");
            let remedy = "a failover may have lost the undo of a restore; save this database's rows before you drop it";
            found(Rule::Unknown, None, subject, remedy)
        };
        Ok(self.unlisted.iter().map(finding).collect())
    }

    /// Asks the registry whether it knows the databases of the `omitted` tenants. These tenants are missing from the
    /// admission list that the registry sent to this agent.
    pub(crate) async fn check_omitted(
        &mut self,
        server: &Server,
        api: &Api,
        omitted: &[String],
    ) -> Result<Vec<ObservedFinding>, Error> {
        if omitted.is_empty() {
            self.unknown.clear();
            return Ok(Vec::new());
        }
        let names: Vec<String> = sqlx::query_scalar(EXISTING).bind(omitted).fetch_all(server).await?;
        match unknown(api, &names).await {
            Ok(unknown) => self.unknown = unknown,
            Err(error) => debug!(%error, "cannot ask the registry about unknown databases"),
        }
        self.unknown.retain(|name| names.contains(name));
        let finding = |name: &String| {
            found(Rule::Unknown, TenantId::parse(name).ok(), format!("{ORPHANED_DATABASE}{name}"), "")
        };
        Ok(self.unknown.iter().map(finding).collect())
    }
}

/// Adds the recorded slug to each finding about a tenant's orphaned database.
pub(crate) async fn add_slugs(server: &Server, findings: &mut [ObservedFinding]) -> Result<(), Error> {
    if !findings.iter().any(|finding| finding.subject.starts_with(ORPHANED_DATABASE)) {
        return Ok(());
    }
    let mut session = server.control("postgres").await?;
    let recorded = slugs::all(&mut session).await?;
    for finding in findings {
        let name = finding.subject.strip_prefix(ORPHANED_DATABASE);
        if let Some(slug) = name.and_then(|name| recorded.get(name)) {
            finding.detail = format!("{FORMER_SLUG}{slug}");
        }
    }
    Ok(())
}

async fn replaced(server: &Server, tenants: &BTreeSet<TenantId>) -> Result<Vec<String>, Error> {
    let tenants: Vec<&str> = tenants.iter().map(TenantId::as_str).collect();
    let query = sqlx::query_scalar(server.fill(REPLACED)).bind(tenants);
    Ok(query.fetch_all(server).await?)
}

async fn unlisted(api: &Api, replaced: &[String]) -> Result<BTreeSet<String>, Error> {
    let mut unlisted = BTreeSet::new();
    for names in replaced.chunks(UNLISTED_QUERY_MAX) {
        let request = GetAdmissionRequest { replaced_databases: names.to_vec(), ..Default::default() };
        unlisted.extend(ask(api, request).await?.unlisted_databases);
    }
    Ok(unlisted)
}

async fn unknown(api: &Api, omitted: &[String]) -> Result<BTreeSet<String>, Error> {
    let mut unknown = BTreeSet::new();
    for names in omitted.chunks(UNLISTED_QUERY_MAX) {
        let request = GetAdmissionRequest { omitted_databases: names.to_vec(), ..Default::default() };
        unknown.extend(ask(api, request).await?.unknown_databases);
    }
    Ok(unknown)
}

async fn ask(api: &Api, request: GetAdmissionRequest) -> Result<GetAdmissionResponse, Error> {
    let mut request = tonic::Request::new(request);
    request.set_timeout(REGISTRY_TIMEOUT);
    let answer = (api.agents().get_admission(request).await)
        .map_err(|status| Error::retry("REGISTRY", format!("GetAdmission: {}", status.message())))?;
    Ok(answer.into_inner())
}
