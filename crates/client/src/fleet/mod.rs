//! `Fleet`, the entry point for a service: resolves tenants and returns their connection pools.

mod begin;
mod builder;
mod deadline;
pub(crate) mod each_tenant;
pub(crate) mod election;
#[cfg(feature = "mock")]
pub(crate) mod mock;
pub(crate) mod reachability;
pub(crate) mod warm_up;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use reeve_proto::server_ca::ServerCaCache;
use reeve_proto::v1::{ErrorReason, GetCredentialRequest, GetCredentialResponse, ResolveRequest};
use sqlx::PgPool;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinHandle,
    time::timeout,
};
use tonic::Request;

pub use self::builder::Builder;
#[cfg(feature = "mock")]
use self::mock::MockRegistry;
use self::reachability::{CallPermit, Reachability};
#[cfg(feature = "mock")]
use crate::Limits;
use crate::cache::responses::{self, serving, unknown};
use crate::cache::{Cache, Lookup};
use crate::error::status::{is_changing_primary, is_switching, reason, revision, unanswered};
use crate::offline::OfflineCache;
use crate::pools::{Pools, acknowledge};
use crate::rpc::{AnsweredBy, Api};
use crate::single_flight::SingleFlight;
use crate::stats::counters::{Counters, Outcome, Source};
use crate::trace::Span;
#[cfg(feature = "stand")]
use crate::watch::Watch;
use crate::{Access, Error, Resolution, Selector};

/// How long a resolve call may spend looking for a registry node that answers.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of concurrent resolve calls to the registry.
const ASKING_MAX: usize = 64;
const CREDENTIAL_TIMEOUT: Duration = Duration::from_secs(5);
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of times that `pool` resolves a changed tenant again, and the delay between those attempts.
const RENEWALS_MAX: u32 = 5;
const RENEWAL_PAUSE: Duration = Duration::from_millis(100);

/// Resolves tenants and opens pools to their databases.
///
/// Results are cached, and a stream of changes from the registry (the watch) keeps the cache up to date. Clones share
/// their state. Dropping the last clone stops the watch.
#[derive(Clone)]
pub struct Fleet {
    inner: Arc<FleetInner>,
}

pub(crate) struct FleetInner {
    api: Api,
    network: String,
    server_ca: ServerCaCache,
    cache: Arc<Cache>,
    pools: Arc<Pools>,
    switch_timeout: Duration,
    flights: SingleFlight<String>,
    /// Limits the number of concurrent resolve calls.
    asking: Semaphore,
    away: Reachability,
    offline: Option<Arc<OfflineCache>>,
    ready: watch::Receiver<bool>,
    counts: Arc<Counters>,
    tasks: Vec<JoinHandle<()>>,
    /// The mock that replaces the registry.
    #[cfg(feature = "mock")]
    script: Option<Arc<MockRegistry>>,
    /// A password for every role, used instead of fetching credentials.
    #[cfg(feature = "stand")]
    password: Option<String>,
}

impl FleetInner {
    #[cfg(feature = "mock")]
    fn without_nodes(limits: Limits, ready: watch::Receiver<bool>) -> FleetInner {
        let (ack_sender, _) = tokio::sync::mpsc::unbounded_channel();
        let instance = "reeve-mock".to_owned();
        FleetInner {
            api: Api::nowhere(),
            network: String::new(),
            server_ca: ServerCaCache::default(),
            cache: Arc::default(),
            pools: Arc::new(Pools::new(limits, Arc::default(), instance, ack_sender)),
            switch_timeout: deadline::SWITCH_TIMEOUT,
            flights: SingleFlight::default(),
            asking: Semaphore::new(ASKING_MAX),
            away: Reachability::default(),
            offline: None,
            ready,
            counts: Arc::default(),
            tasks: Vec::new(),
            script: None,
            #[cfg(feature = "stand")]
            password: None,
        }
    }

    pub(crate) fn counts(&self) -> &Counters {
        &self.counts
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.cache
    }

    pub(crate) fn network(&self) -> &str {
        &self.network
    }

    pub(crate) fn server_ca(&self) -> &ServerCaCache {
        &self.server_ca
    }

    pub(crate) fn asking(&self) -> &Semaphore {
        &self.asking
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn pools(&self) -> &Pools {
        &self.pools
    }

    /// The number of hedged calls (calls that were also sent to a second node), and how many of them the second node
    /// answered.
    #[cfg(feature = "metrics")]
    pub(crate) fn hedges(&self) -> [u64; 2] {
        self.api.channel().hedges()
    }

    #[cfg(feature = "mock")]
    pub(crate) fn script(&self) -> Option<&MockRegistry> {
        self.script.as_deref()
    }
}

impl Drop for FleetInner {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Fleet {
    /// Creates a `Fleet` that is backed by a mock registry. It needs no node, task or runtime.
    #[cfg(feature = "mock")]
    pub(crate) fn played(script: Arc<MockRegistry>) -> Fleet {
        let mut inner = FleetInner::without_nodes(Limits::default(), watch::channel(true).1);
        inner.script = Some(script);
        let inner = Arc::new(inner);
        Fleet { inner }
    }

