//! Lists the tenants that match a filter, and runs a job for each.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use reeve_proto::server_ca::ExternalCas;
use reeve_proto::v1::WatchRequest;
use reeve_proto::v1::tenant::State;
use reeve_proto::v1::watch_response::Event;
use tokio::time::timeout;

use crate::error::status::unanswered;
use crate::{Error, Fleet, Resolution};

/// How long to wait for each message from the registry while listing tenants.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A filter on the active tenants. The default filter selects every active tenant except restored copies.
#[derive(Clone, Debug, Default)]
pub struct TenantFilter {
    channel: Option<String>,
    labels: Vec<(String, String)>,
    include_copies: bool,
}

impl TenantFilter {
    /// Selects only the tenants on this schema channel.
    pub fn channel(mut self, channel: impl Into<String>) -> TenantFilter {
        self.channel = Some(channel.into());
        self
    }

    /// Selects only the tenants with this label. If you call this method several times, all labels must match.
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> TenantFilter {
        self.labels.push((name.into(), value.into()));
        self
    }

    /// Also selects the copies that `reeve restore --as` made.
    pub fn include_copies(mut self) -> TenantFilter {
        self.include_copies = true;
        self
    }

    pub(super) fn selects(&self, channel: &str, labels: &HashMap<String, String>, is_copy: bool) -> bool {
        (self.include_copies || !is_copy)
            && self.channel.as_ref().is_none_or(|wanted| wanted == channel)
            && self.labels.iter().all(|(name, value)| labels.get(name) == Some(value))
    }
}

/// Why [`Fleet::for_each_tenant`] did not succeed for every tenant.
#[derive(Debug)]
#[non_exhaustive]
pub enum JobError<E> {
    /// The tenants could not be listed, so the job did not run at all.
    NotListed(Error),
    /// The job failed for these tenants, and succeeded for all others.
    Failed(Vec<(Arc<Resolution>, E)>),
}

impl<E: fmt::Display> fmt::Display for JobError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JobError::NotListed(error) => write!(f, "the tenants cannot be listed: {error}"),
            JobError::Failed(failures) => {
                write!(f, "the job failed for {} of the tenants", failures.len())?;
                let mut first = failures.iter().take(3);
                first.try_for_each(|(tenant, error)| write!(f, "; {}: {error}", tenant.slug()))
            }
        }
    }
}

impl<E: fmt::Debug + fmt::Display> std::error::Error for JobError<E> {}

impl Fleet {
    /// Runs `job` for each tenant that [`tenants`](Fleet::tenants) returns, `concurrency` at a time. If the job fails
    /// for one tenant, it still runs for the others.
    pub async fn for_each_tenant<E, Job: Future<Output = Result<(), E>>>(
        &self,
        filter: &TenantFilter,
        concurrency: usize,
        mut job: impl FnMut(Arc<Resolution>) -> Job,
    ) -> Result<(), JobError<E>> {
        let tenants = self.tenants(filter).await.map_err(JobError::NotListed)?;
        let runs = stream::iter(tenants).map(|tenant| {
            let run = job(tenant.clone());
            async move { run.await.err().map(|error| (tenant, error)) }
        });
        let results = runs.buffer_unordered(concurrency.max(1));
        let failures: Vec<_> = results.filter_map(std::future::ready).collect().await;
        match failures.is_empty() {
            true => Ok(()),
            false => Err(JobError::Failed(failures)),
        }
    }

    /// Returns the active tenants that match `filter` and are visible to this service, sorted by slug.
    ///
    /// This call always asks the registry. The filter needs the tenants' labels, which the cache omits to save memory.
    pub async fn tenants(&self, filter: &TenantFilter) -> Result<Vec<Arc<Resolution>>, Error> {
        let mut tenants = self.list(filter).await?;
        tenants.sort_by(|a, b| a.slug().cmp(b.slug()));
        Ok(tenants)
    }

    async fn list(&self, filter: &TenantFilter) -> Result<Vec<Arc<Resolution>>, Error> {
        #[cfg(feature = "mock")]
        if let Some(script) = &self.inner.script {
            return Ok(script.tenants(filter));
        }
        let request = WatchRequest {
            network: self.inner.network.clone(),
            external_ca_once: true,
            ..Default::default()
        };
        let opened = timeout(SILENCE_MAX, self.inner.api.resolver().watch(request)).await;
        let mut events = opened.map_err(|_| unanswered())??.into_inner();
        let (mut tenants, mut external_cas) = (Vec::new(), ExternalCas::default());
        loop {
            let message = timeout(SILENCE_MAX, events.message()).await.map_err(|_| unanswered())??;
            let mut tenant = match message.ok_or_else(unanswered)?.event {
                Some(Event::Initial(tenant)) => tenant,
                Some(Event::InitialDone(_)) => return Ok(tenants),
                _ => continue,
            };
            external_cas.complete(&mut tenant);
            if tenant.state() == State::Active
                && filter.selects(&tenant.channel, &tenant.labels, tenant.is_copy)
            {
                tenants.push(self.inner.cache.read(tenant)?);
            }
        }
    }
}
