//! Injects faults during a tenant workload, and then checks every invariant. Also tests the checks themselves: each
//! check must detect deliberate violations of its invariant, called mutants.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use reeve_chaos::faults::network::follower_frozen;
use reeve_chaos::faults::node::{agent_killed, leader_killed};
use reeve_chaos::history::{History, Recorder};
use reeve_chaos::invariants::{
    acked_commands_survive, audit_chain_whole, hold, no_role_crosses, operations_end,
    resolve_never_names_a_fenced_host,
};
use reeve_chaos::workloads::tenant_lifecycle::{TenantLifecycle, domain, serve};
use reeve_chaos::workloads::{tenant_lifecycle, write_sampler};
use reeve_chaos::{cluster, faults};
use reeve_local::{Fleet, tenants, until};
use sqlx::postgres::PgConnectOptions;

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
const ANCHORS: usize = 2;
const TELLERS: [&str; 3] = ["an", "binh", "chi"];

/// The workload that runs during the faults.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    served: AtomicU64,
    stories: AtomicU64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invariants_hold_under_faults() -> Result<()> {
    let fleet = cluster::start().await?;
    let recorder = Recorder::default();
    let anchors = anchors(&fleet, &recorder).await?;
    let service = fleet.service_client("ehr", &[]).await?;

    let load = Load::default();
    let serving = try_join_all(anchors.iter().map(|slug| serve(&service, slug, &load.is_over, &load.served)));
    let telling = try_join_all(TELLERS.iter().map(|teller| tell(&fleet, &recorder, teller, &load)));
    let breaking = async {
        let broken = break_things(&fleet, &load).await;
        load.is_over.store(true, Ordering::Relaxed);
        broken
    };
    tokio::try_join!(serving, telling, breaking)?;
    let login = write_sampler::login(&service, &domain(&anchors[0])).await?;
    service.close().await;
    fleet.wait_all_ready().await?;
    fence(&fleet, &recorder, &anchors, login).await.context("fencing")?;

    let history = recorder.history();
    use acked_commands_survive as survive;
    let seen = operations_end::observe(&fleet).await?;
    hold("operations_end", &history, &seen, operations_end::verify, operations_end::MUTANTS)?;
    let seen = survive::observe(&fleet).await?;
    hold("acked_commands_survive", &history, &seen, survive::verify, survive::MUTANTS)?;
    let seen = no_role_crosses::observe(&fleet, &history).await?;
    hold("no_role_crosses", &history, &seen, no_role_crosses::verify, no_role_crosses::MUTANTS)?;
    let seen = audit_chain_whole::observe(&fleet).await?;
    hold("audit_chain_whole", &history, &seen, audit_chain_whole::verify, audit_chain_whole::MUTANTS)?;
    let verify = |_: &_, seen: &_| resolve_never_names_a_fenced_host::verify(seen);
    let mutants = resolve_never_names_a_fenced_host::MUTANTS;
    hold("resolve_never_names_a_fenced_host", &history, &history, verify, mutants)?;
    planted(&fleet, &history).await.context("damage done to PostgreSQL by hand")?;
    fleet.shutdown().await
}

/// Plants a cross-tenant grant and an orphan role in PostgreSQL, and checks that the invariants detect them.
async fn planted(fleet: &Fleet, history: &History) -> Result<()> {
    let postgres = fleet.postgres("vn-1")?;
    let grant = "DO $$ DECLARE one text; other text; BEGIN
        SELECT min(datname), max(datname) INTO one, other FROM pg_database WHERE datname ~ '^t_';
        EXECUTE format('GRANT %I TO %I', one, other || '_a');
    END $$";
    postgres.ask("postgres", grant).await?;
    let seen = no_role_crosses::observe(fleet, history).await?;
    ensure!(no_role_crosses::verify(history, &seen).is_err(), "a cross-tenant grant is not detected");
    postgres.ask("postgres", "CREATE ROLE t_ffffffffffff NOLOGIN").await?;
    let seen = operations_end::observe(fleet).await?;
    ensure!(operations_end::verify(history, &seen).is_err(), "an orphan role is not detected");
    Ok(())
}