    /// Creates a `Fleet` that needs no node, task or runtime. The caller feeds it watch events through the returned
    /// `Watch`.
    #[cfg(feature = "stand")]
    pub(crate) fn offline(limits: Limits, password: String) -> (Fleet, Watch) {
        let (ready, is_ready) = watch::channel(false);
        let mut inner = FleetInner::without_nodes(limits, is_ready);
        inner.password = Some(password);
        let watch = Watch {
            channel: inner.api.channel().clone(),
            cache: inner.cache.clone(),
            counts: inner.counts.clone(),
            network: String::new(),
            ready,
            pools: inner.pools.clone(),
        };
        let inner = Arc::new(inner);
        (Fleet { inner }, watch)
    }

    /// Waits until the watch has loaded all tenants once. Calling this is optional: it only ensures that the service
    /// starts with a warm cache. The call waits indefinitely while no node answers, so a service that must be able to
    /// start offline should add a timeout.
    pub async fn ready(&self) -> Result<(), Error> {
        let waited = self.inner.ready.clone().wait_for(|ready| *ready).await.map(drop);
        waited.map_err(|_| Error::Invalid { what: "watch", why: "it is disabled".to_owned() })
    }

    /// Finds the tenant. When no registry node answers, an active tenant is served from memory for a while. There is
    /// no such fallback for a suspended, fenced or unknown tenant.
    ///
    /// While the tenant's group elects a new primary, this call waits for up to
    /// [`Limits::patience`](crate::Limits::patience). While the tenant switches to another group, the call waits for
    /// up to [`Builder::switch_timeout`].
    pub async fn resolve(&self, selector: &Selector) -> Result<Arc<Resolution>, Error> {
        let span = Span::resolve();
        let (mut source, mut found) = match span.within(|| self.remembered(selector)) {
            Some(settled) => (Source::Memory, settled),
            // Boxed, so that this large future does not slow down callers that hit the cache.
            None => span.around(Box::pin(self.find(selector))).await,
        };
        if election::is_under_way(&found) {
            let waiting = Box::pin(self.wait_for_primary(selector, (source, found)));
            (source, found) = span.around(waiting).await;
        }
        self.inner.counts.resolved(source, Outcome::of(&found));
        if !span.is_off() {
            span.found(source, found.as_ref().ok().map(|found| &found.tenant));
        }
        found
    }

    async fn find(&self, selector: &Selector) -> (Source, Result<Arc<Resolution>, Error>) {
        #[cfg(feature = "mock")]
        if let Some(script) = &self.inner.script {
            return (Source::Registry, script.resolve(selector));
        }
        if let Some(saved) = self.cut_off().and_then(|offline| offline.resolve(selector)) {
            return (Source::Fallback, Ok(saved));
        }
        let leave = match self.leave(selector) {
            Ok(leave) => leave,
            Err(fallback) => return (Source::Fallback, Ok(fallback)),
        };
        // If another caller is already resolving this selector, wait up to `RESOLVE_TIMEOUT` for it to finish.
        let flight = self.inner.flights.enter(selector.key().to_owned(), RESOLVE_TIMEOUT);
        let Ok(_flight) = flight.await else {
            return self.without_answer(selector, unanswered());
        };
        // Check again, because the caller that we waited for may have found the registry unreachable.
        if let (CallPermit::Unrestricted, Err(fallback)) = (leave, self.leave(selector)) {
            return (Source::Fallback, Ok(fallback));
        }
        if let Some(settled) = self.remembered(selector) {
            return (Source::Memory, settled);
        }
        // Limit concurrency, so that requests for unknown names cannot overload the registry. A timeout in this local
        // queue does not mark the registry as unreachable.
        let Ok(Ok(_seat)) = timeout(RESOLVE_TIMEOUT, self.inner.asking.acquire()).await else {
            return self.without_answer(selector, unanswered());
        };
        let requested_at = Instant::now();
        let answer = self.ask(selector).await;
        self.inner.counts.resolve_latency.took(requested_at.elapsed());
        match answer {
            Err(error) if error.is_transient() => {
                self.inner.away.silent(Instant::now());
                self.without_answer(selector, error)
            }
            answer => {
                self.inner.away.answered();
                (Source::Registry, answer.and_then(serving))
            }
        }
    }

