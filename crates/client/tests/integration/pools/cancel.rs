//! A caller may be cancelled at any await point. The cancelled caller's session state must not reach the next caller,
//! and the pool must not lose a connection.
//!
//! ```text
//! for k = 0, 1, 2, …: start a scenario, poll it k times, drop it ─► check that each tenant's next session is clean
//! ```
//! A future can be cancelled only after a poll that returned `Pending`. Increasing k until the scenario completes
//! therefore covers every await point. `standby.rs` does the same for connections to a standby.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, ensure};
use futures::future::{BoxFuture, try_join_all};
use reeve_client::{
    Access, Error, Fleet, Limits, Selector,
    v1::{GetCredentialRequest, Role, operation},
};
use reeve_local::tenants;
use sqlx::{Acquire, Executor, PgConnection, PgPool, Row, postgres::PgListener};

use crate::support::polls::{awaits, cancelled_after, verifier};

const HOSPITALS: [&str; 3] = ["cho-ray", "bach-mai", "viet-duc"];
const TIMEOUT: Duration = Duration::from_secs(60);
/// Stops the test if a scenario never completes.
const POLLS_MAX: usize = 10_000;
/// A response that arrives before it is awaited saves a poll, so one short run does not show that every await point was
/// reached. A scenario is finished when it has completed for all tenants this many times in a row.
const COMPLETIONS: usize = 5;
const LOCK: i64 = 4711;

fn domain(hospital: &str) -> String {
    format!("{hospital}.example")
}

async fn onboard(fleet: &reeve_local::Fleet, hospital: &str) -> Result<()> {
    let order = tenants::order(hospital, &domain(hospital), "vn", "ehr");
    let operation = tenants::create(fleet.api(), order).await?;
    let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    ensure!(ended.state() == operation::State::Done, "{hospital}: {ended:?}");
    Ok(())
}

async fn service(fleet: &reeve_local::Fleet, limits: Limits, watch: bool) -> Result<Fleet> {
    let name = format!("ehr-{}-{watch}", limits.connections_max);
    let service = Fleet::builder()
        .nodes(fleet.addresses())
        .credentials(fleet.enroll(Role::Service, &name, &[]).await?)
        .limits(limits)
        .watch(watch)
        .build()?;
    Ok(service)
}

async fn pool(service: &Fleet, hospital: &str) -> Result<PgPool> {
    let tenant = service.resolve(&Selector::domain(&domain(hospital))?).await?;
    Ok(service.pool(&tenant, Access::Write).await?)
}

/// Reads a session's state. Every clean session of a tenant returns the same values.
const SESSION_STATE_SQL: &str = "SELECT current_database()::text || ' ' || current_user || ' ' || session_user, \
    (SELECT string_agg(name || '=' || setting, ',' ORDER BY name) FROM pg_settings WHERE source IN ('session', 'client')), \
    (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()), \
    (SELECT count(*) FROM pg_listening_channels()), \
    (SELECT count(*) FROM pg_prepared_statements WHERE from_sql), \
    (SELECT count(*) FROM pg_cursors WHERE is_holdable), \
    (SELECT count(*) FROM pg_class WHERE relpersistence = 't' AND pg_table_is_visible(oid)), \
    (SELECT string_agg(DISTINCT family_name, ',') FROM patient), \
    now() = statement_timestamp()";

#[derive(Debug, PartialEq)]
struct SessionState {
    who: String,
    settings: String,
    /// Locks, channels, prepared statements, cursors and temporary tables.
    left_behind: [i64; 5],
    patients: String,
    /// True if no earlier transaction is still open.
    is_alone: bool,
}

async fn session_state(session: &mut PgConnection) -> Result<SessionState> {
    let row = session.fetch_one(SESSION_STATE_SQL).await?;
    Ok(SessionState {
        who: row.try_get(0)?,
        settings: row.try_get::<Option<String>, _>(1)?.unwrap_or_default(),
        left_behind: [2, 3, 4, 5, 6].map(|column| row.get(column)),
        patients: row.try_get::<Option<String>, _>(7)?.unwrap_or_default(),
        is_alone: row.try_get(8)?,
    })
}

/// Returns the state of each tenant's next session. Fails if a leak has left a pool without a connection.
async fn session_states(service: &Fleet) -> Result<Vec<SessionState>> {
    let mut all = Vec::new();
    for hospital in HOSPITALS {
        let pool = pool(service, hospital).await.with_context(|| hospital.to_owned())?;
        let mut session = pool.acquire().await.context("the pool has no connection available")?;
        all.push(session_state(&mut session).await?);
    }
    Ok(all)
}

/// A named sequence of calls that would leave session state behind if it were cancelled.
type Scenario = (&'static str, fn(PgPool) -> BoxFuture<'static, Result<()>>);

macro_rules! scenario {
    ($what:literal, $pool:ident => $body:block) => {
        ($what, |$pool| {
            Box::pin(async move {
                $body
                Ok(())
            })
        })
    };
}

