//! Tests the tenant lifecycle end to end, with three real nodes, real agents and real PostgreSQL.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use reeve_chaos::cluster::{self, CHANNEL, REGIONS};
use reeve_chaos::faults::node::leader_killed;
use reeve_chaos::workloads::tenant_lifecycle::{domain, serve};
use reeve_client::v1::operation::State;
use reeve_client::v1::read_level::Level;
use reeve_client::v1::watch_response::Event;
use reeve_client::v1::{
    Claim, CreateTenantRequest, GetClusterRequest, ListTenantsRequest, ReadLevel, ResolveRequest, Role,
    SuspendTenantRequest, WatchRequest, claim, tenant,
};
use reeve_client::{Access, grpc::Api};
use reeve_local::{Fleet, tenants, until};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn onboard(api: &Api, slug: &str, region: &str) -> Result<String> {
    let operation = tenants::create(api, tenants::order(slug, &domain(slug), region, CHANNEL)).await?;
    let ended = tenants::ended(api, &operation.id, TIMEOUT).await?;
    ensure!(
        ended.state() == State::Done,
        "{slug} ended {:?}: {} {}",
        ended.state(),
        ended.reason,
        ended.detail
    );
    Ok(ended.tenant_id)
}

fn stale() -> Option<ReadLevel> {
    Some(ReadLevel { level: Some(Level::Stale(Default::default())) })
}

/// All the checks share one fleet, because starting a fleet takes most of the test's time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_work_end_to_end() -> Result<()> {
    let small_snapshots = "[raft]\nsnapshot_entries = 60\ntrailing_entries = 10".parse()?;
    let fleet = cluster::builder().node_settings(small_snapshots).start().await?;
    every_node_accepts_writes_that_reach_postgres(&fleet).await.context("every node accepts writes")?;
    a_request_happens_once(&fleet).await.context("a request is applied once despite a kill")?;
    a_watch_resumes_without_a_gap(&fleet).await.context("a watch resumes without a gap")?;
    services_notice_nothing(&fleet).await.context("services survive the loss of the leader")?;
    a_node_that_was_away_catches_up(&fleet).await.context("a restarted node catches up")?;
    a_tenant_leaves_without_a_trace(&fleet).await.context("a deleted tenant leaves nothing behind")?;
    fleet.shutdown().await
}

async fn every_node_accepts_writes_that_reach_postgres(fleet: &Fleet) -> Result<()> {
    let mut made = Vec::new();
    for (node, region) in fleet.nodes().iter().zip(REGIONS.iter().cycle()) {
        let slug = format!("by-n{}", node.id());
        made.push((slug.clone(), onboard(&node.api(), &slug, region).await?));
    }
    let service = fleet.service_client("first", &[]).await?;
    for (slug, id) in &made {
        let resolution = tenants::wait_resolved(&service, &domain(slug)).await?;
        ensure!(resolution.tenant.as_str() == id, "{slug} resolves to {}", resolution.tenant);
        let pool = service.pool(&resolution, Access::Write).await?;
        let (database, kinds): (String, i64) =
            sqlx::query_as("SELECT current_database()::text, (SELECT count(*) FROM kind)")
                .fetch_one(&pool)
                .await?;
        ensure!(&database == id && kinds == 2, "{slug}: {database} with {kinds} kinds");
    }
    service.close().await;
    // A linearizable read on any node finds each tenant.
    for node in fleet.nodes() {
        for (slug, id) in &made {
            let claim = Claim { kind: claim::Kind::Slug.into(), key: slug.clone() };
            let read = Some(ReadLevel { level: Some(Level::Linearizable(Default::default())) });
            let request = ResolveRequest { claim: Some(claim), read, ..Default::default() };
            let found = node.api().resolver().resolve(request).await?.into_inner().resolution;
            ensure!(found.is_some_and(|r| &r.tenant_id == id), "node {} does not know {slug}", node.id());
        }
    }
    Ok(())
}

