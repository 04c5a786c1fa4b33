//! Resolves many tenants in batches, to fill the cache before the first request.
//!
//! ```text
//! selectors ─► deduplicate ─► skip cached ones ─► batches ─► BatchResolve, a few at a time ─► cache
//! ```
//! Each result is cached as if the tenant had been resolved on its own. A failed batch does not change the cache.

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, stream};
use reeve_proto::server_ca::ExternalCas;
use reeve_proto::{
    error,
    v1::{BatchResolveRequest, ErrorReason, Freshness, batch_resolve_response::Item},
};
use tokio::time::timeout;
use tonic::Request;

use crate::cache::responses::{self, serving, unknown};
use crate::error::status::unanswered;
use crate::stats::counters::{Outcome, Source};
use crate::{Error, Fleet, Resolution, Selector};

/// The number of selectors per batch. A node accepts twice as many. The smaller size lets the response fit in one gRPC
/// message even if each tenant has many domains or other names.
const BATCH: usize = 500;
/// The maximum number of concurrent batches, so that a starting service does not overload the registry.
const BATCHES_AT_ONCE: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(6);
/// The maximum number of attempts for a batch that is rate limited.
const TRIES_MAX: u32 = 4;

/// The result of [`Fleet::warm_up`]. Duplicate selectors are counted once.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct WarmUp {
    /// How many selectors are now cached with an active tenant.
    pub known: usize,
    /// Selectors that match no tenant visible to this service.
    pub nobody: Vec<Selector>,
    /// Selectors that could not be resolved, and why: the tenant is unavailable, or the batch failed.
    pub refused: Vec<(Selector, Error)>,
}

type SelectorResult = (Selector, Source, Result<Arc<Resolution>, Error>);

