//! `reeve bench`: runs a load against a cluster and reports throughput and latency.

mod connect;
mod latency_table;
mod onboard;
mod report;

use std::num::NonZeroU32;
use std::time::Duration;

use clap::{Args, Subcommand};
use reeve_load_generator::driver::Load;
use reeve_load_generator::target::Target;
use reeve_load_generator::{empty, resolve, watch, write};

use self::report::{Report, Settings};
use crate::failure::{Exit, Failure};
use crate::session::{Session, duration};

/// The number of concurrent calls per connection. It must stay below 200, the server's limit on HTTP/2 streams per
/// connection.
const PER_CONNECTION: usize = 100;
/// The default limit on writes per run. There is a limit because each write leaves an audit record, and the registry
/// keeps each write's request id for a day.
const CHANGES_MAX: u64 = 20_000;

/// Measure throughput and latency
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve bench resolve --in-flight 256 --seconds 20\n  reeve bench resolve --level linearizable --rate 5000\n  reeve bench write --in-flight 64 -o json\n  reeve bench watch --watchers 1000"
)]
#[group(skip)]
pub struct Bench {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Resolve the tenants' domains in a loop
    #[command(
        after_help = "Examples:\n  reeve bench resolve --in-flight 256 --seconds 20\n  reeve bench resolve --level linearizable --rate 5000 -o json"
    )]
    Resolve {
        /// How fresh each answer must be
        #[arg(long, value_enum, default_value_t, value_name = "LEVEL")]
        level: resolve::Level,
        #[command(flatten)]
        options: Options,
    },
    /// Make audited writes that set each tenant's display name to its current value
    #[command(
        after_help = "Examples:\n  reeve bench write --in-flight 64 --seconds 10\n  reeve bench write --rate 500 --changes-max 5000 -o json\n\nEach change stays in the audit log, and the registry keeps its request id for a day. The registry keeps up to 100,000 request ids per caller."
    )]
    Write {
        /// Maximum number of changes, including the warm-up
        #[arg(long, default_value_t = CHANGES_MAX, value_name = "N")]
        changes_max: u64,
        #[command(flatten)]
        options: Options,
    },
    /// Change tenants, and measure how long it takes to notify every watcher
    #[command(
        after_help = "Examples:\n  reeve bench watch --watchers 1000 --seconds 20\n  reeve bench watch --rate 20 -o json"
    )]
    Watch {
        /// Number of watch streams
        #[arg(long, default_value_t = 100, value_parser = at_least_one, value_name = "N")]
        watchers: usize,
        /// Changes per second
        #[arg(long, default_value = "5", value_name = "N")]
        rate: NonZeroU32,
        #[command(flatten)]
        span: Span,
    },
    /// Create and delete test tenants, and time each step
    #[command(
        after_help = "Examples:\n  reeve bench onboard --region vn\n  reeve bench onboard --region vn --tenants 200 --at-once 1 -o json\n\nThis creates real databases on the region's servers. The tenants are named bench-…; after an interrupted run, remove them with `reeve tenant delete`."
    )]
    Onboard(onboard::OnboardArgs),
    /// Measure connecting to tenants' databases through the client, and switching between them
    #[command(
        after_help = "Examples:\n  reeve bench connect cho-ray.example bach-mai.example --cert svc.crt --key svc.key --ca root.crt\n  reeve bench connect cho-ray --rounds 1000 -o json\n\nOnly services may read passwords: enroll one with `reeve cluster join-token --role service` and `reeve cluster enroll`. Each password read is recorded in the tenant's audit log."
    )]
    Connect(connect::ConnectArgs),
    /// Measure an empty call; nodes serve it only with `bench.empty = true`
    #[command(after_help = "Examples:\n  reeve bench empty --in-flight 256 --seconds 20")]
    Empty {
        #[command(flatten)]
        options: Options,
    },
}

/// The concurrency, rate and duration of the load.
#[derive(Debug, Args)]
struct Options {
    /// Number of concurrent calls; with --rate, this is an upper limit
    #[arg(long, default_value_t = 64, value_parser = at_least_one, value_name = "N")]
    in_flight: usize,
    /// Calls per second; latency is measured from each call's scheduled start
    #[arg(long, value_name = "N")]
    rate: Option<NonZeroU32>,
    #[command(flatten)]
    span: Span,
}

/// The duration of a run, and the number of connections that it uses.
#[derive(Debug, Args)]
struct Span {
    /// Connections, spread over the nodes; by default one per node, and more under high load
    #[arg(long, value_parser = at_least_one, value_name = "N")]
    connections: Option<usize>,
    /// Seconds to measure
    #[arg(long, default_value_t = 10, value_name = "N")]
    seconds: u64,
    /// Warm-up time, which is not measured
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "TIME")]
    warm_up: Duration,
}

impl Span {
    /// The value of `--connections`. The default is one connection per node, but enough connections that each carries
    /// at most `PER_CONNECTION` concurrent calls.
    fn connections(&self, nodes: usize, per_connection: usize) -> usize {
        self.connections.unwrap_or_else(|| nodes.max(per_connection.div_ceil(PER_CONNECTION)))
    }
}

