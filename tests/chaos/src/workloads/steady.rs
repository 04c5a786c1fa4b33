//! Clients that write and read continuously. They retry only after transient errors, and record every acknowledged
//! write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use reeve_client::v1::read_level::{Level, Linearizable};
use reeve_client::v1::{CreateRegionRequest, ListRegionsRequest, ReadLevel, Region};
use reeve_client::{Error, grpc::Api, request_id};
use reeve_local::Fleet;
use tokio::task::JoinSet;
use tonic::{Request, Status};

const WRITERS: usize = 4;
const READERS: usize = 3;
/// The timeout of one attempt. One attempt can outlast an election, and `TRIES_MAX` attempts can outlast a node's
/// restart.
const TRY_TIMEOUT: Duration = Duration::from_secs(10);
const TRIES_MAX: usize = 6;

/// The writes acknowledged so far.
type AckedWrites = Arc<Mutex<BTreeSet<String>>>;

/// A set of running writers and readers.
pub struct SteadyWorkload {
    acked: AckedWrites,
    is_over: Arc<AtomicBool>,
    has_failed: Arc<AtomicBool>,
    tasks: JoinSet<Result<()>>,
}

impl SteadyWorkload {
    /// Starts clients that each prefer a different node, and fail over to the others.
    pub fn begin(fleet: &Fleet) -> Result<SteadyWorkload> {
        SteadyWorkload::knowing(fleet, fleet.nodes().len())
    }

    /// Starts clients that each use only one node, so that every node's responses are checked. All nodes must be
    /// serving.
    pub fn begin_apart(fleet: &Fleet) -> Result<SteadyWorkload> {
        SteadyWorkload::knowing(fleet, 1)
    }

    fn knowing(fleet: &Fleet, known: usize) -> Result<SteadyWorkload> {
        let (acked, is_over) = (AckedWrites::default(), Arc::new(AtomicBool::new(false)));
        let has_failed = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for number in 0..WRITERS + READERS {
            let mut addresses = fleet.addresses();
            let first = number % addresses.len();
            addresses.rotate_left(first);
            addresses.truncate(known);
            let api = Api::connect(&addresses, fleet.admin())?;
            let (acked, is_over, has_failed) = (acked.clone(), is_over.clone(), has_failed.clone());
            tasks.spawn(async move {
                let ended = match number < WRITERS {
                    true => write(&api, number, &acked, &is_over).await,
                    false => read(&api, &acked, &is_over).await,
                };
                has_failed.fetch_or(ended.is_err(), Ordering::Relaxed);
                ended
            });
        }
        Ok(SteadyWorkload { acked, is_over, has_failed, tasks })
    }

    /// Whether a client has failed; `end` returns its error.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// The number of writes acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.acked.lock().len()
    }

    /// Stops the clients, and checks that every node has all acknowledged writes. Returns the number of those writes.
    pub async fn end(mut self, fleet: &Fleet) -> Result<usize> {
        self.is_over.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        let acked = self.acked.lock().clone();
        for node in fleet.nodes() {
            let there = regions(&node.api()).await?;
            let lost: Vec<_> = acked.difference(&there).collect();
            ensure!(lost.is_empty(), "node {} lost {lost:?}", node.id());
        }
        Ok(acked.len())
    }
}

async fn write(api: &Api, number: usize, acked: &AckedWrites, is_over: &AtomicBool) -> Result<()> {
    for count in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let name = format!("w{number}-{count}");
        create_region(api, &name).await.with_context(|| format!("creating region {name}"))?;
        acked.lock().insert(name);
    }
    Ok(())
}

/// Checks that each read includes all writes that were acknowledged before it started.
async fn read(api: &Api, acked: &AckedWrites, is_over: &AtomicBool) -> Result<()> {
    while !is_over.load(Ordering::Relaxed) {
        let before = acked.lock().clone();
        let there = regions(api).await.context("reading")?;
        let missed: Vec<_> = before.difference(&there).collect();
        ensure!(missed.is_empty(), "a linearizable read missed {missed:?}");
    }
    Ok(())
}

/// Creates a region, retrying with the same request id.
pub async fn create_region(api: &Api, name: &str) -> Result<(), Status> {
    let order = CreateRegionRequest {
        request_id: request_id(),
        region: Some(Region { name: name.to_owned(), ..Default::default() }),
        ..Default::default()
    };
    with_retries(async || api.groups().create_region(patiently(order.clone())).await.map(drop)).await
}

/// The names of all regions, from a linearizable read.
async fn regions(api: &Api) -> Result<BTreeSet<String>, Status> {
    let level = Some(Level::Linearizable(Linearizable {}));
    let order = ListRegionsRequest { read: Some(ReadLevel { level }) };
    let listed = with_retries(|| async { api.groups().list_regions(patiently(order)).await }).await?;
    let regions = listed.into_inner().regions.into_iter();
    Ok(regions.map(|region| region.name).collect())
}

async fn with_retries<T, F>(ask: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let mut last = Status::unavailable("never asked");
    for _ in 0..TRIES_MAX {
        match ask().await {
            Err(status) if Error::from(status.clone()).is_transient() => last = status,
            answered => return answered,
        }
    }
    Err(last)
}

fn patiently<T>(order: T) -> Request<T> {
    let mut request = Request::new(order);
    request.set_timeout(TRY_TIMEOUT);
    request
}
