//! Measures a registry with many tenants: memory, restart time, listing, snapshots and catch-up.
//!
//! ```text
//! start a registry ─► load tenants ─► list ─► restart ─► write without and with snapshots ─► catch up a node ─►
//! restart
//! ```
//! Tenants are created through the API, with all onboarding steps. If that would take too long, `tenant_copies` adds
//! most of the tenants by copying one.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use reeve_bench::pairing::Comparison;
use reeve_bench::process_stats;
use reeve_bench::summary::{Row, Settings, Unit};
use reeve_client::v1::read_level::Level;
use reeve_client::v1::{
    GetClusterRequest, ListTenantsRequest, ReadLevel, ResolveRequest, Role, Tenant, WaitOperationRequest,
    claim,
};
use reeve_client::{grpc::Api, v1};
use reeve_load_generator::driver::Load;
use reeve_load_generator::tally::Tally;
use reeve_load_generator::target::Target;
use reeve_load_generator::{resolve, write};
use reeve_local::{Fleet, Node, fake_agent, http, tenants, until_precisely};

use crate::plan::{CONNECTIONS, NODES, Plan};
use crate::registry::{self, REGION, wait_all_ready};
use crate::say;
use crate::tenant_copies::{self, PER_PRINCIPAL, domain, slug};

/// The maximum number of databases in one group.
pub const GROUP_MAX: usize = 2_000;
/// The number of concurrent onboardings.
const ONBOARDING: usize = 256;
const PAGE: u32 = 1_000;
/// This many tenants are always created through the API. The benchmark compares the throughput of `Resolve` calls for
/// only these tenants with the throughput for all tenants.
const SMALL_SET: usize = 1_000;
/// The fixed write rate at which latency is compared with and without snapshots. It is far below the nodes' capacity.
const WRITES_PER_SECOND: u32 = 300;
const WRITING: usize = 256;
/// Values for the number of log entries between snapshots. With `OFTEN`, a node builds snapshots continuously. With
/// `NEVER`, it builds no snapshots.
const OFTEN: u64 = 1_000;
const NEVER: u64 = 1 << 40;
/// The default number of log entries between snapshots.
const USUAL: u64 = 20_000;
/// The number of writes that `change` makes to lengthen the log.
///
/// `catch_up` needs the leader to purge entries that a stopped follower lacks. This number is therefore more than
/// twice the number of entries that a node retains after a purge. `cold_start` needs the writes to trigger no
/// snapshot, so the number is also less than `USUAL`.
const CHANGES: u64 = 15_000;
/// The highest scrub rate that a node accepts. A scrub reads the node's files in the background to detect corruption.
const SCRUB_MB_PER_S: u64 = 10_000;
const TIMEOUT: Duration = Duration::from_secs(300);

/// The result rows that are valid only if all tenants were created through the API. They are left out if tenants were
/// copied.
const OF_ONBOARDED: [&str; 6] = [
    "operations_per_s",
    "operations_queued_p50_ms",
    "operations_queued_p99_ms",
    "tenants_100k_bytes_per_tenant",
    "tenants_100k_first_start_s",
    "tenants_100k_resolve_vs_1k",
];