impl Options {
    fn load(&self, calls_max: Option<u64>) -> Load {
        Load {
            in_flight: self.in_flight,
            warm_up: self.span.warm_up,
            measured: Duration::from_secs(self.span.seconds),
            rate: self.rate,
            calls_max,
        }
    }

    fn settings(&self, what: &'static str, target: &Target, connections: usize) -> Settings {
        Settings {
            in_flight: Some(self.in_flight),
            rate: self.rate.map(NonZeroU32::get),
            ..self.span.settings(what, target, connections)
        }
    }
}

impl Span {
    fn settings(&self, what: &'static str, target: &Target, connections: usize) -> Settings {
        Settings {
            what,
            nodes: target.nodes().len(),
            connections,
            seconds: self.seconds,
            ..Settings::default()
        }
    }
}

pub async fn run(bench: Bench, session: &Session) -> Result<(), Failure> {
    let target = || {
        let (nodes, credentials) = session.endpoints()?;
        Ok::<Target, Failure>(Target::new(nodes, credentials)?)
    };
    let report = match bench.verb {
        Verb::Onboard(plan) => return print_onboarding(&onboard::run(plan, session).await?, session),
        Verb::Connect(plan) => return session.print(&connect::run(plan, session).await?),
        Verb::Resolve { level, options } => resolve(&target()?, &options, level).await?,
        Verb::Write { changes_max, options } => write(&target()?, &options, changes_max).await?,
        Verb::Watch { watchers, rate, span } => watch(&target()?, &span, watchers, rate).await?,
        Verb::Empty { options } => empty(&target()?, &options).await?,
    };
    session.print(&report)?;
    match report.worst_error() {
        Some(reason) if report.count == 0 => Err(Failure::error("no call succeeded", reason)),
        _ => Ok(()),
    }
}

fn print_onboarding(report: &onboard::Report, session: &Session) -> Result<(), Failure> {
    session.print(report)?;
    match report.worst_error() {
        Some(reason) => Err(Failure::error("some tenants could not be created or deleted", reason)),
        None => Ok(()),
    }
}

async fn resolve(target: &Target, options: &Options, level: resolve::Level) -> Result<Report, Failure> {
    let claims = resolve::claims(&some(target.tenants().await?)?);
    let connections = options.span.connections(target.nodes().len(), options.in_flight);
    let channels = target.channels(connections)?;
    let settings =
        Settings { level: Some(level.as_str()), ..options.settings("resolve", target, connections) };
    let tally = resolve::measure(&channels, claims, level, &options.load(None)).await;
    Ok(Report::of(settings, &tally))
}

async fn write(target: &Target, options: &Options, changes_max: u64) -> Result<Report, Failure> {
    let changes = write::changes(some(target.tenants().await?)?);
    let connections = options.span.connections(target.nodes().len(), options.in_flight);
    let channels = target.channels(connections)?;
    let settings = options.settings("write", target, connections);
    let tally = write::measure(&channels, changes, &options.load(Some(changes_max))).await;
    Ok(Report::of(settings, &tally))
}

async fn watch(target: &Target, span: &Span, watchers: usize, rate: NonZeroU32) -> Result<Report, Failure> {
    let tenants = some(target.tenants().await?)?;
    let connections = span.connections(target.nodes().len(), watchers);
    let channels = target.channels(connections)?;
    let settings = Settings {
        watchers: Some(watchers),
        rate: Some(rate.get()),
        ..span.settings("watch", target, connections)
    };
    let plan =
        watch::Plan { watchers, rate, warm_up: span.warm_up, measured: Duration::from_secs(span.seconds) };
    let watched = watch::measure(&channels, tenants, &plan).await?;
    Ok(Report {
        from_call_p99_ms: Some(watched.from_call.quantile_ms(0.99)),
        ..Report::of(settings, &watched.from_ack)
    })
}

async fn empty(target: &Target, options: &Options) -> Result<Report, Failure> {
    let connections = options.span.connections(target.nodes().len(), options.in_flight);
    let channels = target.channels(connections)?;
    let settings = options.settings("empty", target, connections);
    let tally = empty::measure(&channels, &options.load(None)).await;
    Ok(Report::of(settings, &tally))
}

/// Fails if there is no tenant to benchmark.
fn some<T>(tenants: Vec<T>) -> Result<Vec<T>, Failure> {
    if tenants.is_empty() {
        let why = "no active tenant exists, or none is visible to you";
        return Err(Failure::new(Exit::NotFound, "there are no tenants to benchmark", why)
            .fix("create one with `reeve tenant create`"));
    }
    Ok(tenants)
}

fn at_least_one(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) | Err(_) => Err(format!("{text:?} is not a number of at least 1")),
        Ok(number) => Ok(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_connection_count_covers_every_node_and_the_concurrency() {
        let span = |connections| Span { connections, seconds: 1, warm_up: Duration::ZERO };
        assert_eq!(span(None).connections(3, 64), 3);
        assert_eq!(span(None).connections(3, 1_000), 10);
        assert_eq!(span(Some(1)).connections(3, 1_000), 1, "an explicit count overrides the default");
        assert!(at_least_one("0").is_err() && at_least_one("x").is_err());
    }
}
