//! Runs steps for which the registry sends no order: periodic probes, and the removal of a deleted tenant's leftovers.

use std::time::Duration;

use reeve_database::Error;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_database::isolation::privileges;
use reeve_database::progress::Progress;
use reeve_database::provision::database_settings::allows_large_objects;
use reeve_database::provision::{ADOPTED, tenant_roles};
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_domain::TenantId;
use reeve_domain::machine::operation::Goal;
use reeve_host::outcome::Outcome;

use super::StepExecutor;
use super::order::TIMEOUT_DEFAULT;
use crate::credentials::CredentialSelector;
use crate::hosting::BLOCKED;
use crate::steps;

const PROBE_MAX: Duration = Duration::from_secs(30);

impl StepExecutor {
    /// Takes the tenant's lock, and probes the tenant's isolation with its current login. Returns `None` if the tenant
    /// cannot be probed: it has no login or no HBA rules, it is blocked, or it is still moving here.
    ///
    /// On an external server, this reads the login's privileges instead, so that the provider's log gets no errors.
    pub async fn probe(&self, tenant: &TenantId) -> Option<Result<(), Error>> {
        let logins = self.hosting.desired_logins().checksums();
        let has = |ending| logins.contains_key(Ident::role(tenant, ending).as_str());
        if !has(RoleSuffix::A) && !has(RoleSuffix::B) {
            return None;
        }
        if !self.hosting.has_rules(tenant) {
            return None;
        }
        let probe = async {
            if self.hosting.external().is_some() {
                self.proved.lock().remove(tenant);
                return privileges::check(self.hosting.server(), tenant).await;
            }
            let fetched = self.credentials.fetch(tenant, CredentialSelector::InForce).await;
            let login = fetched.map_err(|error| Error::retry("CREDENTIAL", error))?;
            let tenant = TenantSpec {
                large_objects: allows_large_objects(self.hosting.server(), tenant).await?,
                ..unplaced(tenant, login.slot)
            };
            let progress = Progress::default();
            let context = self.context(&tenant, Some(&login), &progress);
            let probed = steps::forward(Goal::Probe, &context).await.map(drop);
            // This probe's result replaces the result of any earlier probe step.
            self.proved.lock().remove(&tenant.id);
            probed
        };
        let limited = tokio::time::timeout(PROBE_MAX, self.with_tenant_lock_read_only(tenant, probe));
        let timed_out = |_| Err(Error::retry("TIMEOUT", "the probe timed out"));
        let probed = limited.await.unwrap_or_else(timed_out);
        match probed.as_ref().map_err(Error::code) {
            Err(BLOCKED) => None,
            // The tenant is still moving here. Until the move ends, only the move's steps can fetch its password.
            Err("CREDENTIAL") if self.credentials.is_gone(tenant).await == Ok(true) => None,
            _ => Some(probed),
        }
    }

    /// Removes a deleted tenant's leftovers with the same steps as offboarding, and verifies the removal.
    ///
    /// First confirms with the registry that the tenant is gone, because a registry that was restored from a snapshot
    /// may have the tenant again. Removes nothing if the tenant's roles own objects outside the tenant's database,
    /// because those objects would be dropped with the roles. Never touches an adopted tenant.
    pub async fn reap(&self, tenant: &TenantId) -> Result<Vec<String>, Error> {
        let spec = unplaced(tenant, Slot::A);
        let progress = Progress::default();
        let context = self.context(&spec, None, &progress);
        let reaping = async {
            match self.credentials.is_gone(tenant).await {
                Ok(true) => {}
                Ok(false) => {
                    return Err(Error::permanent(
                        "PLACED",
                        "the registry still has this tenant on this server",
                    ));
                }
                Err(error) => return Err(Error::retry("REGISTRY", error)),
            }
            self.hosting.server().load_adopted().await?;
            if self.hosting.server().is_adopted(tenant) {
                return Err(Error::permanent(ADOPTED, "the tenant's database was adopted"));
            }
            let mut proof = Vec::new();
            for step in [Goal::RemoveHbaRules, Goal::DropDatabase, Goal::DropRoles, Goal::ProveAbsence] {
                tenant_roles::own_nothing_elsewhere(self.hosting.server(), tenant).await?;
                let (Outcome::Done(done) | Outcome::AlreadyTrue(done)) =
                    steps::forward(step, &context).await?;
                proof.extend(done.lines);
            }
            Ok(proof)
        };
        let limited = tokio::time::timeout(TIMEOUT_DEFAULT, self.with_tenant_lock(tenant, reaping));
        let timed_out = |_| Err(Error::retry("TIMEOUT", "it timed out"));
        limited.await.unwrap_or_else(timed_out)
    }
}

/// A spec for steps that need only the tenant's id and login.
pub(crate) fn unplaced(tenant: &TenantId, active_slot: Slot) -> TenantSpec {
    TenantSpec {
        id: tenant.clone(),
        slug: String::new(),
        connection_limit: 0,
        allowlist: Vec::new(),
        channel: String::new(),
        target_version: 0,
        active_slot,
        credential_version: 0,
        locale: String::new(),
        database_settings: Default::default(),
        large_objects: false,
    }
}
