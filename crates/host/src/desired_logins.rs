//! Saves the list of tenant roles that may log in, with a checksum of each role's password verifier. The agent updates
//! this list before it changes a role in PostgreSQL.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use sha2::{Digest, Sha256};

use crate::disk;
use crate::hba::rules::HbaRules;

/// Lists each tenant service role that can log in. Each row has the tenant, the role, and the checksum of the role's
/// verifier. The checksum is empty if the agent's account cannot read verifiers.
const CAN_LOG_IN: &str = "SELECT left(rolname, 14), rolname::text, \
        CASE rolpassword WHEN '********' THEN '' ELSE encode(sha256(convert_to(rolpassword, 'UTF8')), 'hex') END \
    FROM {roles} WHERE rolcanlogin AND rolname ~ '^t_[0-9a-f]{12}_(a|b)$' AND (oid IN {our_roles}) IS TRUE \
    AND (rolpassword LIKE 'SCRAM-SHA-256$%' OR rolpassword = '********')";

/// The tenant roles that may log in.
pub struct DesiredLogins {
    path: PathBuf,
    wanted: Mutex<BTreeMap<String, String>>,
}

impl DesiredLogins {
    pub fn open(folder: &Path) -> io::Result<DesiredLogins> {
        let path = folder.join("logins.json");
        let wanted = disk::read_state(&path, None)?.unwrap_or_default();
        Ok(DesiredLogins { path, wanted: Mutex::new(wanted) })
    }

    fn keep(&self, next: BTreeMap<String, String>) -> io::Result<()> {
        disk::write_durably(&self.path, &serde_json::to_vec(&next)?)?;
        *self.wanted.lock() = next;
        Ok(())
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<String, String>)) -> io::Result<()> {
        let mut wanted = disk::lock(&self.wanted);
        let mut next = wanted.clone();
        change(&mut next);
        if next != *wanted {
            disk::write_durably(&self.path, &serde_json::to_vec(&next)?)?;
            *wanted = next;
        }
        Ok(())
    }

    /// Each role that may log in, with the checksum of its verifier.
    pub fn checksums(&self) -> BTreeMap<String, String> {
        disk::lock(&self.wanted).clone()
    }

    /// If `logins.json` is missing, builds the list from the logins in the catalog, for the tenants that have HBA
    /// rules. The file may have been lost, or the agent's folder may come from an earlier release that did not write
    /// the file.
    pub(crate) async fn adopt(&self, server: &Server, hba: &HbaRules) -> Result<(), Error> {
        if self.path.exists() {
            return Ok(());
        }
        let there: Vec<(String, String, String)> =
            sqlx::query_as(server.fill(CAN_LOG_IN)).fetch_all(server).await?;
        let open = hba.allowlists();
        let are_lost = hba.are_allowlists_lost();
        let is_open = |id: &str| are_lost || open.keys().any(|tenant| tenant.as_str() == id);
        let taken = there.into_iter().filter(|(tenant, _, _)| is_open(tenant));
        let taken: BTreeMap<String, String> = taken.map(|(_, role, sum)| (role, sum)).collect();
        if !taken.is_empty() {
            tracing::warn!(count = taken.len(), "found no saved list of logins; adopted the existing logins");
        }
        Ok(self.keep(taken)?)
    }

    /// Replaces the saved logins with the logins in the catalog, even for tenants without HBA rules. Call this after a
    /// promotion. Until the promotion, the former primary's agent made all changes to logins, so this agent's saved
    /// list is out of date.
    pub async fn take_from_catalog(&self, server: &Server) -> Result<(), Error> {
        let there: Vec<(String, String, String)> =
            sqlx::query_as(server.fill(CAN_LOG_IN)).fetch_all(server).await?;
        let taken: BTreeMap<String, String> = there.into_iter().map(|(_, role, sum)| (role, sum)).collect();
        // A promotion must succeed even if the agent's disk is full.
        if let Err(error) = self.change(|wanted| wanted.clone_from(&taken)) {
            tracing::warn!(%error, "the logins could not be saved");
            *self.wanted.lock() = taken;
        }
        Ok(())
    }

    /// Records that this role may log in with this verifier.
    pub fn allow(&self, tenant: &TenantId, login: RoleSuffix, verifier: &str) -> Result<(), Error> {
        let role = Ident::role(tenant, login).as_str().to_owned();
        let sum = hex::encode(Sha256::digest(verifier));
        Ok(self.change(|wanted| drop(wanted.insert(role, sum)))?)
    }

    /// Records that this role may not log in.
    pub fn revoke(&self, tenant: &TenantId, login: RoleSuffix) -> Result<(), Error> {
        let role = Ident::role(tenant, login);
        Ok(self.change(|wanted| drop(wanted.remove(role.as_str())))?)
    }

    /// Records that none of the tenant's roles may log in.
    pub fn revoke_all(&self, tenant: &TenantId) -> Result<(), Error> {
        let roles = RoleSuffix::ALL.map(|ending| Ident::role(tenant, ending).as_str().to_owned());
        let change = |wanted: &mut BTreeMap<String, String>| wanted.retain(|role, _| !roles.contains(role));
        Ok(self.change(change)?)
    }
}
