//! Connection pools. There is one pool for each combination of tenant, placement and credential. All pools in the
//! process share one connection budget.
//!
//! A new placement, epoch or credential gets a new pool, and the old pool is closed. There are two exceptions:
//!
//! - When an online move switches a tenant to another group, the pool is kept and is pointed to the new group.
//! - A pool with an old credential *drains*: it stays open briefly, so that a caller that has just received the pool
//!   does not fail. A draining pool is closed early if another pool needs its share of the budget.
//!
//! Each session is reset when it is released, so no state reaches the next caller, even after a cancellation.

pub(crate) mod acknowledge;
mod budget;
mod connections;
mod counters;
mod credentials;
mod environment;
mod eviction;
mod gate;
mod lru;
mod reset;
mod standby;
mod switch;
#[cfg(test)]
mod tests;
mod time_settings;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use reeve_pki::relay::{self, Relay, Target};
use reeve_proto::v1::GetCredentialResponse;
use reeve_types::TenantId;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use sha2::{Digest, Sha256};
use sqlx::{
    PgPool,
    postgres::{PgConnectOptions, PgSslMode},
};
use tokio::{runtime::Handle, sync::mpsc::UnboundedSender};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroize;

pub(crate) use self::budget::Budget;
use self::budget::{Account, Share};
#[cfg(feature = "metrics")]
pub(crate) use self::counters::PoolCounters;
pub(crate) use self::credentials::{Acknowledgement, CredentialLease, CredentialTracker};
use self::eviction::WaitReason;
use self::gate::Gate;
use self::lru::{Evictable, EvictedPool, PoolLookup};
use self::standby::StandbyTracker;
use self::time_settings::TimeSettings;
use crate::fleet::election::SWITCHING;
use crate::single_flight::SingleFlight;
use crate::{Error, Host, Resolution};

/// What the connections are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// An available standby, or the primary if there is none. A standby may lag, so use [`Access::Write`] to read
    /// your own writes.
    Read,
    /// The primary.
    Write,
}

/// Limits on the pools and connections of a `Fleet`. All clones of a `Fleet` share these limits.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The maximum number of open pools.
    pub pools_max: usize,
    /// The connection budget of the process. The pools of all `Fleet` instances share this budget, including pools
    /// that are closing. If the instances set different limits, each instance stays within its own limit, and the
    /// total stays within the largest limit.
    pub connections_max: u32,
    /// The maximum number of connections in one pool.
    pub connections_per_pool_max: u32,
    /// How long a caller waits for a free connection, for space in the connection budget, and for a group's new
    /// primary.
    pub patience: Duration,
    /// How long a connection may be idle before it is closed.
    pub idle_max: Duration,
    /// The maximum lifetime of a connection.
    pub lifetime_max: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            pools_max: 64,
            connections_max: 200,
            connections_per_pool_max: 8,
            patience: Duration::from_secs(5),
            idle_max: Duration::from_secs(60),
            lifetime_max: Duration::from_secs(1800),
        }
    }
}

/// The part of a pool's key that does not depend on its [`Rank`]. Only the newest pool of each target is cached.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PoolTarget {
    tenant: String,
    database: String,
    access: Access,
}

/// Placement number, epoch and credential version. Of two resolutions of a tenant, the newer one has the higher rank.
type Rank = (u64, u64, u64);
/// A rank that is higher than any real one.
const NOWHERE: Rank = (u64::MAX, u64::MAX, u64::MAX);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PoolKey {
    target: PoolTarget,
    role: String,
    host: Host,
    rank: Rank,
}

/// A pool and its share of the budget, which is released when the last connection is closed.
#[derive(Clone)]
struct OpenPool {
    pool: PgPool,
    share: Arc<Share>,
    lease: Arc<CredentialLease>,
    /// The runtime on which to close the pool, even if another `Fleet` evicts it.
    runtime: Handle,
    /// Cancelled when the pool is abandoned because its server may never answer again.
    abandoned: CancellationToken,
    gate: Arc<Gate>,
    /// See [`Resolution::is_external`]. Such a server is verified with its own CA, and never with the cluster's
    /// root certificates.
    is_external: bool,
}

impl Evictable for OpenPool {
    fn is_idle(&self) -> bool {
        // A connection that is being opened or reset counts as in use.
        self.pool.num_idle() >= self.pool.size() as usize
    }
}

