//! `reeve bench onboard`: creates and deletes tenants. Measures the duration of each operation and step, and the time
//! spent in the queue.
//!
//! The durations come from the millisecond timestamps in the registry's log. An operation is timed from its creation
//! to its end.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use futures::stream::{self, StreamExt};
use reeve_client::v1::operation::State;
use reeve_client::{grpc::Api, v1};
use reeve_load_generator::tally::Tally;
use reeve_load_generator::target::reason_of;
use serde::Serialize;
use tonic::{Code, Request, Status};

use super::at_least_one;
use super::latency_table::{Row, note, shown};
use crate::commands::region;
use crate::commands::tenant::default_channel;
use crate::failure::Failure;
use crate::output::{Page, Show, pairs};
use crate::session::Session;

/// The timeout of one `WaitOperation` call. The call is repeated until the operation has ended.
const ASK: Duration = Duration::from_secs(30);
/// How long `WaitOperation` is retried while the registry is unavailable.
const TIMEOUT: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(500);
/// The timeout of a create or delete request. The request id makes a retry safe, so the client retries until this
/// timeout expires.
const ORDER: Duration = Duration::from_secs(60);
/// The steps whose duration depends on the tenant's migrations and seed data, not on Reeve.
const SCHEMA: [&str; 2] = ["migrate", "seed"];

/// The options of `reeve bench onboard`.
#[derive(Debug, Args)]
pub struct OnboardArgs {
    /// Home region of the tenants. Optional if the cluster has only one region
    #[arg(long, default_value = "", hide_default_value = true, value_name = "REGION")]
    region: String,
    /// Schema channel of the tenants. The default is the only pushed channel
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    channel: String,
    /// Number of tenants
    #[arg(long, default_value_t = 200, value_parser = at_least_one, value_name = "N")]
    tenants: usize,
    /// Number of tenants to create or delete concurrently
    #[arg(long, default_value_t = 8, value_parser = at_least_one, value_name = "N")]
    at_once: usize,
    /// Do not delete the tenants afterwards
    #[arg(long)]
    keep: bool,
}

/// The results of the benchmark.
#[derive(Debug, Serialize)]
pub struct Report {
    what: &'static str,
    region: String,
    channel: String,
    at_once: usize,
    kinds: Vec<OperationStats>,
}

/// The statistics of all operations of one kind.
#[derive(Debug, Serialize)]
struct OperationStats {
    kind: &'static str,
    seconds: f64,
    per_second: f64,
    times: Vec<Row>,
    errors: BTreeMap<String, u64>,
}

impl Report {
    /// The most frequent error and its count, if any operation failed.
    pub fn worst_error(&self) -> Option<String> {
        let failed = self.kinds.iter().flat_map(|kind| &kind.errors);
        let worst = failed.max_by_key(|(_, times)| **times);
        worst.map(|(reason, times)| format!("{reason}, {times} times"))
    }
}

impl Show for Report {
    fn page(&self) -> Page {
        let mut page = pairs([
            ("benchmark", format!("{} {} in {}", self.what, self.channel, self.region)),
            ("concurrency", self.at_once.to_string()),
        ]);
        for kind in &self.kinds {
            let times = shown(kind.kind, &kind.times);
            let errors: Vec<String> = kind.errors.iter().map(|(why, n)| format!("{why} {n}")).collect();
            let rate = format!("{:.1} per second over {:.1} s", kind.per_second, kind.seconds);
            let foot = format!("{rate} {}", errors.join(", "));
            page = page.and(times.over(foot.trim_end()));
        }
        page
    }
}

/// Creates the tenants, and then deletes them unless `--keep` is given.
pub async fn run(mut plan: OnboardArgs, session: &Session) -> Result<Report, Failure> {
    if plan.region.is_empty() {
        plan.region = region::given_or_only(None, session).await?;
    }
    if plan.channel.is_empty() {
        plan.channel = default_channel::for_new_tenant(session).await?;
    }
    let api = session.api()?;
    // A suffix per run keeps the slugs unique, and lets the user find the tenants after an interruption.
    let run = reeve_client::request_id().replace('-', "");
    let run = &run[run.len().saturating_sub(8)..];
    let slugs: Vec<String> = (0..plan.tenants).map(|n| format!("bench-{run}-{n}")).collect();
    session.print_note(&format!("{} tenants, named bench-{run}-…", slugs.len()));
    let mut kinds = vec![all("ONBOARD", &slugs, plan.at_once, |slug| onboard(api, &plan, slug)).await];
    if !plan.keep {
        kinds.push(all("OFFBOARD", &slugs, plan.at_once, |slug| offboard(api, slug)).await);
    }
    Ok(Report { what: "onboard", region: plan.region, channel: plan.channel, at_once: plan.at_once, kinds })
}