pub async fn run(plan: &Plan, program: &Path) -> Result<Vec<(&'static str, Row)>> {
    let count = plan.scale;
    let later = if plan.is_copied { NODES as u64 - 1 } else { 0 };
    let mut fleet = registry::growing(program, "scale", later).await?;
    let empty = resident(&fleet)?;
    let hands = fake_agent::region(&fleet, REGION, count.div_ceil(GROUP_MAX) + 1).await?;

    let small_set = SMALL_SET.min(count);
    let mut onboarded = OnboardingTimes::default();
    load(&fleet, 0, small_set, &mut onboarded).await?;
    let began = Instant::now();
    if plan.is_copied {
        drop(hands);
        copy(&mut fleet, small_set, count).await?;
    } else {
        load(&fleet, small_set, count, &mut onboarded).await?;
    }
    say(&format!("{count} tenants in {:.0} s", began.elapsed().as_secs_f64()));
    let loaded = resident(&fleet)?;
    let [resolves_of_small_set, resolves_of_all] = resolves(&fleet, plan, [small_set, count]).await?;
    let listed = list(&fleet, count).await?;
    let first_start = start_all(&fleet, count).await?;
    let stall = stall(&fleet, plan, &listed.first).await?;
    let catch_up = catch_up(&fleet, &listed.first).await?;
    let start = cold_start(&fleet, &listed.first, count).await?;
    let restarted = resident(&fleet)?;
    fleet.shutdown().await?;

    let per_tenant = |after: f64| (after - empty) / count as f64;
    let settings = Settings {
        tenants: count,
        note: Some(format!(
            "{}; {} KiB per node when empty; 99.9 % of writes within {:.1} ms without snapshots and {:.1} ms with; first page {:.1} ms, last {:.1} ms; {resolves_of_all:.0} resolves per second",
            match plan.is_copied {
                true => format!("{small_set} loaded through the API and the others copied, without agents"),
                false => "loaded through the API".to_owned(),
            },
            empty as u64 / 1_024,
            stall.without.quantile_ms(0.999),
            stall.with.quantile_ms(0.999),
            listed.first_page.as_secs_f64() * 1e3,
            listed.last_page.as_secs_f64() * 1e3,
        )),
        ..plan.settings()
    };
    let row = |value: f64, unit| Row::unpaired(value, unit, settings.clone());
    let failed = |tally: &Tally| tally.errors().values().sum::<u64>();
    let stalled = Settings {
        failed: [failed(&stall.with), failed(&stall.without)],
        in_flight: Some(WRITING),
        ..settings.clone()
    };
    let operated = Settings { in_flight: Some(ONBOARDING), ..settings.clone() };
    let queued = |part| {
        let ms = onboarded.waited.quantile_ms(part);
        Row::unpaired(ms, Unit::Milliseconds, operated.clone())
    };
    let longest = Comparison::of(&[stall.with.max_ms()], &[stall.without.max_ms()])?;
    let beside = |ours: f64, peer: f64, unit| {
        anyhow::Ok(Row::paired(Comparison::of(&[ours], &[peer])?, unit, settings.clone()))
    };
    let mut rows = vec![
        ("operations_per_s", Row::unpaired(onboarded.per_second(), Unit::PerSecond, operated.clone())),
        ("operations_queued_p50_ms", queued(0.5)),
        ("operations_queued_p99_ms", queued(0.99)),
        ("tenants_100k_bytes_per_tenant", row(per_tenant(loaded), Unit::Bytes)),
        ("tenants_100k_restarted_bytes_per_tenant", row(per_tenant(restarted), Unit::Bytes)),
        ("tenants_100k_cold_start_s", row(start.as_secs_f64(), Unit::Seconds)),
        ("tenants_100k_first_start_s", row(first_start.as_secs_f64(), Unit::Seconds)),
        ("tenants_100k_snapshot_s", row(stall.snapshot_s, Unit::Seconds)),
        ("tenants_100k_snapshot_write_stall_max_ms", Row::paired(longest, Unit::Milliseconds, stalled)),
        ("tenants_100k_list_all_s", row(listed.all.as_secs_f64(), Unit::Seconds)),
        ("tenants_100k_catch_up_s", row(catch_up.as_secs_f64(), Unit::Seconds)),
        ("tenants_100k_resolve_vs_1k", beside(resolves_of_all, resolves_of_small_set, Unit::PerSecond)?),
    ];
    rows.retain(|(key, _)| !(plan.is_copied && OF_ONBOARDED.contains(key)));
    Ok(rows)
}

/// The largest resident set of any node, in bytes.
fn resident(fleet: &Fleet) -> Result<f64> {
    let pids = fleet.nodes().iter().filter_map(|node| node.pid());
    let all: Vec<u64> = pids.map(process_stats::resident).collect::<Result<_>>()?;
    all.into_iter().max().map(|most| most as f64).context("no node is running")
}

/// Adds copies of a tenant to the first node. The other nodes then join and receive the first node's snapshot.
pub async fn copy(fleet: &mut Fleet, from: usize, to: usize) -> Result<()> {
    tenant_copies::add(fleet, from, to).await?;
    wait_all_ready(fleet).await?;
    while fleet.can_grow() {
        let began = Instant::now();
        let id = fleet.add_node().await?.id();
        wait_all_ready(fleet).await?;
        say(&format!("node {id} became a voter after {:.1} s", began.elapsed().as_secs_f64()));
    }
    Ok(())
}

/// The timings of completed onboardings.
#[derive(Default)]
pub struct OnboardingTimes {
    spent: Duration,
    /// How long each onboarding was queued.
    waited: Tally,
}

