//! Kills the registry's leader while tenants are onboarded and rows are written.
//!
//! ```text
//! per hospital: resolve (uncached)   ─► insert + select   ┐
//! web service:  visits by host                            │
//! onboarding:   four more hospitals                       ├─ kill -9 leader ─► new leader ─► nothing failed
//! ```

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use reeve_client::v1::{Claim, ResolveRequest, claim};
use reeve_client::{Fleet, grpc::Api};
use reeve_local::until;
use sqlx::PgPool;

use crate::commands::demo::hospitals::{self, Hospital};
use crate::commands::demo::progress::ProgressDisplay;
use crate::commands::demo::report::say;
use crate::commands::demo::{Demo, clinic, patients};

const NEWCOMERS: usize = 4;
/// This many requests must complete before the leader is killed, and the same number afterwards. This ensures that the
/// leader is killed under load.
const REQUESTS_AROUND: u64 = 600;
const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of the first patient that this stage creates. Each stage of the demo uses its own range of numbers.
const ROWS_FROM: usize = 500_000;

/// Statistics of the requests that this stage sends as load.
#[derive(Default)]
pub(crate) struct RequestStats {
    requests: AtomicU64,
    slowest_ms: AtomicU64,
    pub(crate) is_over: AtomicBool,
}

impl Demo {
    pub(crate) async fn storm(&mut self) -> Result<()> {
        let has_patients = self.schema.is_none();
        let load = if has_patients { "rows are written" } else { "queries run" };
        self.show.stage(&format!("kill -9 of the registry's leader, while hospitals are created and {load}"));
        let mut newcomers = hospitals::draw(self.hospitals.len() + NEWCOMERS, &self.regions());
        newcomers.drain(..self.hospitals.len());
        let seen = RequestStats::default();
        let serving =
            try_join_all(self.hospitals.iter().map(|h| serve(&self.service, h, has_patients, &seen)));
        let web = self.clinic.as_ref();
        let browsing = try_join_all(self.hospitals.iter().map(|h| clinic::serve(web, h, &seen)));
        let killing = async {
            let killed = self.kill_leader(&mut newcomers, &seen).await;
            seen.is_over.store(true, Ordering::Relaxed);
            killed
        };
        // A failed request ends the stage immediately.
        let (_, _, (dead, gap)) = tokio::try_join!(serving, browsing, killing)?;
        let requests = seen.requests.load(Ordering::Relaxed);
        let slowest = Duration::from_millis(seen.slowest_ms.load(Ordering::Relaxed));
        self.show.row_of("leader killed: writes resume", format!("node {dead}"), gap);
        self.show.row("service requests meanwhile", format!("{requests}, 0 failed"));
        self.show.row_of("the slowest of them", format!("of {requests}"), slowest);
        self.show.row("hospitals onboarded meanwhile", format!("{NEWCOMERS}, all done"));
        self.fleet.node(dead)?.start()?;
        Ok(())
    }

    /// Returns the id of the killed node, and how long the registry accepted no writes.
    async fn kill_leader(&self, newcomers: &mut [Hospital], seen: &RequestStats) -> Result<(u64, Duration)> {
        let api = self.fleet.api();
        let (early, late) = newcomers.split_at_mut(NEWCOMERS / 2);
        let live = ProgressDisplay::new();
        let arriving = hospitals::onboard_all(api, early, self.channel(), &live);
        let dying = async {
            wait_for(seen, REQUESTS_AROUND).await?;
            let leader = self.fleet.leader().await?;
            let killed = Instant::now();
            leader.kill9()?;
            say(format!("node {} was the leader and was killed", leader.id()));
            // These requests are sent while there is no leader. They must wait for the next leader, not fail.
            let gap = async {
                probe_writes(api).await?;
                Ok::<_, anyhow::Error>(killed.elapsed())
            };
            let (gap, ()) = tokio::try_join!(gap, hospitals::onboard_all(api, late, self.channel(), &live))?;
            let transfer_target = self.fleet.leader().await?;
            say(format!("node {} is the new leader", transfer_target.id()));
            Ok::<_, anyhow::Error>((leader.id(), gap))
        };
        let ((), died) = tokio::try_join!(arriving, dying)?;
        wait_for(seen, seen.requests.load(Ordering::Relaxed) + REQUESTS_AROUND).await?;
        Ok(died)
    }