async fn a_request_happens_once(fleet: &Fleet) -> Result<()> {
    let order = tenants::order("only-one", &domain("only-one"), "vn", CHANNEL);
    let before = tenants::create(fleet.api(), order.clone()).await?;
    let (dead, _) = leader_killed::inject(fleet).await?;
    for node in fleet.nodes().iter().filter(|node| node.id() != dead) {
        let again = until("the repeated request to succeed", TIMEOUT, async || {
            Ok(Some(tenants::create(&node.api(), order.clone()).await?))
        });
        let again = again.await?;
        ensure!(
            again.id == before.id && again.tenant_id == before.tenant_id,
            "the retry got another operation: {}",
            again.id
        );
    }
    let other = CreateTenantRequest { slug: "another".into(), ..order };
    let status = fleet
        .api()
        .tenants()
        .create_tenant(other)
        .await
        .err()
        .context("a different request with the same id was accepted")?;
    let reason = reeve_client::grpc::reason(&status);
    ensure!(reason == Some(reeve_client::v1::ErrorReason::RequestIdReused), "{status}");
    let ended = tenants::ended(fleet.api(), &before.id, TIMEOUT).await?;
    ensure!(ended.state() == State::Done, "{:?}", ended.state());
    let request = ListTenantsRequest { page_size: 1000, ..Default::default() };
    let listed = fleet.api().tenants().list_tenants(request).await?.into_inner().tenants;
    let count = listed.iter().filter(|tenant| tenant.slug == "only-one").count();
    ensure!(count == 1, "one request created {count} tenants");
    leader_killed::mend(fleet, dead).await
}

/// Checks that a watch delivers every change exactly once, even if it is resumed after the leader was killed.
async fn a_watch_resumes_without_a_gap(fleet: &Fleet) -> Result<()> {
    let api = Api::connect(&fleet.addresses(), &fleet.enroll(Role::Service, "watcher", &[]).await?)?;
    let (mut after, mut seen) = (0, Vec::new());
    // Retry, because the node that answers may not have applied the watcher's enrollment yet.
    until("a first listing", TIMEOUT, async || {
        Ok(listen(&api, &mut after, &mut seen, async |_| Ok(true)).await?.then_some(()))
    })
    .await?;
    seen.clear();

    let suspend = async |slug: &str| {
        let tenant = slug.to_owned();
        let request_id = uuid::Uuid::new_v4().to_string();
        let order = SuspendTenantRequest { request_id, tenant, ..Default::default() };
        let mut request = tonic::Request::new(order);
        request.set_timeout(TIMEOUT);
        anyhow::Ok(fleet.api().tenants().suspend_tenant(request).await.map(drop)?)
    };
    suspend("by-n1").await?;
    let (dead, _) = leader_killed::inject(fleet).await?;
    suspend("by-n2").await?;
    suspend("by-n3").await?;
    let suspended = async |seen: &[(u64, String, i32)]| {
        let state = i32::from(tenant::State::Suspended);
        Ok(seen.iter().filter(|(_, _, s)| *s == state).count() >= 3)
    };
    tokio::time::timeout(TIMEOUT, async {
        loop {
            // The stream may have been on the killed node, so resume after the last received revision.
            if let Ok(true) = listen(&api, &mut after, &mut seen, suspended).await {
                return;
            }
        }
    })
    .await
    .context("the suspensions never came")?;
    let mut slugs: Vec<&str> = seen.iter().map(|(_, slug, _)| slug.as_str()).collect();
    slugs.sort_unstable();
    ensure!(slugs == ["by-n1", "by-n2", "by-n3"], "changes were lost or came twice: {seen:?}");
    ensure!(seen.windows(2).all(|pair| pair[0].0 < pair[1].0), "out of order: {seen:?}");
    leader_killed::mend(fleet, dead).await
}

