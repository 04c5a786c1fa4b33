//! Measures how long a write takes to reach the watchers. Each cluster is measured with 1,000 and with 10,000 watchers.

use anyhow::{Result, ensure};
use etcd_client::{Client, WatchOptions, WatchStream};
use futures::{StreamExt, TryStreamExt, stream};
use reeve_bench::pairing::{Samples, no_finer_than};
use reeve_bench::summary::{Row, Settings, Unit};
use reeve_load_generator::tally::Tally;
use reeve_load_generator::watch::{self, WatchLatencies, WatcherEvent};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::etcd::{Etcd, changed, reason_of};
use crate::plan::{Plan, WATCHERS, watcher_connections};
use crate::registry::{Registry, failed};
use crate::say;

const OPENING: usize = 64;
/// The smallest latency that is reported for either system. Smaller values are noise. On a single machine, thread
/// scheduling decides whether a watcher receives a change before or after the writer receives the acknowledgement.
const RESOLUTION_MS: f64 = 1.0;

pub async fn run(plan: &Plan, registry: &Registry, etcd: &Etcd) -> Result<Vec<(&'static str, Row)>> {
    let keys = [
        ["watch_1000_p99_ms", "watch_1000_from_call_p99_ms"],
        ["watch_10000_p99_ms", "watch_10000_from_call_p99_ms"],
    ];
    let mut rows = Vec::new();
    for (watchers, keys) in WATCHERS.into_iter().zip(keys) {
        rows.extend(keys.into_iter().zip(so_many(watchers, plan, registry, etcd).await?));
    }
    Ok(rows)
}

/// Measures how long a write takes to reach this many watchers, and returns two result rows. The first row counts the
/// time from the write's acknowledgement. The second row counts it from the start of the write call.
async fn so_many(watchers: usize, plan: &Plan, registry: &Registry, etcd: &Etcd) -> Result<[Row; 2]> {
    let mut book = WatchSamples::default();
    for round in 1..=plan.rounds {
        say(&format!("{watchers} watchers, round {round} of {}", plan.rounds));
        book.enter("etcd", &of_etcd(watchers, plan, etcd).await?)?;
        let watcher = registry.target_as(&format!("watcher-{watchers}-{round}")).await?;
        let channels = watcher.channels(watcher_connections(watchers))?;
        let tenants = registry.tenants.clone();
        book.enter("ours", &watch::measure(&channels, tenants, &plan.watching(watchers)).await?)?;
    }
    let settings = Settings {
        note: Some(format!("resolution {RESOLUTION_MS} ms")),
        ..plan.settings_of_watching(watchers)
    };
    let settings = failed(settings, book.failures("ours"), book.failures("etcd"));
    let row = |samples: &Samples| {
        let pairing = samples.pair("ours", "etcd")?;
        anyhow::Ok(Row::paired(pairing, Unit::Milliseconds, settings.clone()))
    };
    Ok([row(&book.from_ack)?, row(&book.from_call)?])
}

/// The p99 of each round.
#[derive(Default)]
struct WatchSamples {
    from_ack: Samples,
    from_call: Samples,
    failed: Samples,
}

impl WatchSamples {
    fn enter(&mut self, who: &str, watched: &WatchLatencies) -> Result<()> {
        let errors = watched.from_ack.errors();
        ensure!(watched.from_ack.count() > 0, "{who}: no watcher received a change: {errors:?}");
        let p99 = |tally: &Tally| no_finer_than(RESOLUTION_MS, tally.quantile_ms(0.99));
        self.from_ack.push(who, p99(&watched.from_ack));
        self.from_call.push(who, p99(&watched.from_call));
        self.failed.push(who, errors.values().sum::<u64>() as f64);
        Ok(())
    }

    fn failures(&self, who: &str) -> u64 {
        self.failed.of(who).iter().sum::<f64>() as u64
    }
}

async fn of_etcd(watchers: usize, plan: &Plan, etcd: &Etcd) -> Result<WatchLatencies> {
    let watching = plan.watching(watchers);
    let clients = etcd.clients(watcher_connections(watchers)).await?;
    let (tell, hear) = mpsc::unbounded_channel();
    // The watchers stop when this set is dropped at the end of the function.
    let mut listening = JoinSet::new();
    for stream in open(&clients, watching.watchers).await? {
        listening.spawn(listen(stream, tell.clone()));
    }
    let keys = changed(&etcd.keys);
    let client = clients[0].kv_client();
    let change = async |number: u64| {
        let key = keys[number as usize % keys.len()].as_str();
        let put = client.clone().put(key, etcd.change.clone(), None).await;
        let put = put.map_err(|error| reason_of(&error))?;
        Ok(put.header().map_or(0, |header| header.revision()) as u64)
    };
    Ok(watch::follow(&watching, hear, change).await)
}

async fn open(clients: &[Client], count: usize) -> Result<Vec<WatchStream>> {
    let opening = clients.iter().cycle().take(count).map(|client| {
        let mut client = client.watch_client();
        async move {
            let options = WatchOptions::new().with_prefix();
            let mut stream = client.watch("changed/", Some(options)).await?;
            ensure!(stream.message().await?.is_some_and(|first| first.created()), "etcd created no watch");
            Ok(stream)
        }
    });
    stream::iter(opening).buffer_unordered(OPENING).try_collect().await
}

/// Forwards a stream's events to `tell`.
async fn listen(mut stream: WatchStream, tell: mpsc::UnboundedSender<WatcherEvent>) {
    loop {
        let received = match stream.message().await {
            Ok(Some(received)) => received,
            Ok(None) => break,
            Err(error) => {
                // Ignore a failed send, because the receiver is dropped when the run is over.
                let _ = tell.send(WatcherEvent::Ended(reason_of(&error)));
                return;
            }
        };
        let at = Instant::now();
        for kv in received.events().iter().filter_map(|event| event.kv()) {
            let revision = kv.mod_revision() as u64;
            if tell.send(WatcherEvent::Change { revision, at }).is_err() {
                return;
            }
        }
    }
}
