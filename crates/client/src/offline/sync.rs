//! A task that copies tenants from the registry's watch stream into the offline cache, and fetches their passwords.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use reeve_pki::Credentials;
use reeve_proto::v1::{GetCredentialRequest, WhoAmIRequest};
use reeve_types::TenantId;
use tonic::Request;

use super::{OfflineCache, SavedTenant};
use crate::cache::{Cache, LEASE};
use crate::pools::{CredentialLease, Pools};
use crate::rpc::Api;
use crate::trace::{debug, warn};
use crate::{Error, IdentityFiles, Resolution, identity};

const TICK: Duration = Duration::from_millis(200);
/// The interval between requests for the offline limits. A group's offline limit is how long the saved data of its
/// tenants stays valid. These requests also detect whether the registry is reachable.
const LIMITS_EVERY: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of passwords that are fetched before the file is written.
const FETCHES_MAX: usize = 50;
/// A saved tenant's expiry time is set a little later than necessary, so that the file is not rewritten in every
/// round. This margin is a tenth of the offline limit, but at most this long.
const EXTEND_EVERY_MAX: Duration = Duration::from_secs(600);
/// The delay before retrying a file write or a certificate renewal.
const RETRY: Duration = Duration::from_secs(10);

/// The task that updates the offline cache.
pub(crate) struct OfflineSync {
    pub(crate) offline: Arc<OfflineCache>,
    pub(crate) api: Api,
    pub(crate) cache: Arc<Cache>,
    pub(crate) pools: Arc<Pools>,
    pub(crate) credentials: Credentials,
    pub(crate) files: Option<IdentityFiles>,
}

/// The state that the task keeps between rounds.
#[derive(Default)]
struct Memory {
    /// The offline limit of each group. `None` until a node has answered.
    limits: Option<HashMap<String, Duration>>,
    next_limits: Option<Instant>,
    /// The certificate lifetime that the registry required when this task last renewed the certificate.
    renewed_for: Option<Duration>,
    next_renewal: Option<Instant>,
    /// A lease for each saved password. The lease makes a password rotation wait until the file has the new password.
    leases: HashMap<TenantId, (Arc<Resolution>, CredentialLease)>,
    /// The leases of old passwords. They are kept until the file no longer contains those passwords.
    outdated: Vec<CredentialLease>,
    /// When to write the file, if it is out of date.
    next_write: Option<Instant>,
}

impl OfflineSync {
    /// Runs until the `Fleet` is closed or dropped.
    pub(crate) async fn run(self) {
        let mut memory = Memory::default();
        let rounds = async {
            loop {
                self.round(&mut memory).await;
                tokio::time::sleep(TICK).await;
            }
        };
        self.offline.closing.run_until_cancelled(rounds).await;
    }

    async fn round(&self, memory: &mut Memory) {
        let mut tenants = self.offline.saved.read().tenants.clone();
        if is_due(memory.next_limits) {
            match self.read_limits(memory).await {
                Ok(()) => self.offline.is_cut_off.store(false, Ordering::Relaxed),
                Err(error) => {
                    debug!(%error, "the offline limits were not read");
                    let is_cut_off = matches!(error, Error::Retry(_));
                    self.offline.is_cut_off.store(is_cut_off, Ordering::Relaxed);
                    if matches!(error, Error::Denied(_)) {
                        memory.limits = Some(HashMap::new());
                    }
                }
            }
            memory.next_limits = Some(Instant::now() + LIMITS_EVERY);
        }
        if let Some(limits) = memory.limits.clone() {
            tenants.retain(|_, saved| limits.contains_key(saved.resolution.group()));
            self.follow_watch(&limits, &mut tenants, memory).await;
        }
        let gone = memory.leases.extract_if(|tenant, _| !tenants.contains_key(tenant));
        memory.outdated.extend(gone.map(|(_, (_, lease))| lease));
        let has_changed = tenants != self.offline.saved.read().tenants;
        if has_changed {
            self.offline.replace(tenants.clone());
            memory.next_write.get_or_insert_with(Instant::now);
        }
        if memory.next_write.is_none() {
            memory.outdated.clear();
        } else if is_due(memory.next_write) {
            self.write(tenants, memory).await;
        }
    }