/// Totals over all pools.
#[cfg(feature = "metrics")]
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolSizes {
    pub(crate) pools: usize,
    pub(crate) idle: usize,
    pub(crate) in_use: usize,
}

/// A draining pool stays open for the acquire timeout plus this margin. It is evicted earlier only if it is idle and
/// no other pool is idle.
const HANDOVER: Duration = Duration::from_secs(1);

/// A `Fleet` tracks the credentials of up to `pools_max * REMEMBERED_A_POOL` tenants. Each tenant that the `Fleet`
/// stops tracking must be reported to the registry, which costs one write. A generous limit keeps these writes rare.
const REMEMBERED_A_POOL: usize = 8;

/// All pools of one `Fleet`.
pub(crate) struct Pools {
    limits: Limits,
    application_name: String,
    budget: Arc<Budget>,
    account: Arc<Account>,
    flights: SingleFlight<PoolKey, WaitReason>,
    held: CredentialTracker,
    standbys: StandbyTracker,
    /// Cancelled when the `Fleet` is closed. No pool is opened after that, and draining pools close at once.
    closing: CancellationToken,
    /// Held while a caller searches for a pool to evict.
    eviction_lock: tokio::sync::Mutex<()>,
    /// The service's trusted root certificates after a CA rotation, and empty before the first rotation. Pools trust
    /// these roots in addition to the roots in a resolution, because the resolution may predate the rotation.
    roots_pem: parking_lot::Mutex<String>,
}

impl Pools {
    /// Creates an empty set of pools, which sends its credential acknowledgements to `ack_sender`.
    pub(crate) fn new(
        limits: Limits,
        budget: Arc<Budget>,
        application_name: String,
        ack_sender: UnboundedSender<Acknowledgement>,
    ) -> Pools {
        let remembered_max = limits.pools_max.saturating_mul(REMEMBERED_A_POOL);
        Pools {
            account: Arc::new(Account::new(&limits)),
            held: CredentialTracker::new(&application_name, remembered_max, ack_sender),
            limits,
            application_name,
            budget,
            flights: SingleFlight::default(),
            standbys: StandbyTracker::default(),
            closing: CancellationToken::new(),
            eviction_lock: tokio::sync::Mutex::default(),
            roots_pem: parking_lot::Mutex::default(),
        }
    }

    pub(crate) fn held(&self) -> &CredentialTracker {
        &self.held
    }

    /// Leases a resolution's password for use outside a pool, such as in the offline cache. Returns `None` if a
    /// later resolution is known.
    pub(crate) fn hold(&self, resolution: &Resolution) -> Option<CredentialLease> {
        self.held.lease(&resolution.tenant, rank(resolution))
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.limits.patience
    }

    /// Returns the pool for a resolution. If a new pool must be opened, calls `unseal` to fetch the credential.
    pub(crate) async fn get<F>(
        &self,
        resolution: &Resolution,
        access: Access,
        unseal: impl Fn() -> F,
    ) -> Result<PgPool, Error>
    where
        F: Future<Output = Result<GetCredentialResponse, Error>>,
    {
        let (true, Some(primary)) = (resolution.serves(), resolution.write()) else {
            return Err(resolution.not_serving());
        };
        let standbys = match access {
            Access::Read => resolution.read(),
            Access::Write => &[],
        };
        for standby in standby::in_order(standbys, &resolution.tenant) {
            let key = key(resolution, Access::Read, standby);
            if let Some(pool) = self.at(&key, resolution, &unseal).await? {
                return Ok(pool);
            }
            // The standby is unavailable. Drop its pool, so that a new pool is opened when the standby recovers.
            let gone = self.account.pool_cache.lock().take(&key);
            self.abandon(gone);
        }
        let key = key(resolution, Access::Write, primary);
        let pool = self.at(&key, resolution, &unseal).await?;
        pool.ok_or_else(|| superseded(&key))
    }