    /// Called when no node has answered. Returns a usable entry from memory or from the offline cache, or else `error`.
    fn without_answer(&self, selector: &Selector, error: Error) -> (Source, Result<Arc<Resolution>, Error>) {
        match self.inner.cache.look_up(selector, Instant::now()) {
            Lookup::Fresh(known) => (Source::Memory, Ok(known)),
            Lookup::Closed(known) => (Source::Memory, Err(known.not_serving())),
            Lookup::NotFound => (Source::Memory, Err(unknown(selector))),
            Lookup::Ask { fallback: Some(fallback) } => (Source::Fallback, Ok(fallback)),
            Lookup::Ask { fallback: None } => {
                match self.inner.offline.as_ref().and_then(|offline| offline.resolve(selector)) {
                    Some(saved) => (Source::Fallback, Ok(saved)),
                    None => (Source::Registry, Err(error)),
                }
            }
        }
    }

    /// Returns the offline cache if the registry seems to be down, that is, if the latest sync of that cache reached
    /// no node.
    fn cut_off(&self) -> Option<&OfflineCache> {
        self.inner.offline.as_deref().filter(|offline| offline.is_cut_off())
    }

    /// Returns `Ok` if this caller may call the registry, or `Err` with a cached fallback to use instead. A fallback
    /// is returned only while the registry is unreachable and no probe of the registry is due.
    fn leave(&self, selector: &Selector) -> Result<CallPermit, Arc<Resolution>> {
        let now = Instant::now();
        match self.inner.cache.look_up(selector, now) {
            Lookup::Ask { fallback: Some(fallback) } => self.inner.away.leave(now).ok_or(fallback),
            _ => Ok(CallPermit::Unrestricted),
        }
    }

    /// Returns the pool for a resolved tenant. If the resolution is outdated, the tenant is resolved again first. The
    /// error `Superseded` means that the tenant changed yet again in the meantime.
    ///
    /// While an online move switches the tenant to another group, this call waits for up to
    /// [`Builder::switch_timeout`]. A pool that was returned before the switch makes its callers wait for up to
    /// [`Limits::patience`], and then connects to the new group.
    ///
    /// If the connection budget is used up, this call closes an idle pool that was not requested recently. If no pool
    /// becomes idle within a tenth of [`Limits::patience`], the call closes the least recently used pool. Connections
    /// that are already checked out of that pool can finish their work. Callers that are still waiting for a
    /// connection get `PoolClosed` from sqlx. Their queries have not been sent to the server, so these callers should
    /// request the pool again.
    pub async fn pool(&self, tenant: &Resolution, access: Access) -> Result<PgPool, Error> {
        let span = Span::pool(&tenant.tenant, access);
        span.around(self.newest(tenant, access)).await
    }

    async fn newest(&self, tenant: &Resolution, access: Access) -> Result<PgPool, Error> {
        let mut pool = self.open(tenant, access).await;
        for _ in 0..RENEWALS_MAX {
            let is_held = election::is_under_way(&pool);
            let is_outdated = is_held || matches!(pool, Err(Error::Superseded { .. }));
            let Some(selector) = is_outdated.then(|| tenant.selector()).flatten() else {
                break;
            };
            let newer = self.resolve(&selector).await?;
            if newer.tenant != tenant.tenant {
                break;
            }
            if is_held {
                self.inner.pools.end_hold(&newer);
            }
            pool = self.open(&newer, access).await;
            if pool.is_err() {
                // The node that answered has not applied the change yet.
                tokio::time::sleep(RENEWAL_PAUSE).await;
            }
        }
        pool
    }

    async fn open(&self, tenant: &Resolution, access: Access) -> Result<PgPool, Error> {
        #[cfg(feature = "mock")]
        if let Some(script) = &self.inner.script {
            return Ok(script.pool(&tenant.tenant));
        }
        let unseal = || self.credential(tenant);
        let pool = self.inner.pools.get(tenant, access, unseal).await;
        if let (Err(Error::Superseded { .. }), Some(selector)) = (&pool, tenant.selector()) {
            // Remove the outdated entry, so that the next resolve asks a node.
            self.inner.cache.forget_former(&selector, tenant);
        }
        pool
    }

    /// Returns how many requests were rejected because they named two different tenants. Counts the rejections of
    /// every [`TenantLayer`](crate::TenantLayer) that uses this `Fleet`.
    pub fn mismatches(&self) -> u64 {
        self.inner.counts.mismatches()
    }

    pub(crate) fn count_mismatch(&self) {
        self.inner.counts.mismatched();
    }

    /// Returns clients for all of the registry's gRPC services. They use the same registry nodes as this `Fleet`.
    pub fn api(&self) -> Api {
        self.inner.api.clone()
    }