/// Creates the tenants that exist for the entire run. Services use these tenants during the faults, and must never get
/// an error.
async fn anchors(fleet: &Fleet, recorder: &Recorder) -> Result<Vec<String>> {
    let stories: Vec<_> =
        (0..ANCHORS).map(|n| TenantLifecycle::new(fleet.api(), recorder, "anchor", n)).collect();
    try_join_all(stories.iter().map(TenantLifecycle::create)).await?;
    Ok(stories.into_iter().map(|story| story.slug).collect())
}

/// Runs tenant lifecycles one after another until the load stops. Every third tenant is deleted.
async fn tell(fleet: &Fleet, recorder: &Recorder, teller: &str, load: &Load) -> Result<()> {
    for n in 0.. {
        if load.is_over.load(Ordering::Relaxed) {
            break;
        }
        let story = TenantLifecycle::new(fleet.api(), recorder, teller, n);
        story.create().await?;
        story.pause().await?;
        if n % 3 == 0 {
            story.delete().await?;
        }
        load.stories.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

async fn break_things(fleet: &Fleet, load: &Load) -> Result<()> {
    for _ in 0..2 {
        progress(load).await?;
        let (dead, _) = leader_killed::inject(fleet).await?;
        progress(load).await?;
        leader_killed::mend(fleet, dead).await?;
    }
    for step in ["create_database", "migrate"] {
        die_at(fleet, step).await?;
    }
    progress(load).await?;
    follower_frozen::inject(fleet).await?;
    progress(load).await?;
    faults::network::follower_frozen::mend(fleet).await?;
    progress(load).await
}

/// Starts an onboarding and kills the agent at this step. Retries with a new tenant if the step finishes before the
/// test sees it.
async fn die_at(fleet: &Fleet, step: &str) -> Result<()> {
    const TRIES_MAX: usize = 5;
    let agent = fleet.agent("vn-1")?;
    for n in 0..TRIES_MAX {
        let slug = format!("orphan-{}-{n}", step.replace('_', "-"));
        let order = tenants::order(&slug, &domain(&slug), agent.region(), cluster::CHANNEL);
        let operation = tenants::create(fleet.api(), order).await?;
        if let Some(ended) = agent_killed::inject(fleet, agent, &operation.id, step).await? {
            let state = ended.state();
            ensure!(state == reeve_client::v1::operation::State::Done, "{step}: {state:?} {}", ended.detail);
            return Ok(());
        }
    }
    Ok(())
}

/// Waits until both the services and the lifecycle clients have made progress.
async fn progress(load: &Load) -> Result<()> {
    let (served, stories) = (load.served.load(Ordering::Relaxed), load.stories.load(Ordering::Relaxed));
    until("services and lifecycle clients to make progress", TIMEOUT, async || {
        let has_served = load.served.load(Ordering::Relaxed) > served + 5;
        let has_progressed = load.stories.load(Ordering::Relaxed) > stories;
        Ok((has_served && has_progressed).then_some(()))
    })
    .await
}

/// Fences a group while clients resolve tenants on every node, at every read level.
async fn fence(
    fleet: &Fleet,
    recorder: &Recorder,
    anchors: &[String],
    login: PgConnectOptions,
) -> Result<()> {
    let group = "vn-1".to_owned();
    let login = login.port(fleet.postgres(&group)?.port());
    let asking = AtomicBool::new(true);
    let askers =
        fleet.nodes().iter().map(|node| tenant_lifecycle::ask(node, recorder, anchors, &group, &asking));
    let fencing = async {
        let fenced = tenant_lifecycle::fence_for_a_while(fleet, recorder, &group, &login).await;
        asking.store(false, Ordering::Relaxed);
        fenced
    };
    tokio::try_join!(try_join_all(askers), fencing).map(drop)
}