const SCENARIOS: [Scenario; 8] = [
    scenario!("a statement", pool => {
        sqlx::query("SELECT family_name FROM patient").fetch_all(&pool).await?;
    }),
    scenario!("settings of a session", pool => {
        let mut session = pool.acquire().await?;
        session.execute("SET search_path = pg_catalog").await?;
        session.execute("SET statement_timeout = '77s'; SET TIME ZONE 'Asia/Ho_Chi_Minh'").await?;
        session.execute("SELECT set_config('reeve.person', 'dr-lan', false)").await?;
        sqlx::query("SELECT 1").execute(&mut *session).await?;
    }),
    scenario!("a transaction", pool => {
        let mut transaction = pool.begin().await?;
        transaction.execute("SET LOCAL statement_timeout = '77s'").await?;
        transaction.execute("UPDATE patient SET family_name = 'NOBODY'").await?;
        let mut inner = transaction.begin().await?;
        inner.execute("SELECT pg_advisory_xact_lock(4711)").await?;
        inner.rollback().await?;
        transaction.rollback().await?;
    }),
    scenario!("a transaction begun with a raw BEGIN", pool => {
        let mut session = pool.acquire().await?;
        session.execute("BEGIN").await?;
        session.execute("UPDATE patient SET family_name = 'NOBODY'").await?;
        session.execute("SELECT pg_advisory_lock(4711)").await?;
        session.execute("SELECT 1/0").await.err();
    }),
    scenario!("locks and channels", pool => {
        let mut session = pool.acquire().await?;
        sqlx::query("SELECT pg_advisory_lock($1)").bind(LOCK).execute(&mut *session).await?;
        session.execute("LISTEN admissions").await?;
        sqlx::query("SELECT pg_advisory_lock_shared($1)").bind(LOCK + 1).execute(&mut *session).await?;
    }),
    scenario!("statements, cursors and tables of a session", pool => {
        let mut session = pool.acquire().await?;
        session.execute("PREPARE everybody AS SELECT * FROM patient").await?;
        session.execute("DECLARE held CURSOR WITH HOLD FOR SELECT * FROM patient").await?;
        session.execute("CREATE TEMPORARY TABLE patient AS SELECT 'NOBODY'::text AS family_name").await?;
        session.execute("SELECT count(*) FROM pg_temp.patient").await?;
    }),
    scenario!("a listener", pool => {
        let mut listener = PgListener::connect_with(&pool).await?;
        listener.listen_all(["admissions", "discharges"]).await?;
        listener.unlisten("discharges").await?;
    }),
    scenario!("a result that is still streaming", pool => {
        use futures::TryStreamExt;
        let mut session = pool.acquire().await?;
        let mut rows = session.fetch("SELECT repeat('x', 1000) FROM generate_series(1, 2000)");
        rows.try_next().await?;
        // The server may send rows as fast as they are read. This await point is always inside the result.
        tokio::task::yield_now().await;
        while rows.try_next().await?.is_some() {}
    }),
];