async fn all<'a, F>(
    kind: &'static str,
    slugs: &'a [String],
    at_once: usize,
    operate: impl Fn(&'a str) -> F,
) -> OperationStats
where
    F: Future<Output = Result<v1::Operation, String>>,
{
    let began = Instant::now();
    let operating = stream::iter(slugs).map(|slug| operate(slug));
    let ended: Vec<_> = operating.buffer_unordered(at_once).collect().await;
    OperationStats::of(kind, began.elapsed(), ended)
}

impl OperationStats {
    fn of(kind: &'static str, took: Duration, ended: Vec<Result<v1::Operation, String>>) -> OperationStats {
        let mut errors: BTreeMap<String, u64> = BTreeMap::new();
        let (mut whole, mut beside, mut waited) = (Tally::default(), Tally::default(), Tally::default());
        let mut steps: Vec<(String, Tally)> = Vec::new();
        for ended in ended {
            let operation = match ended {
                Ok(operation) => operation,
                Err(reason) => {
                    *errors.entry(reason).or_default() += 1;
                    continue;
                }
            };
            let times = OperationTimes::of(&operation);
            note(&mut whole, times.whole);
            note(&mut beside, times.whole.saturating_sub(times.schema));
            note(&mut waited, times.waited);
            for (name, took) in times.steps {
                if !steps.iter().any(|(known, _)| *known == name) {
                    steps.push((name.clone(), Tally::default()));
                }
                let tally = steps.iter_mut().find(|(known, _)| *known == name);
                tally.into_iter().for_each(|(_, tally)| note(tally, took));
            }
        }
        let mut rows = vec![
            Row::of("whole", &whole),
            Row::of("beside the schema", &beside),
            Row::of("waited for its turn", &waited),
        ];
        rows.extend(steps.iter().map(|(name, tally)| Row::of(name, tally)));
        let seconds = took.as_secs_f64();
        OperationStats {
            kind,
            seconds,
            per_second: whole.count() as f64 / seconds.max(f64::EPSILON),
            times: rows,
            errors,
        }
    }
}

/// Durations computed from an operation's timestamps.
#[derive(Debug, PartialEq, Eq)]
struct OperationTimes {
    whole: Duration,
    /// The part of the total that the `SCHEMA` steps took.
    schema: Duration,
    /// The time from the operation's creation to the start of its first step.
    waited: Duration,
    steps: Vec<(String, Duration)>,
}

impl OperationTimes {
    fn of(operation: &v1::Operation) -> OperationTimes {
        let between = |from: &Option<prost_types::Timestamp>, to: &Option<prost_types::Timestamp>| {
            let at = |stamp: &prost_types::Timestamp| {
                Duration::new(u64::try_from(stamp.seconds).ok()?, u32::try_from(stamp.nanos).ok()?).into()
            };
            let (from, to): (Option<Duration>, Option<Duration>) =
                (from.as_ref().and_then(at), to.as_ref().and_then(at));
            to.unwrap_or_default().saturating_sub(from.unwrap_or_default())
        };
        let steps = operation.steps.iter();
        let steps: Vec<(String, Duration)> =
            steps.map(|step| (step.name.clone(), between(&step.start_time, &step.end_time))).collect();
        let schema = steps.iter().filter(|(name, _)| SCHEMA.contains(&name.as_str()));
        let first = operation.steps.first().and_then(|step| step.start_time);
        OperationTimes {
            whole: between(&operation.create_time, &operation.end_time),
            schema: schema.map(|(_, took)| *took).sum(),
            waited: between(&operation.create_time, &first),
            steps,
        }
    }
}

async fn onboard(api: &Api, plan: &OnboardArgs, slug: &str) -> Result<v1::Operation, String> {
    let order = v1::CreateTenantRequest {
        request_id: reeve_client::request_id(),
        slug: slug.to_owned(),
        display_name: slug.to_owned(),
        region_policy: Some(v1::RegionPolicy {
            home: plan.region.clone(),
            allowed: vec![plan.region.clone()],
        }),
        schema: Some(v1::SchemaPolicy { channel: plan.channel.clone(), ..Default::default() }),
        ..Default::default()
    };
    let answer = api.tenants().create_tenant(patiently(order)).await;
    let answer = answer.map_err(|status| reason_of(&status))?;
    ended(api, answer.into_inner().operation).await
}