    async fn read_limits(&self, memory: &mut Memory) -> Result<(), Error> {
        let mut request = Request::new(WhoAmIRequest {});
        request.set_timeout(CALL_TIMEOUT);
        let response = self.api.access().who_am_i(request).await?.into_inner();
        let groups = response.offline_groups.into_iter();
        let limits = groups.filter_map(|one| Some((one.group, Duration::try_from(one.limit?).ok()?)));
        let limits: HashMap<String, Duration> = limits.collect();
        if limits.is_empty() && memory.limits.as_ref() != Some(&limits) {
            warn!("the offline cache stays empty until `reeve group offline` allows this service to use it");
        }
        memory.limits = Some(limits);

        let wanted = response.certificate_lifetime.and_then(|lifetime| Duration::try_from(lifetime).ok());
        let is_short = wanted.is_some_and(|wanted| identity::lasts_less_than(&self.credentials, wanted));
        // Renew only once for each lifetime that the registry requires. A certificate cannot outlive its issuing CA.
        // If that CA expires soon, every renewed certificate would be too short-lived.
        if is_short && wanted != memory.renewed_for && is_due(memory.next_renewal) {
            memory.next_renewal = Some(Instant::now() + RETRY);
            match identity::renew(&self.api, &self.credentials, self.files.as_ref()).await {
                Ok(identity::RenewalOutcome::Renewed) => memory.renewed_for = wanted,
                Ok(_) => {}
                Err(error) => {
                    warn!(
                        %error,
                        "the certificate's lifetime is too short for the offline limit, and its renewal failed"
                    )
                }
            }
        }
        Ok(())
    }

    /// Updates `tenants` from the watch. A saved tenant is left unchanged while its group elects a primary. After a
    /// password rotation, it is also left unchanged until the new password has been fetched.
    async fn follow_watch(
        &self,
        limits: &HashMap<String, Duration>,
        tenants: &mut HashMap<TenantId, SavedTenant>,
        memory: &mut Memory,
    ) {
        let is_wanted = |one: &Resolution| {
            limits.contains_key(one.group()) && (one.serves() || one.is_changing_primary())
        };
        let Some((wanted, confirmed)) = self.cache.watched_tenants(is_wanted) else {
            return;
        };
        let ids: HashSet<&TenantId> = wanted.iter().map(|one| &one.tenant).collect();
        tenants.retain(|id, _| ids.contains(id));
        let age = confirmed.elapsed();
        let is_online = age < LEASE && !self.offline.is_cut_off();
        let mut fetches_left = if is_online { FETCHES_MAX } else { 0 };
        for resolution in &wanted {
            if !resolution.serves() {
                continue;
            }
            let (id, limit) = (&resolution.tenant, limits[resolution.group()]);
            let needed = SystemTime::now() - age + limit;
            let extension = (limit / 10).min(EXTEND_EVERY_MAX);
            let is_held = memory.leases.get(id).is_some_and(|(held, _)| held.rank() == resolution.rank());
            if !is_held && fetches_left > 0 {
                fetches_left -= 1;
                match self.fetch(resolution, needed + extension, memory).await {
                    Ok(saved) => drop(tenants.insert(id.clone(), saved)),
                    Err(error) => {
                        debug!(tenant = %id, %error, "a password for the offline cache was not fetched");
                        if error.is_transient() {
                            fetches_left = 0;
                        }
                    }
                }
            }
            let saved = tenants.get_mut(id);
            if let Some(saved) =
                saved.filter(|saved| saved.credential.version == resolution.credential_version)
            {
                if saved.resolution.server_ca_pem() != resolution.server_ca_pem() {
                    // The saved credential includes the hash of a root certificate. A pool opens only if the server's
                    // CA bundle contains that root. Clear the hash, because the new bundle may lack the root.
                    saved.credential.server_ca_sha256.clear();
                }
                saved.resolution = resolution.clone();
                // Extend the expiry time if it no longer covers the offline limit. Move it earlier if the offline
                // limit was shortened.
                if saved.expires < needed || saved.expires > needed + 2 * extension {
                    saved.expires = needed + extension;
                }
            }
        }
    }

    async fn fetch(
        &self,
        resolution: &Arc<Resolution>,
        expires: SystemTime,
        memory: &mut Memory,
    ) -> Result<SavedTenant, Error> {
        let tenant = &resolution.tenant;
        let lease =
            self.pools.hold(resolution).ok_or_else(|| Error::Superseded { tenant: tenant.to_string() })?;
        let mut request = Request::new(GetCredentialRequest {
            tenant_id: tenant.to_string(),
            version: resolution.credential_version,
            slot: String::new(),
            instance: self.pools.held().instance(tenant),
        });
        request.set_timeout(CALL_TIMEOUT);
        let credential = self.api.resolver().get_credential(request).await?.into_inner();
        let former = memory.leases.insert(tenant.clone(), (resolution.clone(), lease));
        memory.outdated.extend(former.map(|(_, lease)| lease));
        Ok(SavedTenant { resolution: resolution.clone(), credential, expires })
    }

    async fn write(&self, tenants: HashMap<TenantId, SavedTenant>, memory: &mut Memory) {
        let file = self.offline.file.clone();
        let written = tokio::task::spawn_blocking(move || file.write(&tenants)).await;
        memory.next_write = Some(Instant::now() + RETRY);
        match written {
            Ok(Ok(())) => {
                memory.next_write = None;
                memory.outdated.clear();
            }
            Ok(Err(error)) => {
                warn!(%error, "the offline cache was not saved; a restart would lose its latest changes")
            }
            Err(error) => debug!(%error, "saving the offline cache was interrupted"),
        }
    }
}

fn is_due(time: Option<Instant>) -> bool {
    time.is_none_or(|time| time <= Instant::now())
}