    /// Closes all pools, and waits until the connections in use are released. Then reports to the registry that this
    /// process no longer holds any credentials.
    pub async fn close(&self) {
        #[cfg(feature = "mock")]
        if let Some(script) = &self.inner.script {
            return script.close().await;
        }
        if let Some(offline) = &self.inner.offline {
            offline.close();
        }
        let held = self.inner.pools.close().await;
        let acks = held.iter().map(|one| {
            // This is best effort. If the report is lost, the registry assumes that this process still uses the
            // password. The next password rotation then has to wait for its full grace period.
            acknowledge::send_acknowledgement(&self.inner.api, one, FINAL_REPORT_TIMEOUT)
        });
        futures::future::join_all(acks).await;
    }

    pub(crate) fn inner(&self) -> &Arc<FleetInner> {
        &self.inner
    }

    pub(crate) fn remembered(&self, selector: &Selector) -> Option<Result<Arc<Resolution>, Error>> {
        match self.inner.cache.look_up_now(selector) {
            Lookup::Fresh(known) => Some(Ok(known)),
            Lookup::Closed(known) => Some(Err(known.not_serving())),
            Lookup::NotFound => Some(Err(unknown(selector))),
            Lookup::Ask { .. } => None,
        }
    }

    async fn ask(&self, selector: &Selector) -> Result<Arc<Resolution>, Error> {
        let ca = self.inner.server_ca.known();
        let mut request = Request::new(ResolveRequest {
            claim: Some(selector.to_wire()),
            network: self.inner.network.clone(),
            known_ca_pem_sha256: ca.sha256(),
            ..Default::default()
        });
        request.set_timeout(RESOLVE_TIMEOUT);
        let requested_at = Instant::now();
        let response = match self.inner.api.resolver().resolve(request).await {
            Ok(answer) => answer,
            Err(status) => return self.refused(selector, status, requested_at),
        };
        let node = response.extensions().get::<AnsweredBy>().copied();
        let response = response.into_inner();
        let mut wire =
            response.resolution.ok_or_else(|| Error::Answer("the response has no resolution".into()))?;
        self.inner.server_ca.complete(&mut wire, &ca);
        let freshness = response.freshness.unwrap_or_default();
        if let (true, Some(node)) = (freshness.stale, node) {
            // The node has lost contact with a quorum, so prefer another node for later calls.
            self.inner.api.channel().pass_over(node);
        }
        responses::found(&self.inner.cache, selector, wire, &freshness, requested_at)
    }

    fn refused(
        &self,
        selector: &Selector,
        status: tonic::Status,
        requested_at: Instant,
    ) -> Result<Arc<Resolution>, Error> {
        let (reason, revision) = (reason(&status), revision(&status));
        let error = match reason {
            Some(ErrorReason::TenantNotFound) => unknown(selector),
            Some(ErrorReason::TenantNotServing) => Error::NotServing {
                tenant: selector.to_string(),
                state: match is_changing_primary(&status) {
                    true if is_switching(&status) => election::SWITCHING.to_owned(),
                    true => election::CHANGING_PRIMARY.to_owned(),
                    false => status.message().to_owned(),
                },
            },
            _ => status.into(),
        };
        responses::refused(&self.inner.cache, selector, reason, revision, requested_at, error)
    }

    async fn credential(&self, tenant: &Resolution) -> Result<GetCredentialResponse, Error> {
        if let Some(saved) = self.cut_off().and_then(|offline| offline.credential(tenant)) {
            return Ok(saved);
        }
        match (self.fetch_credential(tenant).await, &self.inner.offline) {
            (Err(error), Some(offline)) if error.is_transient() => offline.credential(tenant).ok_or(error),
            (fetched, _) => fetched,
        }
    }

    async fn fetch_credential(&self, tenant: &Resolution) -> Result<GetCredentialResponse, Error> {
        #[cfg(feature = "stand")]
        if let Some(password) = &self.inner.password {
            return Ok(GetCredentialResponse {
                role: tenant.role().to_owned(),
                password: password.clone(),
                version: tenant.credential_version,
                ..Default::default()
            });
        }
        let (version, tenant) = (tenant.credential_version, &tenant.tenant);
        let wanted = GetCredentialRequest {
            tenant_id: tenant.to_string(),
            version,
            slot: String::new(),
            instance: self.inner.pools.held().instance(tenant),
        };
        let mut request = Request::new(wanted);
        request.set_timeout(CREDENTIAL_TIMEOUT);
        let given = self.inner.api.resolver().get_credential(request).await;
        given.map(tonic::Response::into_inner).map_err(|status| match reason(&status) {
            // The resolved credential version is no longer the current one.
            Some(ErrorReason::Fenced) => Error::Superseded { tenant: tenant.to_string() },
            Some(ErrorReason::TenantNotServing) => {
                Error::NotServing { tenant: tenant.to_string(), state: status.message().to_owned() }
            }
            Some(ErrorReason::TenantNotFound) => Error::Unknown(tenant.to_string()),
            _ => status.into(),
        })
    }
}