/// A fleet with three hospitals. Each has one patient, named after the hospital.
async fn hospitals() -> Result<reeve_local::Fleet> {
    let fleet = reeve_local::Fleet::builder()
        .nodes(1)
        .regions(["vn"])
        .schema("ehr", concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/interop/small-ehr"))
        .start()
        .await?;
    try_join_all(HOSPITALS.map(|hospital| onboard(&fleet, hospital))).await?;
    let limits = Limits::default();
    let service = service(&fleet, limits, true).await?;
    for hospital in HOSPITALS {
        tenants::wait_resolved(&service, &domain(hospital)).await?;
        let pool = pool(&service, hospital).await?;
        sqlx::query(
            "INSERT INTO patient (mrn, family_name, given_name, birth_date, sex) \
             VALUES ('M-1', $1, 'An', '1980-01-01', 'female')",
        )
        .bind(hospital)
        .execute(&pool)
        .await?;
        let database = pool.connect_options().get_database().unwrap_or_default().to_owned();
        let agent = fleet.agents().first().context("no agent")?;
        let proof = short_proof(&service, hospital).await?;
        for sql in [
            // Services cannot create temporary tables by default. Allow it, to check that they are dropped.
            format!("GRANT TEMPORARY ON DATABASE {database} TO PUBLIC"),
            proof,
        ] {
            agent.postgres().ask("postgres", &sql).await?;
        }
    }
    service.close().await;
    Ok(fleet)
}

/// Returns SQL that rehashes the tenant's current password with fewer SCRAM iterations.
async fn short_proof(service: &Fleet, hospital: &str) -> Result<String> {
    let tenant = service.resolve(&Selector::domain(&domain(hospital))?).await?;
    let request = GetCredentialRequest { tenant_id: tenant.tenant.to_string(), ..Default::default() };
    let held = service.api().resolver().get_credential(request).await?.into_inner();
    Ok(format!("ALTER ROLE {} PASSWORD '{}'", held.role, verifier(&held.password)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_caller_leaks_no_session_state_or_connection() -> Result<()> {
    let fleet = hospitals().await?;
    no_session_state_is_leaked(&fleet).await?;
    no_connection_budget_is_leaked(&fleet).await?;
    cancelled_resolve_blocks_no_later_one(&fleet).await?;
    fleet.shutdown().await
}

/// Each tenant has one connection, so the next caller reuses the cancelled caller's session.
async fn no_session_state_is_leaked(fleet: &reeve_local::Fleet) -> Result<()> {
    let limits =
        Limits { connections_max: HOSPITALS.len() as u32, connections_per_pool_max: 1, ..Limits::default() };
    let service = service(fleet, limits, true).await?;
    service.ready().await?;
    let as_new = session_states(&service).await?;
    for (hospital, state) in HOSPITALS.iter().zip(&as_new) {
        ensure!(state.patients == *hospital && state.is_alone, "{state:?}");
        ensure!(state.left_behind == [0; 5], "{state:?}");
    }
    for (what, scenario) in SCENARIOS {
        let (mut polls, mut completed) = (0, 0);
        while completed < COMPLETIONS {
            let mut was_cancelled = false;
            for hospital in HOSPITALS {
                let pool = pool(&service, hospital).await?;
                match cancelled_after(polls, scenario(pool)).await {
                    Some(outcome) => outcome.with_context(|| what.to_owned())?,
                    None => was_cancelled = true,
                }
                let now = session_states(&service).await.with_context(|| format!("{what}, {polls} polls"))?;
                for (now, as_new) in now.iter().zip(&as_new) {
                    ensure!(now == as_new, "{what}, {polls} polls at {hospital}:\n{now:#?}\n{as_new:#?}");
                }
            }
            (polls, completed) = if was_cancelled { (polls + 1, 0) } else { (polls, completed + 1) };
            ensure!(polls < POLLS_MAX, "the scenario never completes: {what}");
        }
        eprintln!("{what}: cancelled after each of {polls} polls");
        ensure!(polls >= 2, "{what} completed before it could be cancelled");
    }
    service.close().await;
    Ok(())
}

/// Three tenants share a budget of two pools, so each call must evict another tenant's pool.
async fn no_connection_budget_is_leaked(fleet: &reeve_local::Fleet) -> Result<()> {
    let limits = Limits { connections_max: 2, connections_per_pool_max: 1, ..Limits::default() };
    let service = service(fleet, limits, true).await?;
    service.ready().await?;
    let coming_in = async |hospital: &str| {
        let pool = pool(&service, hospital).await?;
        let mut session = pool.acquire().await?;
        session_state(&mut session).await
    };
    // The number of awaits varies between calls, because an await is counted only if it returns `Pending`.
    let (mut least, mut most) = (usize::MAX, 0);
    for hospital in HOSPITALS.repeat(4) {
        let count = awaits(coming_in(hospital)).await?;
        (least, most) = (least.min(count), most.max(count));
    }
    let mut left = BTreeSet::new();
    for polls in 0..=most {
        for hospital in HOSPITALS {
            match cancelled_after(polls, coming_in(hospital)).await {
                Some(outcome) => ensure!(outcome?.patients == hospital, "read another hospital's rows"),
                None => {
                    left.insert(polls);
                }
            }
        }
        // The budget is two connections. If both can be held at once, the cancelled call leaked none of it.
        let (one, two) = (HOSPITALS[polls % 3], HOSPITALS[(polls + 1) % 3]);
        let whole = async {
            // Acquire the first connection before asking for the second pool. Otherwise the first pool would be idle,
            // and could be evicted.
            let _first = pool(&service, one).await?.acquire().await?;
            let _second = pool(&service, two).await?.acquire().await?;
            anyhow::Ok(())
        };
        whole.await.with_context(|| format!("the budget is not fully available after {polls} polls"))?;
    }
    eprintln!("opening a session: {least} to {most} awaits, cancelled at {} of them", left.len() - 1);
    ensure!((0..least).all(|polls| left.contains(&polls)), "{least} awaits: {left:?}");
    // Check `most`, not `least`. On a busy machine, many responses arrive before they are awaited, so `least` can be
    // very small.
    ensure!(most > 10, "a connection was opened with only {most} awaits");
    service.close().await;
    Ok(())
}

/// Each `resolve` call that reaches the registry holds a semaphore permit. This check cancels more calls than there
/// are permits. If cancelled calls leaked their permits, the later calls would block.
async fn cancelled_resolve_blocks_no_later_one(fleet: &reeve_local::Fleet) -> Result<()> {
    let service = service(fleet, Limits::default(), false).await?;
    let mut given_up = 0;
    let mut polls = 0;
    while given_up < 100 {
        let name = format!("nobody-{given_up}-{polls}.example");
        let outcome = cancelled_after(polls, service.resolve(&Selector::domain(&name)?)).await;
        match outcome {
            None => (given_up, polls) = (given_up + 1, polls + 1),
            Some(outcome) => {
                ensure!(matches!(outcome, Err(Error::Unknown(_))), "{outcome:?}");
                polls = 0;
            }
        }
        // A second lookup of the same name must finish. That shows that the cancelled call released its lock.
        let again = service.resolve(&Selector::domain(&name)?).await;
        ensure!(matches!(again, Err(Error::Unknown(_))), "{again:?}");
    }
    for hospital in HOSPITALS {
        service.resolve(&Selector::domain(&domain(hospital))?).await?;
    }
    Ok(())
}
