//! Measures how long the client takes to resolve a cached tenant while its watch stream applies changes.
//! For comparison, it also measures a moka cache and a `HashMap` in an `RwLock`.
//!
//! ```text
//! cargo bench -p reeve-load --bench resolve                 # means by criterion, then percentiles of single calls
//! cargo bench -p reeve-load --bench resolve -- percentiles  # only the percentiles
//! ```
//! Each selector is built just before its call, because a real service parses a new selector from each request. The
//! percentiles do not include the time to build the selector. The row "clock overhead" shows the cost of reading the
//! clock before and after each call. That cost is not subtracted from the other rows.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed bench")]

use std::{
    collections::HashMap,
    hint::black_box,
    sync::{
        Arc, Barrier, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use criterion::{BenchmarkId, Criterion};
use futures::FutureExt;
use hdrhistogram::Histogram;
use reeve_client::{
    Fleet, Resolution, Selector,
    stand::{self, Feed},
};

const TENANTS: u64 = 100_000;
const CHANGE_EVERY: Duration = Duration::from_millis(1);
const THREADS: [usize; 2] = [1, 8];

type Found = Option<Arc<Resolution>>;

/// A cache under test.
trait Subject: Send + Sync {
    fn name(&self) -> &'static str;
    fn find(&self, selector: &Selector, key: &str) -> Found;
    fn change(&self, number: u64);
    /// Whether every lookup must succeed. A miss is fast, and would distort the result.
    fn knows_all(&self) -> bool {
        true
    }
}

struct Reeve {
    fleet: Fleet,
    feed: Feed,
    revision: AtomicU64,
}

impl Subject for Reeve {
    fn name(&self) -> &'static str {
        "Fleet::resolve"
    }

    fn find(&self, selector: &Selector, _key: &str) -> Found {
        self.fleet.resolve(selector).now_or_never()?.ok()
    }

    fn change(&self, number: u64) {
        let revision = self.revision.fetch_add(1, Ordering::Relaxed) + 1;
        self.feed.change(stand::hospital(number, revision), revision);
        self.feed.bookmark(revision);
    }
}

/// A moka cache of resolutions, keyed by domain. A service that does not use Reeve's client might build such a cache.
struct Moka(moka::sync::Cache<String, Arc<Resolution>>);

impl Subject for Moka {
    fn name(&self) -> &'static str {
        "moka"
    }

    fn find(&self, _selector: &Selector, key: &str) -> Found {
        self.0.get(key)
    }

    fn change(&self, number: u64) {
        self.0.insert(stand::domain(number), read(number));
    }
}

struct Plain(RwLock<HashMap<String, Arc<Resolution>>>);

impl Subject for Plain {
    fn name(&self) -> &'static str {
        "RwLock<HashMap>"
    }

    fn find(&self, _selector: &Selector, key: &str) -> Found {
        self.0.read().unwrap().get(key).cloned()
    }

    fn change(&self, number: u64) {
        let read = read(number);
        self.0.write().unwrap().insert(stand::domain(number), read);
    }
}

/// Does nothing, to measure the cost of the timing itself.
struct Nothing;

impl Subject for Nothing {
    fn name(&self) -> &'static str {
        "clock overhead"
    }

    fn find(&self, _selector: &Selector, _key: &str) -> Found {
        None
    }

    fn change(&self, _number: u64) {}

    fn knows_all(&self) -> bool {
        false
    }
}

fn read(number: u64) -> Arc<Resolution> {
    Arc::new(Resolution::try_from(stand::hospital(number, 5)).unwrap())
}

fn subjects(tenants: u64) -> Vec<Arc<dyn Subject>> {
    let (fleet, feed) = stand::fleet();
    feed.list((0..tenants).map(|number| stand::hospital(number, 5)), 9);
    let reeve = Reeve { fleet, feed, revision: AtomicU64::new(9) };
    let moka = Moka(moka::sync::Cache::new(2 * tenants));
    let all = (0..tenants).map(|number| (stand::domain(number), read(number)));
    let plain = Plain(RwLock::new(all.collect()));
    for number in 0..tenants {
        moka.change(number);
    }
    moka.0.run_pending_tasks();
    vec![Arc::new(reeve), Arc::new(moka), Arc::new(plain)]
}

/// How requests are distributed over the tenants.
#[derive(Clone, Copy)]
enum Distribution {
    /// Zipf with exponent 1: the n-th busiest tenant gets 1/n as many requests as the busiest.
    Busiest,
    /// Uniform: all tenants are equally likely, so most lookups miss the CPU cache.
    Anybody,
}

const ALL: [(Distribution, &str); 2] = [(Distribution::Busiest, "zipf"), (Distribution::Anybody, "uniform")];

/// Picks tenants at random. Builds a new selector for each pick, as a service does for each request.
struct Requests {
    tenants: u64,
    whom: Distribution,
    chance: u64,
}

impl Requests {
    fn of(worker: u64, tenants: u64, whom: Distribution) -> Requests {
        let chance = 0x9e37_79b9_7f4a_7c15 ^ (worker + 1);
        Requests { tenants, whom, chance }
    }

    fn next(&mut self) -> (Selector, String) {
        self.chance ^= self.chance << 13;
        self.chance ^= self.chance >> 7;
        self.chance ^= self.chance << 17;
        let share = (self.chance >> 11) as f64 / (1_u64 << 53) as f64;
        let tenants = self.tenants as f64;
        let rank = match self.whom {
            Distribution::Busiest => tenants.powf(share) - 1.0,
            Distribution::Anybody => tenants * share,
        };
        // Scatter the busy tenants over the whole range.
        named(rank as u64 * 7919 % self.tenants)
    }
}

