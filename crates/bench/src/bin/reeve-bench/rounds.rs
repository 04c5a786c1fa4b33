//! Measures reads (`Resolve` calls) and writes in rounds that alternate between Reeve and etcd.

use std::time::Instant;

use anyhow::{Result, bail};
use reeve_bench::cpu;
use reeve_bench::pairing::Samples;
use reeve_bench::summary::{Row, Settings, Unit};
use reeve_load_generator::tally::Tally;
use reeve_load_generator::{empty, resolve, write};

use crate::etcd::{self, Etcd};
use crate::plan::{CONNECTIONS, OPEN_LOOP_IN_FLIGHT, Plan, READING, WRITING};
use crate::registry::{Registry, failed};
use crate::say;

/// The samples of all rounds.
#[derive(Default)]
struct RoundSamples {
    per_second: Samples,
    median_ms: Samples,
    p99_ms: Samples,
    p999_ms: Samples,
    cpu_us: Samples,
    failed: Samples,
}

impl RoundSamples {
    /// Runs one measurement, and records its results and the CPU time that `pids` used. Fails if no call succeeded.
    async fn enter(
        &mut self,
        series: &str,
        pids: &[i32],
        measure: impl Future<Output = Tally>,
    ) -> Result<()> {
        let (began, before) = (Instant::now(), cpu::used_by(pids)?);
        let tally = measure.await;
        let (took, used) = (began.elapsed(), cpu::used_by(pids)? - before);
        self.note(series, &tally)?;
        // The CPU time includes the warm-up, but the tally does not. Use the measured rate to estimate the number of
        // calls including the warm-up.
        let calls = tally.per_second() * took.as_secs_f64();
        self.cpu_us.push(series, used.as_secs_f64() * 1e6 / calls);
        Ok(())
    }

    fn note(&mut self, series: &str, tally: &Tally) -> Result<()> {
        let failures: u64 = tally.errors().values().sum();
        if tally.count() == 0 {
            bail!("{series}: no call succeeded: {:?}", tally.errors());
        }
        self.per_second.push(series, tally.per_second());
        self.median_ms.push(series, tally.quantile_ms(0.5));
        self.p99_ms.push(series, tally.quantile_ms(0.99));
        self.p999_ms.push(series, tally.quantile_ms(0.999));
        self.failed.push(series, failures as f64);
        Ok(())
    }

    /// Combines the short, interleaved measurements of one round into one sample.
    fn sum_up(&mut self, series: &str, interleaved: &RoundSamples) {
        let mean = |samples: &Samples| {
            let all = samples.of(series);
            all.iter().sum::<f64>() / all.len() as f64
        };
        self.per_second.push(series, mean(&interleaved.per_second));
        self.cpu_us.push(series, mean(&interleaved.cpu_us));
        self.failed.push(series, interleaved.failures(series) as f64);
    }

    /// The throughput of the last round.
    fn last(&self, series: &str) -> f64 {
        self.per_second.of(series).last().copied().unwrap_or_default()
    }

    fn failures(&self, series: &str) -> u64 {
        self.failed.of(series).iter().sum::<f64>() as u64
    }

    fn row(&self, ours: &str, peer: &str, settings: Settings) -> Result<Row> {
        let settings = failed(settings, self.failures(ours), self.failures(peer));
        let row = Row::paired(self.per_second.pair(ours, peer)?, Unit::PerSecond, settings);
        Ok(row.costing(self.cpu_us.pair(ours, peer)?))
    }
}

const OPEN_RESOLVE: &str = "resolve at a fixed rate";
const OPEN_GET: &str = "etcd get at a fixed rate";
const OPEN_WRITE: &str = "write at a fixed rate";
const OPEN_PUT: &str = "etcd put at a fixed rate";
/// A system's write capacity is taken to be its throughput with this many concurrent writes.
const CAPACITY: usize = 256;
const EMPTY: &str = "empty";
const BOUNDED: &str = "resolve bounded";
const LINEARIZABLE: &str = "resolve linearizable";
const SERIALIZABLE_GET: &str = "etcd get serializable";
const LINEARIZABLE_GET: &str = "etcd get linearizable";

fn writing(in_flight: usize) -> String {
    format!("write {in_flight}")
}

fn putting(in_flight: usize) -> String {
    format!("etcd put {in_flight}")
}

