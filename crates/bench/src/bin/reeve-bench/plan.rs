//! The sizes and durations of a run's loads.

use std::num::NonZeroU32;
use std::time::Duration;

use reeve_bench::summary::Settings;
use reeve_load_generator::driver::Load;
use reeve_load_generator::watch;

use crate::Args;

pub const NODES: usize = 3;
/// Each of the three nodes gets two connections. The leader therefore receives a third of the calls, in both Reeve and
/// etcd.
pub const CONNECTIONS: usize = 6;
/// Calls in flight while reading.
pub const READING: usize = 256;
/// The levels of write concurrency to measure. Each level gets its own row in the results.
pub const WRITING: [usize; 5] = [1, 16, 64, 256, 1024];
pub const WATCHERS: [usize; 2] = [1_000, 10_000];
/// HTTP/2 servers allow 200 streams on a connection, and each watcher uses one stream. So this must stay below 200.
const WATCHERS_PER_CONNECTION: usize = 84;
/// An open-loop run starts calls at a fixed rate. That rate is this fraction of the throughput of the closed-loop run,
/// in which each worker waits for a response before it makes its next call.
const OPEN_LOOP_PART: f64 = 0.7;
/// The maximum number of concurrent calls in an open-loop run.
pub const OPEN_LOOP_IN_FLIGHT: usize = 1_024;
/// The maximum number of writes in all rounds together. The registry saves the request id of each write for a day, and
/// holds at most a million ids. This limit leaves 100,000 ids for the writes of the watcher and leader-kill
/// benchmarks.
const CHANGES_MAX: u64 = 900_000;

/// The maximum number of writes while profiling. They all come from one principal and each uses a request id. The
/// registry keeps at most 100,000 request ids per principal.
const PROFILED_CHANGES_MAX: u64 = 90_000;

/// The maximum number of tenants to create through the API. Creating more would take hours, and would exceed the
/// registry's limit on request ids.
const ONBOARDED_MAX: usize = 200_000;
/// The write load that measures snapshots runs for 30 s (12 s with `--quick`) for every `SNAPSHOT_TENANTS` tenants. It
/// must run longer with more tenants, because each snapshot then takes longer and every node must complete several
/// snapshots.
const SNAPSHOT_TENANTS: usize = 300_000;

#[derive(Clone, Debug)]
pub struct Plan {
    pub rounds: usize,
    pub kills: usize,
    pub tenants: usize,
    /// The number of tenants for `--part scale`.
    pub scale: usize,
    /// Whether most tenants for `--part scale` are copied instead of created through the API.
    pub is_copied: bool,
    pub etcd_version: String,
    warm_up: Duration,
    seconds: u64,
    watch_seconds: u64,
    commit: String,
    quick: bool,
}

impl Plan {
    pub fn of(args: &Args, etcd_version: String) -> Plan {
        let (rounds, kills, tenants, scale, seconds, watch_seconds) = match args.quick {
            true => (2, 2, 60, 1_500, 1, 1),
            false => (4, 20, 1_000, 100_000, 5, 5),
        };
        let scale = args.scale.unwrap_or(scale).max(1);
        Plan {
            rounds: args.rounds.unwrap_or(rounds).max(1),
            kills: args.kills.unwrap_or(kills).max(1),
            tenants: args.tenants.unwrap_or(tenants).max(1),
            scale,
            is_copied: args.copies || scale > ONBOARDED_MAX,
            etcd_version,
            warm_up: Duration::from_millis(if args.quick { 300 } else { 1_000 }),
            seconds,
            watch_seconds,
            commit: args.commit.clone(),
            quick: args.quick,
        }
    }

    pub fn reading(&self) -> Load {
        self.load(READING, None)
    }

    /// Returns a one-second slice of the read load, and the number of slices to run.
    pub fn reading_interleaved(&self) -> (Load, u64) {
        let slice = Load { warm_up: self.warm_up / 10, measured: Duration::from_secs(1), ..self.reading() };
        (slice, self.seconds)
    }

    /// Returns a load that starts calls at a fixed rate. The rate is a fraction of `reached`, the throughput that was
    /// measured at full speed.
    pub fn open_loop(&self, reached: f64, calls_max: Option<u64>) -> Load {
        Load {
            rate: NonZeroU32::new(((reached * OPEN_LOOP_PART) as u32).max(1)),
            ..self.load(OPEN_LOOP_IN_FLIGHT, calls_max)
        }
    }

    /// The write load that runs while snapshots are built.
    pub fn scale_writing(&self) -> Load {
        let seconds = if self.quick { 12 } else { 30 };
        Load {
            measured: Duration::from_secs(seconds * self.scale.div_ceil(SNAPSHOT_TENANTS) as u64),
            ..self.load(READING, None)
        }
    }

    /// The warm-up time before profiling, and the duration of the profile.
    pub fn profiling(&self) -> (Duration, Duration) {
        (self.warm_up, Duration::from_secs(2 * self.seconds))
    }

    pub fn profiled_reading(&self) -> Load {
        Load { measured: self.profiling().1, ..self.load(READING, None) }
    }

    /// The write load for profiling. It stops before it reaches the registry's limit on request ids per principal.
    pub fn profiled_writing(&self) -> Load {
        Load { calls_max: Some(PROFILED_CHANGES_MAX), ..self.profiled_reading() }
    }

    pub fn writing(&self, in_flight: usize) -> Load {
        self.load(in_flight, Some(self.changes_max()))
    }

    /// The maximum number of writes in one measurement. A round has one write measurement for each entry of `WRITING`,
    /// plus one open-loop measurement.
    pub fn changes_max(&self) -> u64 {
        CHANGES_MAX / (self.rounds * (WRITING.len() + 1)) as u64
    }

    fn load(&self, in_flight: usize, calls_max: Option<u64>) -> Load {
        Load {
            in_flight,
            warm_up: self.warm_up,
            measured: Duration::from_secs(self.seconds),
            rate: None,
            calls_max,
        }
    }

    pub fn watching(&self, watchers: usize) -> watch::Plan {
        watch::Plan {
            watchers,
            rate: NonZeroU32::MIN.saturating_add(4),
            warm_up: self.warm_up,
            measured: Duration::from_secs(self.watch_seconds),
        }
    }

    /// The settings that every row records.
    pub fn settings(&self) -> Settings {
        Settings {
            reeve: env!("CARGO_PKG_VERSION").to_owned(),
            commit: self.commit.clone(),
            etcd: self.etcd_version.clone(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            nodes: NODES,
            tls: "mutual, for clients and peers",
            fsync: "on",
            quick: self.quick,
            tenants: self.tenants,
            connections: CONNECTIONS,
            ..Settings::default()
        }
    }

    /// The settings of a row that was measured in rounds.
    pub fn settings_of_rounds(&self, in_flight: usize) -> Settings {
        Settings {
            in_flight: Some(in_flight),
            rounds: Some(self.rounds),
            seconds: Some(self.seconds),
            ..self.settings()
        }
    }

    pub fn settings_of_watching(&self, watchers: usize) -> Settings {
        Settings {
            connections: watcher_connections(watchers),
            watchers: Some(watchers),
            rounds: Some(self.rounds),
            seconds: Some(self.watch_seconds),
            ..self.settings()
        }
    }
}

/// The number of connections for this many watchers. It is rounded up so that every node gets the same number of
/// connections.
pub fn watcher_connections(watchers: usize) -> usize {
    watchers.div_ceil(WATCHERS_PER_CONNECTION).next_multiple_of(NODES)
}