impl OnboardingTimes {
    fn per_second(&self) -> f64 {
        self.waited.count() as f64 / self.spent.as_secs_f64()
    }
}

/// Creates the tenants with these numbers, and waits for each operation to end.
pub async fn load(fleet: &Fleet, from: usize, to: usize, onboarded: &mut OnboardingTimes) -> Result<()> {
    for begin in (from..to).step_by(PER_PRINCIPAL) {
        let loader = fleet.enroll(Role::Operator, &format!("loader-{begin}"), &[]).await?;
        let api = Api::connect(&fleet.addresses(), &loader)?;
        let onboard = |number| onboard(&api, number);
        let began = Instant::now();
        let waited: Vec<Duration> = stream::iter((begin..to.min(begin + PER_PRINCIPAL)).map(onboard))
            .buffer_unordered(ONBOARDING)
            .try_collect()
            .await?;
        onboarded.spent += began.elapsed();
        for waited in waited {
            onboarded.waited.note(Duration::ZERO, waited, Ok(()));
        }
    }
    Ok(())
}

/// Creates one tenant. Returns how long its operation was queued, according to the registry's timestamps.
async fn onboard(api: &Api, number: usize) -> Result<Duration> {
    let order = tenants::order(&slug(number), &domain(number), REGION, "ehr");
    let mut operation = tenants::create(api, order).await?;
    until_precisely("an onboarding to end", TIMEOUT, async || {
        let request = WaitOperationRequest { operation: operation.id.clone(), timeout: None };
        operation =
            api.operations().wait_operation(request).await?.into_inner().operation.context("no operation")?;
        Ok(tenants::has_ended(&operation).then_some(()))
    })
    .await?;
    let ordered = operation.create_time.context("the operation has no creation time")?;
    let first = operation.steps.first().and_then(|step| step.start_time);
    let first = SystemTime::try_from(first.context("the operation never started")?)?;
    let waited = first.duration_since(SystemTime::try_from(ordered)?);
    Ok(waited.unwrap_or_default())
}

/// Measures the resolve rate over the first `counts[0]` tenants, and the rate over the first `counts[1]` tenants. The
/// two measurements alternate in short time slices. In each slice, a measurement resumes at the tenant where it last
/// stopped.
async fn resolves(fleet: &Fleet, plan: &Plan, counts: [usize; 2]) -> Result<[f64; 2]> {
    let claim = |number| v1::Claim { kind: claim::Kind::Domain.into(), key: domain(number) };
    let mut claims: [Vec<v1::Claim>; 2] = counts.map(|count| (0..count).map(claim).collect());
    let channels = Target::new(fleet.addresses(), fleet.admin().clone())?.channels(CONNECTIONS)?;
    let ((slice, slices), mut means) = (plan.reading_interleaved(), [0.0; 2]);
    for _ in 0..slices {
        for (claims, mean) in claims.iter_mut().zip(&mut means) {
            let tally = resolve::measure(&channels, claims[..].into(), resolve::Level::Bounded, &slice).await;
            ensure!(tally.count() > 0, "no resolve succeeded: {:?}", tally.errors());
            *mean += tally.per_second() / slices as f64;
            let claim_index = tally.count() as usize % claims.len();
            claims.rotate_left(claim_index);
        }
    }
    Ok(means)
}

struct ListingTimes {
    first: Vec<Tenant>,
    first_page: Duration,
    last_page: Duration,
    all: Duration,
}