pub async fn run(plan: &Plan, registry: &Registry, etcd: &Etcd) -> Result<Vec<(&'static str, Row)>> {
    let mut book = RoundSamples::default();
    for round in 1..=plan.rounds {
        say(&format!("round {round} of {}", plan.rounds));
        read(&mut book, plan, registry, etcd).await?;
        for in_flight in WRITING {
            let (clients, load) = (etcd.clients(CONNECTIONS).await?, plan.writing(in_flight));
            let puts = etcd::put(&clients, etcd, &load);
            book.enter(&putting(in_flight), &etcd.pids(), puts).await?;
            let writer = registry.target_as(&format!("writer-{round}-{in_flight}")).await?;
            let channels = writer.channels(CONNECTIONS)?;
            let writes = write::measure(&channels, registry.changes.clone(), &load);
            book.enter(&writing(in_flight), &registry.pids(), writes).await?;
        }
        write_by_the_clock(&mut book, plan, registry, etcd, round).await?;
        read_by_the_clock(&mut book, plan, registry, etcd).await?;
    }
    rows(&book, plan, registry, etcd).await
}

/// Compares Reeve's `Resolve` calls with two baselines: reads from etcd, and empty calls (RPCs to Reeve that do no
/// work). The resolves run after the etcd reads and before the empty calls, so that they are close in time to both
/// baselines.
///
/// Resolves and empty calls are almost equally fast, and a shared machine's speed varies enough within five seconds to
/// hide the difference. They are therefore measured in short, alternating time slices.
async fn read(book: &mut RoundSamples, plan: &Plan, registry: &Registry, etcd: &Etcd) -> Result<()> {
    let (load, (slice, count), pids) = (plan.reading(), plan.reading_interleaved(), registry.pids());
    let levels = [
        (resolve::Level::Bounded, BOUNDED, SERIALIZABLE_GET),
        (resolve::Level::Linearizable, LINEARIZABLE, LINEARIZABLE_GET),
    ];
    for (level, ours, peer) in levels {
        let clients = etcd.clients(CONNECTIONS).await?;
        let serializable = level == resolve::Level::Bounded;
        let gets = etcd::get(&clients, &etcd.keys, serializable, &load);
        book.enter(peer, &etcd.pids(), gets).await?;
        let channels = registry.target().await?.channels(CONNECTIONS)?;
        let resolves = |load| resolve::measure(&channels, registry.claims.clone(), level, load);
        book.enter(ours, &pids, resolves(&load)).await?;
        let (mut interleaved, (resolving, nothing)) = (RoundSamples::default(), interleaved_series(ours));
        for _ in 0..count {
            interleaved.enter(&resolving, &pids, resolves(&slice)).await?;
            interleaved.enter(&nothing, &pids, empty::measure(&channels, &slice)).await?;
        }
        book.sum_up(&resolving, &interleaved);
        book.sum_up(&nothing, &interleaved);
    }
    Ok(())
}

/// Measures reads at a fixed rate, which is 70% of each system's throughput. The throughput is measured again just
/// before these reads. A shared machine can slow down by a third within a minute, so a rate based on an older
/// measurement could overload the system under test.
async fn read_by_the_clock(
    book: &mut RoundSamples,
    plan: &Plan,
    registry: &Registry,
    etcd: &Etcd,
) -> Result<()> {
    let clients = etcd.clients(CONNECTIONS).await?;
    let reached = etcd::get(&clients, &etcd.keys, true, &plan.reading()).await;
    let load = plan.open_loop(reached.per_second(), None);
    let gets = etcd::get(&clients, &etcd.keys, true, &load);
    book.enter(OPEN_GET, &etcd.pids(), gets).await?;

    let channels = registry.target().await?.channels(CONNECTIONS)?;
    let level = resolve::Level::Bounded;
    let reached = resolve::measure(&channels, registry.claims.clone(), level, &plan.reading()).await;
    let load = plan.open_loop(reached.per_second(), None);
    let resolves = resolve::measure(&channels, registry.claims.clone(), level, &load);
    book.enter(OPEN_RESOLVE, &registry.pids(), resolves).await
}

/// Measures writes at a fixed rate, which is 70% of the throughput from earlier in this round. Measuring the
/// throughput again would take too many writes, because the registry saves the request id of every write and limits
/// the number of saved ids.
async fn write_by_the_clock(
    book: &mut RoundSamples,
    plan: &Plan,
    registry: &Registry,
    etcd: &Etcd,
    round: usize,
) -> Result<()> {
    let clients = etcd.clients(CONNECTIONS).await?;
    let calls_max = Some(plan.changes_max());
    let load = plan.open_loop(book.last(&putting(CAPACITY)), calls_max);
    let puts = etcd::put(&clients, etcd, &load);
    book.enter(OPEN_PUT, &etcd.pids(), puts).await?;
    let load = plan.open_loop(book.last(&writing(CAPACITY)), calls_max);
    let writer = registry.target_as(&format!("clock-{round}")).await?;
    let channels = writer.channels(CONNECTIONS)?;
    let writes = write::measure(&channels, registry.changes.clone(), &load);
    book.enter(OPEN_WRITE, &registry.pids(), writes).await
}

