//! One client of the register workload: runs random operations and records the responses.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use reeve_client::v1::read_level::{Level, Linearizable};
use reeve_client::v1::{GetTenantRequest, GetTenantResponse, ReadLevel, Tenant, UpdateTenantRequest};
use reeve_client::{Error, grpc::Api};
use tonic::Request;

use super::registers::{GLANCE_MAX, LocalRead, RegisterEvent};
use crate::linearizability::register::{Op, OpResult};
use crate::linearizability::{Completion, Event};

/// The timeout of a call. A call that times out has an unknown outcome.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between a client's operations. It keeps the history small enough to check, even after a run of several
/// minutes.
const PAUSE_MS: std::ops::Range<u64> = 1..20;

pub(crate) struct Client {
    pub(crate) number: usize,
    pub(crate) apis: Arc<Mutex<Vec<Api>>>,
    pub(crate) local_reads: Arc<Mutex<Vec<LocalRead>>>,
    pub(crate) ids: Vec<String>,
    pub(crate) seen: Arc<Mutex<Vec<RegisterEvent>>>,
    pub(crate) began: Instant,
    pub(crate) chance: StdRng,
    /// The last etag that this client saw for each register.
    pub(crate) known: Vec<String>,
}

impl Client {
    /// Runs one random operation.
    pub(crate) async fn one(&mut self) {
        let pause = self.chance.random_range(PAUSE_MS);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        let at = self.chance.random_range(0..self.ids.len());
        let api = self.pick_api();
        let sent_ns = now(self.began);
        let new = format!("{}-{sent_ns}", self.number);
        match self.chance.random_range(0..12) {
            10.. => self.glance(&api, at, sent_ns).await,
            0..5 => self.read_register(&api, at, sent_ns).await,
            5..8 => self.change(&api, at, sent_ns, new, None).await,
            _ => {
                let etag = Some(self.known[at].clone()).filter(|etag| !etag.is_empty());
                self.change(&api, at, sent_ns, new, etag).await;
            }
        }
    }

    fn pick_api(&mut self) -> Api {
        let apis = self.apis.lock();
        apis[self.chance.random_range(0..apis.len())].clone()
    }

    /// Makes a local read, and records the age that the node reports for it.
    async fn glance(&mut self, api: &Api, at: usize, sent_ns: u64) {
        let level = Level::Bounded(GLANCE_MAX.try_into().unwrap_or_default());
        let Ok(answer) = ask(api, &self.ids[at], level).await else {
            return;
        };
        let Some(freshness) = answer.freshness else { return };
        let age = freshness.staleness.and_then(|age| Duration::try_from(age).ok());
        self.local_reads.lock().push(LocalRead {
            node: freshness.node_id,
            sent_ns,
            age_ns: age.map(|age| age.as_nanos() as u64),
            revision: freshness.revision,
            is_flagged: freshness.stale,
        });
    }

    async fn read_register(&mut self, api: &Api, at: usize, sent_ns: u64) {
        // A failed read does not constrain the history, so it is not recorded.
        if let Ok(tenant) = read(api, &self.ids[at]).await {
            self.known[at] = tenant.etag.clone();
            let response = Some(value(&tenant));
            note(&self.seen, self.began, self.number, &self.ids[at], Op::Read, sent_ns, response);
        }
    }

    async fn change(&mut self, api: &Api, at: usize, sent_ns: u64, new: String, etag: Option<String>) {
        let op = match &etag {
            Some(etag) => Op::CompareAndSet { changed: revision(etag), value: new.clone() },
            None => Op::Write(new.clone()),
        };
        let mut request = Request::new(UpdateTenantRequest {
            request_id: reeve_client::request_id(),
            tenant: Some(Tenant {
                id: self.ids[at].clone(),
                display_name: new,
                etag: etag.unwrap_or_default(),
                ..Default::default()
            }),
            update_mask: vec!["display_name".to_owned()],
            ..Default::default()
        });
        request.set_timeout(TIMEOUT);
        let answer = api.tenants().update_tenant(request).await;
        let response = match answer.map_err(Error::from) {
            Ok(answer) => {
                let changed = answer.into_inner();
                self.known[at] = changed.tenant.unwrap_or_default().etag;
                Some(OpResult::Done { revision: changed.revision })
            }
            Err(Error::Conflict(_)) => Some(OpResult::Stale),
            Err(_) => None,
        };
        note(&self.seen, self.began, self.number, &self.ids[at], op, sent_ns, response);
    }
}

pub(crate) fn now(began: Instant) -> u64 {
    began.elapsed().as_nanos() as u64
}

pub(crate) fn note(
    seen: &Mutex<Vec<RegisterEvent>>,
    began: Instant,
    client: usize,
    key: &str,
    op: Op,
    sent_ns: u64,
    response: Option<OpResult>,
) {
    let answer = match response {
        Some(response) => Completion::Known { response, at_ns: now(began) },
        None => Completion::Unknown,
    };
    seen.lock().push(Event { client, key: key.to_owned(), op, sent_ns, answer });
}

pub(crate) async fn read(api: &Api, id: &str) -> Result<Tenant, tonic::Status> {
    let answer = ask(api, id, Level::Linearizable(Linearizable {})).await?;
    answer.tenant.ok_or_else(|| tonic::Status::internal("the response has no tenant"))
}

async fn ask(api: &Api, id: &str, level: Level) -> Result<GetTenantResponse, tonic::Status> {
    let mut request = Request::new(GetTenantRequest {
        tenant: id.to_owned(),
        read: Some(ReadLevel { level: Some(level) }),
    });
    request.set_timeout(TIMEOUT);
    Ok(api.tenants().get_tenant(request).await?.into_inner())
}

pub(crate) fn value(tenant: &Tenant) -> OpResult {
    OpResult::Value { value: tenant.display_name.clone(), changed: tenant.mod_revision }
}

/// Parses the revision of the last change from the end of an etag.
fn revision(etag: &str) -> u64 {
    let digits = etag.rsplit_once('.').map_or(etag, |(_, digits)| digits);
    digits.parse().unwrap_or_default()
}