async fn offboard(api: &Api, slug: &str) -> Result<v1::Operation, String> {
    let order = v1::DeleteTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: slug.to_owned(),
        confirm: slug.to_owned(),
        // Skip the final backup. It is not part of the benchmark, and the deleted tenant would stay listed for a year
        // because of it.
        skip_backup: true,
        ..Default::default()
    };
    let answer = api.tenants().delete_tenant(patiently(order)).await;
    let answer = answer.map_err(|status| reason_of(&status))?;
    ended(api, answer.into_inner().operation).await
}

fn patiently<T>(order: T) -> Request<T> {
    let mut request = Request::new(order);
    request.set_timeout(ORDER);
    request
}

/// Waits for an operation to end. Returns the operation if it succeeded, and otherwise the reason for the failure.
async fn ended(api: &Api, operation: Option<v1::Operation>) -> Result<v1::Operation, String> {
    let id = operation.map(|operation| operation.id).ok_or("NO_OPERATION")?;
    let until = Instant::now() + TIMEOUT;
    loop {
        let request = v1::WaitOperationRequest {
            operation: id.clone(),
            timeout: prost_types::Duration::try_from(ASK).ok(),
        };
        let answer = match api.operations().wait_operation(request).await {
            // Retry after a transient error. If this function gave up, the benchmark would start the next operation
            // while this one is still running, and so exceed the concurrency limit. A retry does not distort the
            // measured times, because they come from the registry's timestamps.
            Err(status) if is_passing(&status) && Instant::now() < until => {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            answer => answer.map_err(|status| reason_of(&status))?,
        };
        let operation = answer.into_inner().operation;
        let operation = operation.ok_or("NO_OPERATION")?;
        match operation.state() {
            State::Done => return Ok(operation),
            State::Undone | State::Stuck => return Err(operation.reason),
            State::Queued | State::Running | State::Undoing | State::Unspecified => {}
        }
    }
}

fn is_passing(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> Option<prost_types::Timestamp> {
        Some(prost_types::Timestamp {
            seconds: 1_700_000_000 + millis / 1_000,
            nanos: (millis % 1_000) as i32 * 1_000_000,
        })
    }

    fn operation() -> v1::Operation {
        let step = |name: &str, from, to| v1::Step {
            name: name.into(),
            start_time: at(from),
            end_time: at(to),
            ..Default::default()
        };
        v1::Operation {
            create_time: at(0),
            end_time: at(1_900),
            steps: vec![
                step("create_roles", 500, 600),
                step("migrate", 600, 1_400),
                step("seed", 1_400, 1_700),
                step("probe", 1_700, 1_900),
            ],
            ..Default::default()
        }
    }

    #[test]
    fn schema_time_and_queue_time_are_reported_separately() {
        let ms = Duration::from_millis;
        let times = OperationTimes::of(&operation());
        assert_eq!((times.whole, times.schema, times.waited), (ms(1_900), ms(1_100), ms(500)));
        assert_eq!(times.steps[3], ("probe".to_owned(), ms(200)));
    }

    #[test]
    fn failed_operations_are_counted_by_reason_and_not_timed() {
        let ended = vec![Ok(operation()), Err("NO_CAPACITY".to_owned()), Err("NO_CAPACITY".to_owned())];
        let kind = OperationStats::of("ONBOARD", Duration::from_secs(2), ended);
        assert_eq!(kind.errors["NO_CAPACITY"], 2);
        assert!((kind.per_second - 0.5).abs() < 1e-9);
        let beside = &kind.times[1];
        assert_eq!((beside.part.as_str(), beside.count), ("beside the schema", 1));
        assert!((799.0..=801.0).contains(&beside.p50_ms), "{}", beside.p50_ms);
        let report = Report {
            what: "onboard",
            region: "vn".into(),
            channel: "ehr".into(),
            at_once: 8,
            kinds: vec![kind],
        };
        assert_eq!(report.worst_error().as_deref(), Some("NO_CAPACITY, 2 times"));
        assert!(report.table().contains("NO_CAPACITY 2"), "{}", report.table());
    }
}