/// The series names of the interleaved resolves and empty calls.
fn interleaved_series(ours: &str) -> (String, String) {
    (format!("{ours}, interleaved"), format!("{EMPTY}, interleaved with {ours}"))
}

async fn rows(
    book: &RoundSamples,
    plan: &Plan,
    registry: &Registry,
    etcd: &Etcd,
) -> Result<Vec<(&'static str, Row)>> {
    let reading =
        Settings { value_bytes: Some(registry.resolved().await?.len()), ..plan.settings_of_rounds(READING) };
    let changing =
        |in_flight| Settings { value_bytes: Some(etcd.change.len()), ..plan.settings_of_rounds(in_flight) };
    let beside_empty = |ours| {
        let (resolving, nothing) = interleaved_series(ours);
        book.row(&resolving, &nothing, reading.clone())
    };
    let mut rows = vec![
        ("resolve_bounded_vs_empty", beside_empty(BOUNDED)?),
        ("resolve_linearizable_vs_empty", beside_empty(LINEARIZABLE)?),
        ("resolve_bounded_vs_etcd", book.row(BOUNDED, SERIALIZABLE_GET, reading.clone())?),
        ("resolve_linearizable_vs_etcd", book.row(LINEARIZABLE, LINEARIZABLE_GET, reading.clone())?),
    ];
    let keys = [
        "write_1_vs_etcd",
        "write_16_vs_etcd",
        "write_64_vs_etcd",
        "write_256_vs_etcd",
        "write_1024_vs_etcd",
    ];
    for (key, in_flight) in keys.into_iter().zip(WRITING) {
        let row = book.row(&writing(in_flight), &putting(in_flight), changing(in_flight))?;
        rows.push((key, row));
    }
    let one = book.median_ms.pair(&writing(1), &putting(1))?;
    rows.push(("write_1_latency_vs_etcd", Row::paired(one, Unit::Milliseconds, changing(1))));
    rows.extend(latencies(book, changing)?);
    rows.extend(open_rows(book, plan)?);
    Ok(rows)
}

fn latencies(book: &RoundSamples, settings: impl Fn(usize) -> Settings) -> Result<Vec<(&'static str, Row)>> {
    let keys = [
        ["write_1_p50_ms", "write_1_p99_ms"],
        ["write_16_p50_ms", "write_16_p99_ms"],
        ["write_64_p50_ms", "write_64_p99_ms"],
        ["write_256_p50_ms", "write_256_p99_ms"],
        ["write_1024_p50_ms", "write_1024_p99_ms"],
    ];
    let mut rows = Vec::new();
    for (in_flight, keys) in WRITING.into_iter().zip(keys) {
        for (key, samples) in keys.into_iter().zip([&book.median_ms, &book.p99_ms]) {
            let pairing = samples.pair(&writing(in_flight), &putting(in_flight))?;
            rows.push((key, Row::paired(pairing, Unit::Milliseconds, settings(in_flight))));
        }
    }
    Ok(rows)
}

fn open_rows(book: &RoundSamples, plan: &Plan) -> Result<Vec<(&'static str, Row)>> {
    let keys = [
        ["open_loop_resolve_70_p50_ms", "open_loop_resolve_70_p99_ms", "open_loop_resolve_70_p999_ms"],
        ["open_loop_write_70_p50_ms", "open_loop_write_70_p99_ms", "open_loop_write_70_p999_ms"],
    ];
    let mut rows = Vec::new();
    for (keys, (ours, peer)) in keys.into_iter().zip([(OPEN_RESOLVE, OPEN_GET), (OPEN_WRITE, OPEN_PUT)]) {
        let throughput = book.per_second.pair(ours, peer)?;
        let settings = Settings {
            rates: Some([throughput.ours as u32, throughput.peer as u32]),
            ..plan.settings_of_rounds(OPEN_LOOP_IN_FLIGHT)
        };
        let settings = failed(settings, book.failures(ours), book.failures(peer));
        for (key, samples) in keys.into_iter().zip([&book.median_ms, &book.p99_ms, &book.p999_ms]) {
            let pairing = samples.pair(ours, peer)?;
            rows.push((key, Row::paired(pairing, Unit::Milliseconds, settings.clone())));
        }
    }
    Ok(rows)
}