impl Fleet {
    /// Resolves any number of tenants in batches, so that their first requests are served from the cache. Cached
    /// tenants are skipped. The call itself never fails: failures are listed in the result, and those tenants are
    /// resolved on first use.
    ///
    /// By default, a stream from the registry (the watch) already loads every visible tenant; see
    /// [`ready`](Fleet::ready). Use `warm_up` if the watch is off, or if the service must take requests before the
    /// watch has finished loading.
    ///
    /// The warmed entries expire like any other cache entry. Without a watch, they are valid for
    /// [`LEASE`](crate::LEASE). While no node answers, they stay usable for up to [`GRACE`](crate::GRACE).
    ///
    /// ```
    /// use reeve_client::{FleetMock, Selector};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mock = FleetMock::new();
    /// let (cho_ray, charite) = (Selector::slug("cho-ray")?, Selector::slug("charite")?);
    /// mock.tenant("cho-ray", [cho_ray.clone()]);
    ///
    /// let warm = mock.fleet().warm_up([cho_ray, charite.clone()]).await;
    /// assert_eq!((warm.known, warm.nobody), (1, vec![charite]));
    /// assert!(warm.refused.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn warm_up(&self, selectors: impl IntoIterator<Item = Selector>) -> WarmUp {
        let mut seen = HashSet::new();
        let selectors = selectors.into_iter().filter(|one| seen.insert(one.clone()));
        let (mut warm, mut missing) = (WarmUp::default(), Vec::new());
        for selector in selectors {
            match self.at_hand(&selector) {
                Some((source, found)) => self.note(&mut warm, (selector, source, found)),
                None => missing.push(selector),
            }
        }
        let batches: Vec<Vec<Selector>> = missing.chunks(BATCH).map(<[Selector]>::to_vec).collect();
        let mut answered =
            stream::iter(batches).map(|batch| self.fetch(batch)).buffer_unordered(BATCHES_AT_ONCE);
        while let Some(answers) = answered.next().await {
            for answer in answers {
                self.note(&mut warm, answer);
            }
        }
        warm
    }

    /// Returns the result from the mock or the cache, or `None` if the registry must be called.
    fn at_hand(&self, selector: &Selector) -> Option<(Source, Result<Arc<Resolution>, Error>)> {
        #[cfg(feature = "mock")]
        if let Some(script) = self.inner().script() {
            return Some((Source::Registry, script.resolve(selector)));
        }
        Some((Source::Memory, self.remembered(selector)?))
    }

    fn note(&self, warm: &mut WarmUp, (selector, source, found): SelectorResult) {
        self.inner().counts().resolved(source, Outcome::of(&found));
        match found {
            Ok(_) => warm.known += 1,
            Err(Error::Unknown(_)) => warm.nobody.push(selector),
            Err(error) => warm.refused.push((selector, error)),
        }
    }

    /// Resolves one batch, and returns a result for each selector.
    async fn fetch(&self, batch: Vec<Selector>) -> Vec<SelectorResult> {
        let answered = self.ask_patiently(&batch).await;
        let answer = |(n, selector): (usize, &Selector)| match &answered {
            Ok(answered) => self.take(selector, &answered.items[n], answered),
            Err(error) => Err(error.clone()),
        };
        let answers: Vec<_> = batch.iter().enumerate().map(answer).collect();
        let all = batch.into_iter().zip(answers);
        all.map(|(selector, answer)| (selector, Source::Registry, answer)).collect()
    }

    /// Sends a batch, and retries a few times if it is rate limited.
    async fn ask_patiently(&self, batch: &[Selector]) -> Result<BatchResponse, Error> {
        for _ in 1..TRIES_MAX {
            match self.ask_batch(batch).await {
                Err(Error::Busy { pause, .. }) => tokio::time::sleep(pause).await,
                answered => return answered,
            }
        }
        self.ask_batch(batch).await
    }

    async fn ask_batch(&self, batch: &[Selector]) -> Result<BatchResponse, Error> {
        let Ok(Ok(_seat)) = timeout(TIMEOUT, self.inner().asking().acquire()).await else {
            return Err(unanswered());
        };
        let ca = self.inner().server_ca().known();
        let mut request = Request::new(BatchResolveRequest {
            claims: batch.iter().map(Selector::to_wire).collect(),
            network: self.inner().network().to_owned(),
            known_ca_pem_sha256: ca.sha256(),
            external_ca_once: true,
            ..Default::default()
        });
        request.set_timeout(TIMEOUT);
        let requested_at = Instant::now();
        let mut response = self.api().resolver().batch_resolve(request).await?.into_inner();
        let is_of = |(selector, item): (&Selector, &Item)| {
            let claim = item.claim.as_ref().and_then(Selector::from_wire);
            claim.as_ref() == Some(selector)
        };
        // Reject the entire response unless it lists exactly the requested selectors, in the same order.
        if response.items.len() != batch.len() || !batch.iter().zip(&response.items).all(is_of) {
            let why = "the batch response does not match the requested selectors";
            return Err(Error::Answer(why.to_owned()));
        }
        let mut external_cas = ExternalCas::default();
        for resolution in response.items.iter_mut().flat_map(|item| &mut item.resolution) {
            external_cas.complete(resolution);
            self.inner().server_ca().complete(resolution, &ca);
        }
        Ok(BatchResponse {
            items: response.items,
            freshness: response.freshness.unwrap_or_default(),
            requested_at,
        })
    }

    fn take(
        &self,
        selector: &Selector,
        item: &Item,
        answered: &BatchResponse,
    ) -> Result<Arc<Resolution>, Error> {
        let (freshness, requested_at) = (&answered.freshness, answered.requested_at);
        if let Some(wire) = &item.resolution {
            let found =
                responses::found(self.inner().cache(), selector, wire.clone(), freshness, requested_at);
            return found.and_then(serving);
        }
        let reason = Some(item.reason()).filter(|reason| *reason != ErrorReason::Unspecified);
        let error = match reason {
            Some(ErrorReason::TenantNotFound) => unknown(selector),
            Some(ErrorReason::TenantNotServing) => Error::NotServing {
                tenant: selector.to_string(),
                state: "not active when the node last had a quorum".to_owned(),
            },
            Some(reason) => error::status(reason, selector.to_string(), &[]).into(),
            None => Error::Answer(format!("neither a tenant nor an error for {selector}")),
        };
        let revision = Some(freshness.revision);
        responses::refused(self.inner().cache(), selector, reason, revision, requested_at, error)
            .and_then(serving)
    }
}

/// The response to a batch. It has been verified to contain exactly the requested selectors.
struct BatchResponse {
    items: Vec<Item>,
    freshness: Freshness,
    requested_at: Instant,
}