    /// Returns the pool for `key`, opening it if necessary. Returns `None` if its server is an unavailable standby.
    async fn at<F>(
        &self,
        key: &PoolKey,
        resolution: &Resolution,
        unseal: &impl Fn() -> F,
    ) -> Result<Option<PgPool>, Error>
    where
        F: Future<Output = Result<GetCredentialResponse, Error>>,
    {
        let is_standby = key.target.access == Access::Read;
        if is_standby && !self.standbys.answers(&key.host).await {
            return Ok(None);
        }
        if let Some(pool) = self.find(key)? {
            return Ok(Some(pool));
        }
        let requested_at = Instant::now();
        // If another caller is already opening this pool, wait for that caller, up to the acquire timeout.
        let flight = self.flights.enter(key.clone(), self.limits.patience);
        let flight = flight.await.map_err(|lack| self.waited_in_vain(lack))?;
        // The previous caller may have found the standby unavailable, or may have opened the pool.
        if is_standby && !self.standbys.answers(&key.host).await {
            return Ok(None);
        }
        if let Some(pool) = self.find(key)? {
            return Ok(Some(pool));
        }
        let lease = self.held.lease(&resolution.tenant, key.rank);
        let lease = lease.ok_or_else(|| superseded(key))?;
        let credential = unseal().await.inspect_err(|_| flight.note(WaitReason::Credential))?;
        let time = Arc::new(TimeSettings::new(&credential));
        let options = environment::ignore(self.options(resolution, key, credential)?).await?;
        // Close the tenant's outdated pools. The watch normally does this, but the `Fleet` may run without a watch.
        self.leave(&resolution.tenant, key.rank);
        let share = Arc::new(self.share(|| flight.note(WaitReason::Capacity)).await?);
        let (abandoned, gate) = (CancellationToken::new(), Arc::default());
        let pool = self.lazy(options, time, key.target.access, &abandoned, &gate);
        let open = OpenPool {
            pool: pool.clone(),
            share,
            lease: Arc::new(lease),
            runtime: Handle::current(),
            abandoned,
            gate,
            is_external: resolution.is_external(),
        };
        if is_standby && !self.standbys.lets_in(&key.host, &pool).await {
            return Ok(None);
        }
        self.put(key, open)?;
        self.account.tally.openings.took(requested_at.elapsed());
        Ok(Some(pool))
    }

    /// Caches a new pool. The tenant may have changed, or the `Fleet` may have been closed, while the pool was being
    /// opened. In that case, this function drops the pool and fails.
    fn put(&self, key: &PoolKey, open: OpenPool) -> Result<(), Error> {
        let retired = {
            let mut pool_cache = self.account.pool_cache.lock();
            let is_late = match pool_cache.find(key, Instant::now()) {
                PoolLookup::Held => return Err(switching(key)),
                PoolLookup::Superseded => true,
                PoolLookup::Open(_) | PoolLookup::Missing => !open.lease.is_newest(),
            };
            if is_late || self.closing.is_cancelled() {
                return Err(superseded(key));
            }
            pool_cache.put(key.clone(), open, Instant::now())
        };
        self.retire(retired, &key.target.tenant, key.rank);
        Ok(())
    }

    /// Closes a tenant's outdated pools. If the tenant is not serving, closes all its pools. While the tenant switches
    /// to another group, its pools are paused instead.
    pub(crate) fn supersede(&self, resolution: &Resolution) {
        if self.follow_switch(resolution) {
            return;
        }
        let rank = rank(resolution);
        if resolution.serves() || resolution.is_changing_primary() {
            let is_unlisted = |key: &PoolKey| {
                key.target.access == Access::Read
                    && key.target.tenant == resolution.tenant.as_str()
                    && key.rank == rank
                    && !resolution.read().contains(&key.host)
            };
            let unlisted = self.account.pool_cache.lock().take_if(is_unlisted);
            self.abandon(unlisted);
            self.leave(&resolution.tenant, rank);
        } else {
            self.gone(&resolution.tenant);
        }
        self.held.record_rank(&resolution.tenant, rank);
    }

    /// Sets the root certificates that verify new connections to the cluster's own servers. Open connections are not
    /// affected.
    pub(crate) fn trust(&self, roots_pem: String) {
        self.roots_pem.lock().clone_from(&roots_pem);
        let pool_cache = self.account.pool_cache.lock();
        for open in pool_cache.all().filter(|open| !open.is_external) {
            let options = PgConnectOptions::clone(&open.pool.connect_options());
            open.pool.set_connect_options(options.ssl_root_cert_from_pem(roots_pem.clone().into_bytes()));
        }
    }

