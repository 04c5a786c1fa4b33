//! Repeatedly kills the leader of Reeve's registry and the leader of etcd, and measures the longest gap between
//! acknowledged calls after each kill.
//!
//! The benchmark sends a new call to each node every 10 ms, without waiting for earlier calls. It therefore detects
//! the first moment at which a node serves again. If it waited for each call, it would measure the client's timeout.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use etcd_client::Client;
use parking_lot::Mutex;
use reeve_bench::gap::{longest, quantile};
use reeve_bench::pairing::Comparison;
use reeve_bench::summary::{Row, Settings, Unit};
use reeve_client::grpc::v1::resolver_service_client::ResolverServiceClient;
use reeve_client::grpc::v1::tenant_service_client::TenantServiceClient;
use reeve_client::v1::{Claim, ResolveRequest, UpdateTenantRequest};
use reeve_load_generator::write;
use reeve_local::until;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use tonic::transport::Channel;

use crate::etcd::{Etcd, changed};
use crate::plan::{NODES, Plan};
use crate::registry::Registry;
use crate::say;

const EVERY: Duration = Duration::from_millis(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long calls must succeed before a kill, and again after it.
const CALM: Duration = Duration::from_secs(1);
const BACK_TIMEOUT: Duration = Duration::from_secs(60);
/// After this many kills, the benchmark writes as a new principal (client identity). The registry saves the request id
/// of every write, and limits the number of saved ids per principal.
const KILLS_PER_WRITER: usize = 10;

/// For each kill, the longest gap between acknowledged calls, in seconds. `ours` holds the gaps in Reeve's writes, and
/// `peer` holds the gaps in etcd's writes.
#[derive(Default)]
struct Gaps {
    ours: Vec<f64>,
    peer: Vec<f64>,
    /// The gaps in Reeve's reads.
    reads: Vec<f64>,
}

pub async fn run(plan: &Plan, registry: &Registry, etcd: &Etcd) -> Result<Vec<(&'static str, Row)>> {
    let mut gaps = Gaps::default();
    for kill in 0..plan.kills {
        say(&format!("kill {} of {}", kill + 1, plan.kills));
        gaps.peer.push(of_etcd(etcd).await?.as_secs_f64());
        let writer = format!("killed-{}", kill / KILLS_PER_WRITER);
        let (writes, reads) = of_registry(registry, &writer).await?;
        gaps.ours.push(writes.as_secs_f64());
        gaps.reads.push(reads.as_secs_f64());
    }
    let settings = Settings { connections: NODES, kills: Some(plan.kills), ..plan.settings() };
    // Each row of the results shows a ratio: a quantile of Reeve's gaps divided by the same quantile of etcd's gaps.
    // The row also shows a range, from the lowest to the highest ratio of any single kill.
    let trials = Comparison::of(&gaps.ours, &gaps.peer)?;
    let row = |part| {
        let of = |gaps: &[f64]| quantile(gaps, part).context("no kill was timed");
        let (ours, peer) = (of(&gaps.ours)?, of(&gaps.peer)?);
        let pairing = Comparison { ours, peer, ratio: ours / peer, ..trials.clone() };
        anyhow::Ok(Row::paired(pairing, Unit::Seconds, settings.clone()))
    };
    let longest_read = quantile(&gaps.reads, 1.0).context("no kill was timed")?;
    Ok(vec![
        ("leader_kill_gap_p50_s", row(0.5)?),
        ("leader_kill_gap_p99_s", row(0.99)?),
        ("leader_kill_read_gap_max_s", Row::unpaired(longest_read, Unit::Seconds, settings.clone())),
    ])
}

async fn of_etcd(etcd: &Etcd) -> Result<Duration> {
    let keys = Arc::new(changed(&etcd.keys));
    let put = |client: Client| {
        let (keys, value) = (keys.clone(), etcd.change.clone());
        move |number: usize| {
            let (mut client, key, value) =
                (client.kv_client(), keys[number % keys.len()].clone(), value.clone());
            async move { client.put(key, value, None).await.is_ok() }
        }
    };
    let writes = Probe::begin(etcd.each().await?.into_iter().map(put));
    tokio::time::sleep(CALM).await;
    let killed = etcd.kill_leader().await?;
    writes.back().await?;
    let gap = writes.end()?;
    etcd.restart(killed)?;
    etcd.wait_all_ready().await?;
    Ok(gap)
}

/// Kills the registry's leader. Returns the longest gap in writes and the longest gap in reads.
async fn of_registry(registry: &Registry, writer: &str) -> Result<(Duration, Duration)> {
    let (changes, claims) = (registry.changes.clone(), registry.claims.clone());
    let channels = registry.target_as(writer).await?.channels(NODES)?;
    let writes = Probe::begin(channels.iter().cloned().map(|channel| change(channel, changes.clone())));
    let reads = Probe::begin(channels.into_iter().map(|channel| read_probe(channel, claims.clone())));
    tokio::time::sleep(CALM).await;
    let leader = registry.leader().await?;
    leader.kill9()?;
    writes.back().await?;
    let gaps = (writes.end()?, reads.end()?);
    leader.start()?;
    registry.wait_all_ready().await?;
    Ok(gaps)
}

fn change(channel: Channel, changes: Arc<[UpdateTenantRequest]>) -> impl Fn(usize) -> ProbeFuture {
    let client = TenantServiceClient::new(channel);
    move |number| {
        let (mut client, request) = (client.clone(), write::nth(&changes, number as u64));
        Box::pin(async move { client.update_tenant(request).await.is_ok() })
    }
}

fn read_probe(channel: Channel, claims: Arc<[Claim]>) -> impl Fn(usize) -> ProbeFuture {
    let client = ResolverServiceClient::new(channel);
    move |number| {
        let mut client = client.clone();
        let request =
            ResolveRequest { claim: claims.get(number % claims.len()).cloned(), ..Default::default() };
        Box::pin(async move { client.resolve(request).await.is_ok() })
    }
}

type ProbeFuture = std::pin::Pin<Box<dyn Future<Output = bool> + Send>>;

/// Starts calls at a fixed rate, and records when they succeed.
struct Probe {
    begun: Instant,
    answered: Arc<Mutex<Vec<Duration>>>,
    callers: JoinSet<()>,
}

impl Probe {
    fn begin<C, F>(callers: impl IntoIterator<Item = C>) -> Probe
    where
        C: Fn(usize) -> F + Send + 'static,
        F: Future<Output = bool> + Send + 'static,
    {
        let mut probe = Probe { begun: Instant::now(), answered: Arc::default(), callers: JoinSet::new() };
        for call in callers {
            let (begun, answered) = (probe.begun, probe.answered.clone());
            probe.callers.spawn(keep_calling(call, begun, answered));
        }
        probe
    }

    /// Waits until calls have succeeded for `CALM` without a significant gap.
    async fn back(&self) -> Result<()> {
        let from = self.begun.elapsed();
        until("calls to be answered again", BACK_TIMEOUT, async || {
            let now = self.begun.elapsed();
            let since = now.saturating_sub(CALM).max(from);
            let mut late: Vec<_> = self.answered.lock().iter().copied().filter(|at| *at >= since).collect();
            late.extend([since, now]);
            let is_calm = now >= from + CALM && longest(late).is_some_and(|gap| gap < CALM / 5);
            Ok(is_calm.then_some(()))
        })
        .await
    }

    /// Stops calling, and returns the longest time without a successful call.
    fn end(self) -> Result<Duration> {
        let answered = std::mem::take(&mut *self.answered.lock());
        longest(answered).context("no call was answered")
    }
}

async fn keep_calling<C, F>(call: C, begun: Instant, answered: Arc<Mutex<Vec<Duration>>>)
where
    C: Fn(usize) -> F,
    F: Future<Output = bool> + Send + 'static,
{
    // Dropping this set cancels the calls that are still in flight.
    let mut open = JoinSet::new();
    let mut clock = tokio::time::interval(EVERY);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0..=usize::MAX {
        clock.tick().await;
        while open.try_join_next().is_some() {}
        let (answer, answered) = (tokio::time::timeout(CALL_TIMEOUT, call(number)), answered.clone());
        open.spawn(async move {
            if answer.await == Ok(true) {
                answered.lock().push(begun.elapsed());
            }
        });
    }
}