    fn regions(&self) -> Vec<String> {
        self.fleet.agents().iter().map(|agent| agent.region().to_owned()).collect()
    }
}

/// Sends one hospital's requests until the stage ends. Returns the first error.
async fn serve(service: &Fleet, hospital: &Hospital, has_patients: bool, seen: &RequestStats) -> Result<()> {
    let api = service.api();
    for row in ROWS_FROM.. {
        if seen.is_over.load(Ordering::Relaxed) {
            break;
        }
        seen.request(resolve(&api, hospital)).await?;
        let pool = patients::pool(service, hospital).await?;
        if !has_patients {
            seen.request(check_database(&pool, hospital)).await?;
            continue;
        }
        let writing = patients::write(&pool, hospital, row, 1);
        seen.request(async { writing.await.with_context(|| format!("writing for {}", hospital.slug)) })
            .await?;
        seen.request(read(&pool, hospital, row)).await?;
    }
    Ok(())
}

impl RequestStats {
    /// Runs a request, counts it, and records its duration if it is the slowest so far.
    pub(crate) async fn request(&self, request: impl Future<Output = Result<()>>) -> Result<()> {
        let begun = Instant::now();
        request.await?;
        self.slowest_ms.fetch_max(u64::try_from(begun.elapsed().as_millis())?, Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// Reads back the row just written.
async fn read(pool: &PgPool, hospital: &Hospital, row: usize) -> Result<()> {
    let own: i64 = sqlx::query_scalar("SELECT count(*) FROM patient WHERE mrn = $1")
        .bind(format!("{}-{row:06}", hospital.mark()))
        .fetch_one(pool)
        .await?;
    ensure!(own == 1, "{} wrote a row and cannot read it", hospital.slug);
    Ok(())
}

/// Checks that the pool connects to the hospital's own database. The query works with any schema.
async fn check_database(pool: &PgPool, hospital: &Hospital) -> Result<()> {
    let database: String = sqlx::query_scalar("SELECT current_database()::text").fetch_one(pool).await?;
    ensure!(database == hospital.tenant, "{} was routed to database {database}", hospital.slug);
    Ok(())
}

/// Resolves the hospital at the registry, bypassing the client's cache.
async fn resolve(api: &Api, hospital: &Hospital) -> Result<()> {
    let claim = Claim { kind: claim::Kind::Domain.into(), key: hospital.domain.clone() };
    let request = ResolveRequest { claim: Some(claim), ..Default::default() };
    let answer = api.resolver().resolve(request).await;
    let answer = answer.with_context(|| format!("resolving {}", hospital.domain))?.into_inner();
    match answer.resolution {
        Some(found) if found.tenant_id == hospital.tenant => Ok(()),
        other => bail!("{} resolved to {:?}", hospital.domain, other.map(|r| r.tenant_id)),
    }
}

/// Waits until the registry accepts a write. The write creates a join token that is never used.
async fn probe_writes(api: &Api) -> Result<()> {
    let order = reeve_client::v1::CreateJoinTokenRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        role: reeve_client::v1::Role::Service.into(),
        name: "probe".to_owned(),
        ..Default::default()
    };
    let mut request = tonic::Request::new(order);
    request.set_timeout(TIMEOUT);
    api.access().create_join_token(request).await.context("the first write after the leader was killed")?;
    Ok(())
}

async fn wait_for(seen: &RequestStats, requests: u64) -> Result<()> {
    until(&format!("{requests} requests"), TIMEOUT, async || {
        Ok((seen.requests.load(Ordering::Relaxed) >= requests).then_some(()))
    })
    .await
}
