//! Uses each tenant's display name as a register. Clients run reads, writes and compare-and-sets on the registers, and
//! record the history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use reeve_client::grpc::Api;
use reeve_client::v1::Tenant;
use reeve_local::{Fleet, fake_agent, tenants, until};
use tokio::task::JoinSet;

use super::register_client::{Client, note, read, value};
use crate::linearizability::Event;
use crate::linearizability::register::{Op, OpResult};

const REGION: &str = "vn";
const ONBOARD_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of the reads at the start and the end of a history.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A node must flag a local read as stale if the data is older than this.
pub const GLANCE_MAX: Duration = Duration::from_millis(500);

/// The client number of the initial writes and the final reads.
pub const NOBODY: usize = usize::MAX;

pub type RegisterEvent = Event<Op, OpResult>;

/// A read from one node's local state, with the age that the node reported.
#[derive(Clone, Debug)]
pub struct LocalRead {
    pub node: u64,
    pub sent_ns: u64,
    /// `None` if the node does not know how old its state is.
    pub age_ns: Option<u64>,
    /// The revision of the node's state.
    pub revision: u64,
    /// Whether the response is flagged as stale.
    pub is_flagged: bool,
}

/// The registers, and the history of operations on them.
pub struct Registers {
    ids: Vec<String>,
    seen: Arc<Mutex<Vec<RegisterEvent>>>,
    local_reads: Arc<Mutex<Vec<LocalRead>>>,
    apis: Arc<Mutex<Vec<Api>>>,
    began: Instant,
    _hands: JoinSet<()>,
}

impl Registers {
    /// Creates the registers, as tenants with a fake agent.
    pub async fn make(fleet: &Fleet, count: usize) -> Result<Registers> {
        let hands = fake_agent::region(fleet, REGION, 1).await?;
        let mut ids = Vec::new();
        for number in 0..count {
            let slug = format!("register-{number}");
            let order = tenants::order(&slug, &format!("{slug}.example"), REGION, "ehr");
            let made = tenants::create(fleet.api(), order).await?;
            tenants::ended(fleet.api(), &made.id, ONBOARD_TIMEOUT).await?;
            ids.push(made.tenant_id);
        }
        Ok(Registers {
            ids,
            seen: Arc::default(),
            local_reads: Arc::default(),
            apis: Arc::default(),
            began: Instant::now(),
            _hands: hands,
        })
    }

    /// Starts a new history, and records each register's current value as its initial write.
    pub async fn begin(&mut self, fleet: &Fleet) -> Result<()> {
        (self.seen, self.local_reads, self.began) = (Arc::default(), Arc::default(), Instant::now());
        self.meet(fleet);
        for id in &self.ids {
            let tenant = with_retries(fleet, id).await?.1;
            let response = Some(OpResult::Done { revision: tenant.mod_revision });
            note(&self.seen, self.began, NOBODY, id, Op::Write(tenant.display_name), 0, response);
        }
        Ok(())
    }

    /// The time since the history began.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Points the clients at the fleet's current nodes.
    pub fn meet(&self, fleet: &Fleet) {
        *self.apis.lock() = fleet.nodes().iter().map(|node| node.api()).collect();
    }

    /// The number of operations that have a response so far.
    pub fn completed(&self) -> usize {
        let seen = self.seen.lock();
        seen.iter().filter(|event| event.response().is_some()).count()
    }

    /// The earliest time by which both a write and a read had succeeded. Only calls that started after `from` count.
    pub fn served(&self, from: Duration) -> Option<Duration> {
        let from_ns = from.as_nanos() as u64;
        let seen = self.seen.lock();
        let first = |is_meant: fn(&OpResult) -> bool| {
            let events = seen.iter().filter(|event| event.sent_ns >= from_ns);
            let answered = events.filter(|event| event.response().is_some_and(is_meant));
            answered.map(Event::over_ns).min()
        };
        let written = first(|response| matches!(response, OpResult::Done { .. }))?;
        let read = first(|response| matches!(response, OpResult::Value { .. }))?;
        Some(Duration::from_nanos(written.max(read)))
    }

    /// The local reads so far.
    pub fn local_reads(&self) -> Vec<LocalRead> {
        self.local_reads.lock().clone()
    }

    /// Starts clients that each call one node at a time, until `stop` is set.
    pub fn play(&self, clients: usize, seed: u64, stop: &Arc<AtomicBool>) -> JoinSet<()> {
        let mut players = JoinSet::new();
        for number in 0..clients {
            let mut client = Client {
                number,
                apis: self.apis.clone(),
                local_reads: self.local_reads.clone(),
                ids: self.ids.clone(),
                seen: self.seen.clone(),
                began: self.began,
                chance: StdRng::seed_from_u64(seed.wrapping_mul(1_000).wrapping_add(number as u64)),
                known: vec![String::new(); self.ids.len()],
            };
            let stop = stop.clone();
            players.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    client.one().await;
                }
            });
        }
        players
    }

    /// Reads each register once more, and returns the history.
    pub async fn end(&self, fleet: &Fleet) -> Result<Vec<RegisterEvent>> {
        for id in &self.ids {
            let (started, tenant) = with_retries(fleet, id).await?;
            let sent_ns = (started - self.began).as_nanos() as u64;
            note(&self.seen, self.began, NOBODY, id, Op::Read, sent_ns, Some(value(&tenant)));
        }
        Ok(self.seen.lock().clone())
    }
}

/// Reads a register, with retries. Returns the start time of the successful attempt, and the tenant.
async fn with_retries(fleet: &Fleet, id: &str) -> Result<(Instant, Tenant)> {
    until("a response from the registry", TIMEOUT, async || {
        let started = Instant::now();
        Ok(Some((started, read(fleet.api(), id).await?)))
    })
    .await
}