fn named(number: u64) -> (Selector, String) {
    let domain = stand::domain(number);
    (Selector::domain(&domain).unwrap(), domain)
}

/// A background thread that changes one tenant after another.
struct Changes {
    ended: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<u64>>,
}

impl Changes {
    fn of(subject: &Arc<dyn Subject>, tenants: u64) -> Changes {
        let ended = Arc::new(AtomicBool::new(false));
        let (subject, is_over) = (subject.clone(), ended.clone());
        // The client's cached entries expire if its watch stream stays idle. Send a change first to make them valid
        // again.
        subject.change(0);
        let thread = thread::spawn(move || {
            let mut changes = 0;
            while !is_over.load(Ordering::Relaxed) {
                subject.change(changes * 7919 % tenants);
                changes += 1;
                thread::sleep(CHANGE_EVERY);
            }
            changes
        });
        Changes { ended, thread: Some(thread) }
    }

    fn end(mut self) -> u64 {
        self.ended.store(true, Ordering::Relaxed);
        self.thread.take().map_or(0, |thread| thread.join().unwrap())
    }
}

/// Makes `calls` calls on each of `threads` threads, and times each call separately.
fn times(
    subject: &Arc<dyn Subject>,
    tenants: u64,
    whom: Distribution,
    threads: usize,
    calls: u64,
) -> Histogram<u64> {
    let start = Arc::new(Barrier::new(threads));
    let workers: Vec<_> = (0..threads as u64)
        .map(|worker| {
            let (subject, start) = (subject.clone(), start.clone());
            thread::spawn(move || {
                let mut times = Histogram::<u64>::new(3).unwrap();
                let mut requests = Requests::of(worker, tenants, whom);
                start.wait();
                for _ in 0..calls {
                    let (selector, key) = requests.next();
                    let from = Instant::now();
                    let found = black_box(subject.find(&selector, &key));
                    times.record(from.elapsed().as_nanos() as u64).unwrap();
                    assert_eq!(found.is_some(), subject.knows_all(), "{key}");
                }
                times
            })
        })
        .collect();
    let mut all = Histogram::<u64>::new(3).unwrap();
    for worker in workers {
        all.add(worker.join().unwrap()).unwrap();
    }
    all
}

fn percentiles(subjects: &[Arc<dyn Subject>], tenants: u64, calls: u64) {
    println!("\n{tenants} tenants, one change every {CHANGE_EVERY:?}, {calls} calls in total; nanoseconds\n");
    println!("| {:<26} | tenants | threads | p50 | p90 | p99 | p99.9 | changes |", "what");
    println!("|---|---|---|---|---|---|---|---|");
    let nothing: Arc<dyn Subject> = Arc::new(Nothing);
    for subject in std::iter::once(&nothing).chain(subjects) {
        for (whom, named) in ALL {
            for threads in THREADS {
                let changes = Changes::of(subject, tenants);
                times(subject, tenants, whom, threads, calls / 10 / threads as u64);
                let times = times(subject, tenants, whom, threads, calls / threads as u64);
                let [p50, p90, p99, p999] = [0.5, 0.9, 0.99, 0.999].map(|q| times.value_at_quantile(q));
                println!(
                    "| {:<26} | {named} | {threads} | {p50} | {p90} | {p99} | {p999} | {} |",
                    subject.name(),
                    changes.end()
                );
            }
        }
    }
}

fn means(criterion: &mut Criterion, subjects: &[Arc<dyn Subject>], tenants: u64) {
    let mut group = criterion.benchmark_group("cached resolve");
    for subject in subjects {
        for threads in THREADS {
            let id = BenchmarkId::new(subject.name(), threads);
            let changes = Changes::of(subject, tenants);
            group.bench_function(id, |bencher| {
                bencher.iter_custom(|calls| {
                    let of_all: u64 = together(subject, tenants, Distribution::Busiest, threads, calls);
                    Duration::from_nanos(of_all)
                });
            });
            changes.end();
        }
    }
    group.finish();
}

/// The mean time in nanoseconds that a thread takes for `calls` calls, including building the selectors.
fn together(subject: &Arc<dyn Subject>, tenants: u64, whom: Distribution, threads: usize, calls: u64) -> u64 {
    let start = Arc::new(Barrier::new(threads));
    let workers: Vec<_> = (0..threads as u64)
        .map(|worker| {
            let (subject, start) = (subject.clone(), start.clone());
            thread::spawn(move || {
                let mut requests = Requests::of(worker, tenants, whom);
                start.wait();
                let from = Instant::now();
                for _ in 0..calls {
                    let (selector, key) = requests.next();
                    black_box(subject.find(&selector, &key));
                }
                from.elapsed().as_nanos() as u64
            })
        })
        .collect();
    let all: u64 = workers.into_iter().map(|worker| worker.join().unwrap()).sum();
    all / threads as u64
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let says = |word: &str| arguments.iter().any(|argument| argument == word);
    // Under `cargo test`, only check that every tenant is found.
    let is_test = says("--test") || !says("--bench");
    let (tenants, calls) = if is_test { (1_000, 10_000) } else { (TENANTS, 4_000_000) };
    let subjects = subjects(tenants);
    for subject in &subjects {
        subject.change(0);
        let (selector, key) = named(7);
        let found = subject.find(&selector, &key).expect("the tenant is cached");
        assert_eq!(found.tenant.as_str(), "t_000000000007", "{}", subject.name());
    }
    if !says("percentiles") && !is_test {
        let mut criterion = Criterion::default().configure_from_args();
        means(&mut criterion, &subjects, tenants);
        criterion.final_summary();
    }
    percentiles(&subjects, tenants, calls);
}