    /// Closes all pools of a tenant that was removed or is not serving.
    pub(crate) fn gone(&self, tenant: &TenantId) {
        self.leave(tenant, NOWHERE);
        self.account.pool_cache.lock().release(tenant.as_str());
    }

    fn leave(&self, tenant: &TenantId, newest: Rank) {
        let retired = self.account.pool_cache.lock().take_older(tenant.as_str(), &newest);
        self.retire(retired, tenant.as_str(), newest);
    }

    /// Closes pools that were removed from the cache. A pool is drained first if only its credential is outdated.
    fn retire(&self, retired: Vec<EvictedPool<OpenPool>>, tenant: &str, newest: Rank) {
        for one in retired {
            let is_own = one.key.target.tenant == tenant;
            if is_own && is_of_older_epoch(&one.key, newest) {
                self.abandon([one]);
                continue;
            }
            match is_own {
                true => self.account.tally.supersedes(),
                false => self.account.tally.evicts(),
            }
            if is_own && precedes(&one.key, newest) {
                self.hand_over(one);
            } else {
                tokio::spawn(shut(one.pool));
            }
        }
    }

    /// Closes pools without waiting for their server, which may be lost or frozen.
    fn abandon(&self, pools: impl IntoIterator<Item = EvictedPool<OpenPool>>) {
        for one in pools {
            self.account.tally.supersedes();
            connections::abandon(one.pool, self.idle_wait());
        }
    }

    /// Drains a pool with an old credential, and closes the pool once every waiting caller has got a connection or
    /// timed out. The pool keeps its share of the budget until then.
    fn hand_over(&self, former: EvictedPool<OpenPool>) {
        let (key, account) = (former.key.clone(), Arc::downgrade(&self.account));
        let (stays, closing) = (self.limits.patience + HANDOVER, self.closing.clone());
        // A caller that needs capacity waits `idle_wait()` for an idle pool, and then evicts a busy pool. Make the
        // draining pool evictable after half that time, so that it is evicted before any busy pool.
        let in_hand_until = Instant::now() + self.idle_wait() / 2;
        self.account.pool_cache.lock().leave(former, in_hand_until);
        tokio::spawn(async move {
            // Wait until the timeout or until the `Fleet` is closed. Then close the pool, unless it was already
            // evicted.
            let _ = tokio::time::timeout(stays, closing.cancelled()).await;
            if let Some(former) = account.upgrade().and_then(|account| account.pool_cache.lock().take(&key)) {
                shut(former.pool).await;
            }
        });
    }

    /// Closes all pools and waits for their connections to be released. Returns acknowledgements for the registry.
    /// They report that this process no longer holds any credential.
    pub(crate) async fn close(&self) -> Vec<Acknowledgement> {
        self.closing.cancel();
        let all = self.account.pool_cache.lock().take_all();
        futures::future::join_all(all.into_iter().map(shut)).await;
        self.held.take_all().await
    }