async fn list(fleet: &Fleet, count: usize) -> Result<ListingTimes> {
    let began = Instant::now();
    let (mut pages, mut seen, mut first, mut page_token) = (Vec::new(), 0, Vec::new(), String::new());
    loop {
        let request = ListTenantsRequest { page_size: PAGE, page_token, ..Default::default() };
        let page_began = Instant::now();
        let page = fleet.api().tenants().list_tenants(request).await?.into_inner();
        pages.push(page_began.elapsed());
        seen += page.tenants.len();
        if first.is_empty() {
            first = page.tenants;
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    ensure!(seen == count, "{seen} of {count} tenants are listed");
    Ok(ListingTimes {
        first,
        first_page: pages.first().copied().unwrap_or_default(),
        last_page: pages.last().copied().unwrap_or_default(),
        all: began.elapsed(),
    })
}

struct SnapshotStall {
    without: Tally,
    with: Tally,
    /// The mean duration of the snapshots written during the run.
    snapshot_s: f64,
}

/// Runs the same fixed-rate writes twice: first without snapshots, then while every node builds snapshots continuously.
async fn stall(fleet: &Fleet, plan: &Plan, tenants: &[Tenant]) -> Result<SnapshotStall> {
    restart_and_settle(fleet, NEVER).await?;
    let without = writes(fleet, plan, "calm", tenants).await?;
    restart_and_settle(fleet, OFTEN).await?;
    let before = snapshots(fleet).await?;
    let with = writes(fleet, plan, "busy", tenants).await?;
    let after = snapshots(fleet).await?;
    let made = after.1 - before.1;
    ensure!(made >= fleet.nodes().len() as f64, "only {made} snapshots were written during the load");
    say(&format!(
        "{made} snapshots; longest write {:.1} ms without snapshots and {:.1} ms with them",
        without.max_ms(),
        with.max_ms()
    ));
    Ok(SnapshotStall { without, with, snapshot_s: (after.0 - before.0) / made })
}

async fn writes(fleet: &Fleet, plan: &Plan, who: &str, tenants: &[Tenant]) -> Result<Tally> {
    let writer = fleet.enroll(Role::Operator, who, &[]).await?;
    let channels = Target::new(fleet.addresses(), writer)?.channels(CONNECTIONS)?;
    let load = Load {
        in_flight: WRITING,
        rate: std::num::NonZeroU32::new(WRITES_PER_SECOND),
        ..plan.scale_writing()
    };
    let tally = write::measure(&channels, write::changes(tenants.to_vec()), &load).await;
    ensure!(tally.count() > 0, "no write succeeded: {:?}", tally.errors());
    Ok(tally)
}

/// Returns the seconds spent writing snapshots and the number of snapshots written, each summed over all nodes.
async fn snapshots(fleet: &Fleet) -> Result<(f64, f64)> {
    let mut sum = (0.0, 0.0);
    for node in fleet.nodes() {
        let (seconds, count) = snapshots_of(node, "write").await?;
        sum = (sum.0 + seconds, sum.1 + count);
    }
    Ok(sum)
}

/// Returns the total seconds that one node spent on snapshots, and the number of snapshots. `work` is `write` or
/// `install`.
async fn snapshots_of(node: &Node, work: &str) -> Result<(f64, f64)> {
    let page = http::get(node.http(), "/metrics").await?;
    let of =
        |name| process_stats::metric(&page, &format!("reeve_raft_snapshot_duration_seconds_{name}"), work);
    Ok((of("sum"), of("count")))
}

/// Times how long a restarted follower takes to catch up from a snapshot. While the follower is stopped, the leader
/// purges the log entries that the follower would need.
async fn catch_up(fleet: &Fleet, tenants: &[Tenant]) -> Result<Duration> {
    let leader = fleet.leader().await?.id();
    let away =
        fleet.nodes().iter().find(|node| node.id() != leader).context("the registry has no follower")?;
    away.stop().await?;
    let leader = fleet.node(leader)?;
    change(fleet, "meanwhile", tenants, vec![leader.address().to_owned()]).await?;
    // The leader purges log entries only after it has written a snapshot that includes them. With many tenants, that
    // snapshot can still be in progress when the writes end. Assume that it is complete once no snapshot has finished
    // for twice the mean duration of a snapshot.
    let mut since = (snapshots_of(leader, "write").await?, Instant::now());
    until_precisely("the leader's last snapshot", TIMEOUT, async || {
        let made = snapshots_of(leader, "write").await?;
        if made != since.0 {
            since = (made, Instant::now());
        }
        let usual = made.0 / made.1.max(1.0);
        Ok((since.1.elapsed().as_secs_f64() > 2.0 * usual).then_some(()))
    })
    .await?;
    let began = Instant::now();
    away.start()?;
    let revision = revision(leader, Level::Linearizable(Default::default())).await?;
    wait_for(away, revision).await?;
    let took = began.elapsed();
    let (_, installed) = snapshots_of(away, "install").await?;
    ensure!(installed > 0.0, "the follower caught up from the log, not from a snapshot");
    Ok(took)
}

/// Makes `CHANGES` writes, to lengthen the log.
async fn change(fleet: &Fleet, who: &str, tenants: &[Tenant], endpoints: Vec<String>) -> Result<()> {
    let writer = fleet.enroll(Role::Operator, who, &[]).await?;
    let channels = Target::new(endpoints, writer)?.channels(CONNECTIONS)?;
    let load = Load {
        in_flight: WRITING,
        warm_up: Duration::ZERO,
        measured: TIMEOUT,
        rate: None,
        calls_max: Some(CHANGES),
    };
    let tally = write::measure(&channels, write::changes(tenants.to_vec()), &load).await;
    ensure!(tally.count() == CHANGES, "{} of {CHANGES} changes: {:?}", tally.count(), tally.errors());
    Ok(())
}

/// Times a restart in which the nodes must replay a long log. The log has almost enough entries to trigger a snapshot
/// at the default setting.
async fn cold_start(fleet: &Fleet, tenants: &[Tenant], count: usize) -> Result<Duration> {
    restart_all(fleet, USUAL).await?;
    change(fleet, "before", tenants, fleet.addresses()).await?;
    start_all(fleet, count).await
}

/// Stops all nodes and starts them again. Returns the time from that start until every node is ready and serves a
/// linearizable read.
async fn start_all(fleet: &Fleet, count: usize) -> Result<Duration> {
    for node in fleet.nodes() {
        node.stop().await?;
    }
    let began = Instant::now();
    for node in fleet.nodes() {
        node.start()?;
    }
    let level = ReadLevel { level: Some(Level::Linearizable(Default::default())) };
    for node in fleet.nodes() {
        until_precisely("a restarted node to answer", TIMEOUT, async || {
            let request = ResolveRequest {
                claim: Some(v1::Claim { kind: claim::Kind::Domain.into(), key: domain(count - 1) }),
                read: Some(level),
                ..Default::default()
            };
            node.api().resolver().resolve(request).await?;
            http::get(node.http(), "/readyz").await?;
            Ok(Some(()))
        })
        .await?;
    }
    Ok(began.elapsed())
}

/// Restarts the nodes one at a time, with a new number of entries between snapshots.
async fn restart_all(fleet: &Fleet, snapshot_entries: u64) -> Result<()> {
    set(fleet, "raft", "snapshot_entries", Some(snapshot_entries))?;
    registry::restart_each(fleet).await
}

/// Like `restart_all`, but also waits for the background work that follows a start: each node opens its archive and
/// scrubs its files. At the default rate the scrub would run for minutes and disturb the measurement, so the nodes
/// restart with the highest scrub rate.
async fn restart_and_settle(fleet: &Fleet, snapshot_entries: u64) -> Result<()> {
    set(fleet, "scrub", "mb_per_s", Some(SCRUB_MB_PER_S))?;
    restart_all(fleet, snapshot_entries).await?;
    for node in fleet.nodes() {
        until_precisely("a node to scrub its files", TIMEOUT, async || {
            let page = http::get(node.http(), "/metrics").await?;
            let last = process_stats::gauge(&page, "reeve_data_scrub_last_timestamp_seconds");
            Ok((last > 0.0).then_some(()))
        })
        .await?;
    }
    set(fleet, "scrub", "mb_per_s", None)
}

/// Changes a setting on every node. The change takes effect at the node's next start. `None` restores the default.
fn set(fleet: &Fleet, table: &str, key: &str, value: Option<u64>) -> Result<()> {
    for node in fleet.nodes() {
        let file = fleet.dir().join(format!("n{}/registry.toml", node.id()));
        let mut settings: toml::Table = toml::from_str(&std::fs::read_to_string(&file)?)?;
        let part = settings.entry(table).or_insert_with(|| toml::Table::new().into());
        let part = part.as_table_mut().context("expected a configuration table, found a value")?;
        match value {
            Some(value) => part.insert(key.into(), i64::try_from(value)?.into()),
            None => part.remove(key),
        };
        std::fs::write(file, toml::to_string(&settings)?)?;
    }
    Ok(())
}

async fn revision(node: &Node, level: Level) -> Result<u64> {
    let request = GetClusterRequest { read: Some(ReadLevel { level: Some(level) }), ..Default::default() };
    let cluster = node.api().cluster().get_cluster(request).await?.into_inner();
    Ok(cluster.freshness.unwrap_or_default().revision)
}

async fn wait_for(node: &Node, wanted: u64) -> Result<()> {
    until_precisely("a node to catch up", TIMEOUT, async || {
        let has = revision(node, Level::Stale(Default::default())).await?;
        Ok((has >= wanted).then_some(()))
    })
    .await
}