/// Reads a watch stream, and keeps the last received revision in `after`. Returns true once enough changes have
/// arrived, or false if the stream ends first.
async fn listen(
    api: &Api,
    after: &mut u64,
    seen: &mut Vec<(u64, String, i32)>,
    is_enough: impl AsyncFn(&[(u64, String, i32)]) -> Result<bool>,
) -> Result<bool> {
    let request = WatchRequest { after_revision: *after, ..Default::default() };
    let mut stream = api.resolver().watch(request).await?.into_inner();
    while let Some(message) = tokio::time::timeout(Duration::from_secs(5), stream.message()).await?? {
        match message.event.context("a message without an event")? {
            Event::Initial(_) => {}
            Event::InitialDone(done) => *after = done.revision,
            Event::Delta(delta) => {
                ensure!(delta.revision > *after, "revision {} came again", delta.revision);
                *after = delta.revision;
                seen.extend(delta.changed.into_iter().map(|r| (delta.revision, r.slug, r.state)));
            }
            Event::Bookmark(bookmark) => {
                *after = (*after).max(bookmark.freshness.unwrap_or_default().revision);
            }
            other => anyhow::bail!("unexpected: {other:?}"),
        }
        if *after > 0 && is_enough(seen).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn services_notice_nothing(fleet: &Fleet) -> Result<()> {
    let slugs = ["busy-0", "busy-1"];
    try_join_all(slugs.iter().zip(REGIONS).map(|(slug, region)| onboard(fleet.api(), slug, region))).await?;
    let service = fleet.service_client("busy", &[]).await?;
    let (is_over, served) = (AtomicBool::new(false), AtomicU64::new(0));
    let serving = try_join_all(slugs.iter().map(|slug| serve(&service, slug, &is_over, &served)));
    let killing = async {
        let struck = async {
            more(&served).await?;
            let (dead, _) = leader_killed::inject(fleet).await?;
            more(&served).await?;
            leader_killed::mend(fleet, dead).await
        };
        let struck = struck.await;
        is_over.store(true, Ordering::Relaxed);
        struck
    };
    tokio::try_join!(serving, killing)?;
    service.close().await;
    Ok(())
}

async fn more(served: &AtomicU64) -> Result<()> {
    let from = served.load(Ordering::Relaxed);
    until("services to make progress", TIMEOUT, async || {
        Ok((served.load(Ordering::Relaxed) > from + 20).then_some(()))
    })
    .await
}

/// Writes more entries than the log keeps, so that only a snapshot can bring the node up to date.
async fn a_node_that_was_away_catches_up(fleet: &Fleet) -> Result<()> {
    const CHANGES: usize = 100;
    let leader = fleet.leader().await?.id();
    let away = fleet.nodes().iter().find(|node| node.id() != leader).context("no follower")?;
    away.stop().await?;
    for n in 0..CHANGES {
        fleet.token(Role::Service, &format!("nobody-{n}"), "", &[]).await?;
    }
    away.start()?;
    fleet.wait_all_ready().await?;
    until("the same state on every node", TIMEOUT, async || {
        let mut views = Vec::new();
        for node in fleet.nodes() {
            let request = GetClusterRequest { read: stale(), with_state_hash: true, content_only: false };
            let cluster = node.api().cluster().get_cluster(request).await?.into_inner();
            views.push((cluster.freshness.unwrap_or_default().revision, cluster.state_hash));
        }
        Ok(views.windows(2).all(|pair| pair[0] == pair[1]).then_some(()))
    })
    .await?;
    onboard(&away.api(), "after-all", "eu").await.map(drop)
}

async fn a_tenant_leaves_without_a_trace(fleet: &Fleet) -> Result<()> {
    let order = reeve_client::v1::DeleteTenantRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        tenant: "only-one".into(),
        confirm: "only-one".into(),
        skip_backup: true,
        ..Default::default()
    };
    let answer = fleet.api().tenants().delete_tenant(order).await?.into_inner();
    let operation = answer.operation.context("a deletion without an operation")?;
    let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    ensure!(ended.state() == State::Done, "{:?} {}", ended.state(), ended.detail);
    let id = &ended.tenant_id;
    let sql = format!(
        "SELECT datname FROM pg_database WHERE datname = '{id}'
         UNION ALL SELECT rolname FROM pg_roles WHERE rolname LIKE '{id}%'"
    );
    let left = fleet.postgres("vn-1")?.ask("postgres", &sql).await?;
    ensure!(left.is_empty(), "{left} is left");
    // The deleted tenant's slug is free again. A new tenant with that slug gets a different database.
    let again = onboard(fleet.api(), "only-one", "vn").await?;
    ensure!(&again != id, "the new tenant reuses the deleted tenant's database");
    Ok(())
}