    /// Counts the open pools and their connections.
    #[cfg(feature = "metrics")]
    pub(crate) fn sizes(&self) -> PoolSizes {
        let pool_cache = self.account.pool_cache.lock();
        pool_cache.all().fold(PoolSizes::default(), |sizes, open| {
            let all = usize::try_from(open.pool.size()).unwrap_or(usize::MAX);
            let idle = open.pool.num_idle();
            PoolSizes {
                pools: sizes.pools + 1,
                idle: sizes.idle + idle,
                // `all` and `idle` are read at different moments, so `idle` may be the larger number.
                in_use: sizes.in_use + all.saturating_sub(idle),
            }
        })
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn tally(&self) -> &PoolCounters {
        &self.account.tally
    }

    fn find(&self, key: &PoolKey) -> Result<Option<PgPool>, Error> {
        let found = self.account.pool_cache.lock().find(key, Instant::now());
        match found {
            PoolLookup::Open(OpenPool { pool, .. }) => {
                if pool.num_idle() == 0 && pool.size() >= self.account.share_size {
                    self.account.tally.waits_for_session();
                }
                Ok(Some(pool))
            }
            PoolLookup::Missing => Ok(None),
            PoolLookup::Held => Err(switching(key)),
            PoolLookup::Superseded => Err(superseded(key)),
        }
    }

    fn options(
        &self,
        resolution: &Resolution,
        key: &PoolKey,
        mut credential: GetCredentialResponse,
    ) -> Result<PgConnectOptions, Error> {
        if credential.role != resolution.role() || credential.version != resolution.credential_version {
            return Err(Error::Superseded { tenant: resolution.tenant.to_string() });
        }
        if !is_pinned(resolution.server_ca_pem(), &credential.server_ca_sha256) {
            return Err(Error::Answer(
                "the database servers' CA is not the one named with the credential".into(),
            ));
        }
        let options = PgConnectOptions::new_without_pgpass()
            .database(resolution.database())
            .username(&credential.role)
            .password(&credential.password)
            .application_name(&self.application_name)
            .extra_float_digits(None);
        credential.password.zeroize();
        let relay = relay_port(resolution, &key.host)?;
        Ok(self.pointed(options, resolution, &key.host, relay))
    }

    /// Points the options to a server, or to the local port `relay` if the server needs a relay.
    fn pointed(
        &self,
        options: PgConnectOptions,
        resolution: &Resolution,
        server: &Host,
        relay: Option<u16>,
    ) -> PgConnectOptions {
        match relay {
            Some(port) => options.host(&relay::ADDRESS.to_string()).port(port).ssl_mode(PgSslMode::Disable),
            None => {
                let options = options.host(&server.host).port(server.port).ssl_mode(PgSslMode::VerifyFull);
                options.ssl_root_cert_from_pem(self.roots(resolution))
            }
        }
    }

    /// The roots of the cluster's own servers.
    fn roots(&self, resolution: &Resolution) -> Vec<u8> {
        format!("{}\n{}", resolution.server_ca_pem(), self.roots_pem.lock()).into_bytes()
    }
}

/// The local port of the relay that does the TLS for an external server. `None` for the cluster's own servers.
fn relay_port(resolution: &Resolution, server: &Host) -> Result<Option<u16>, Error> {
    if !resolution.is_external() {
        return Ok(None);
    }
    match Relay::to(Target::of_group(&server.host, server.port, resolution.server_ca_pem())) {
        Ok(relay) => Ok(Some(relay.port())),
        Err(error) => Err(Error::Database(Arc::new(sqlx::Error::Io(error)))),
    }
}

/// Builds a pool's key. `Access::Read` means a standby; reads on the primary share the `Access::Write` pool.
fn key(resolution: &Resolution, access: Access, host: &Host) -> PoolKey {
    let target = PoolTarget {
        tenant: resolution.tenant.to_string(),
        database: resolution.database().to_owned(),
        access,
    };
    PoolKey { target, role: resolution.role().to_owned(), host: host.clone(), rank: rank(resolution) }
}

fn superseded(key: &PoolKey) -> Error {
    Error::Superseded { tenant: key.target.tenant.clone() }
}

fn switching(key: &PoolKey) -> Error {
    Error::NotServing { tenant: key.target.tenant.clone(), state: SWITCHING.to_owned() }
}

/// Whether a pool has the same placement and epoch as `newest`, but an earlier credential.
fn precedes(key: &PoolKey, newest: Rank) -> bool {
    (key.rank.0, key.rank.1) == (newest.0, newest.1) && key.rank.2 < newest.2
}

/// Whether the pool's group has elected a primary since the pool was opened.
fn is_of_older_epoch(key: &PoolKey, newest: Rank) -> bool {
    key.rank.0 == newest.0 && key.rank.1 < newest.1
}

fn rank(resolution: &Resolution) -> Rank {
    let (placement, epoch, credential) = resolution.rank();
    (placement.0, epoch.0, credential)
}

/// Whether `pin` is the SHA-256 hash of a certificate in `pem`. An empty `pin` accepts any `pem`.
fn is_pinned(pem: &str, pin: &[u8]) -> bool {
    let mut certs = CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(Result::ok);
    pin.is_empty() || certs.any(|cert| Sha256::digest(&cert)[..] == *pin)
}

/// Closes a pool, waits until its busy connections are released, and returns the pool's share of the budget.
async fn shut(open: OpenPool) -> Option<Share> {
    open.gate.close(&open.pool);
    open.pool.close().await;
    Arc::into_inner(open.share)
}
