//! Tests the health checks of tenants: login probes, the causes reported for failed probes, and database statistics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use reeve_agent::checks::health::{DatabaseHealth, HealthChecker, HealthPlan, HealthSchedule};
use reeve_agent::checks::isolation::TenantSource;
use reeve_agent::config::Config;
use reeve_agent::credentials::{CredentialSelector, CredentialSource, Login};
use reeve_database::identifiers::{Ident, RoleSuffix, literal};
use reeve_database::scram::{random_password, verifier};
use reeve_database::tenant::Slot;
use reeve_domain::TenantId;
use reeve_domain::tenant::readiness::Cause;
use sqlx::Connection;
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::fixture::{TestInstance, TestTenant};

/// Simulates the parts of the registry that the health check uses.
#[derive(Default)]
struct FakeRegistry {
    passwords: Mutex<BTreeMap<TenantId, String>>,
    /// The version of all credentials.
    version: AtomicU64,
    /// The tenants on which a step is running.
    touched: Mutex<BTreeSet<TenantId>>,
    fetches: AtomicUsize,
}

#[tonic::async_trait]
impl CredentialSource for FakeRegistry {
    async fn is_gone(&self, _: &TenantId) -> Result<bool, String> {
        Ok(false)
    }

    async fn fetch(&self, tenant: &TenantId, _: CredentialSelector) -> Result<Login, String> {
        self.fetches.fetch_add(1, Ordering::Relaxed);
        let held = self.passwords.lock().get(tenant).cloned();
        Ok(Login { slot: Slot::A, password: Zeroizing::new(held.ok_or("the registry is away")?) })
    }
}

impl TenantSource for FakeRegistry {
    fn known(&self) -> BTreeSet<TenantId> {
        self.passwords.lock().keys().cloned().collect()
    }

    fn credential_version(&self, _: &TenantId) -> Option<u64> {
        Some(self.version.load(Ordering::Relaxed))
    }

    fn touched_since(&self, _: Instant) -> BTreeSet<TenantId> {
        self.touched.lock().clone()
    }
}

struct Fixture {
    bench: TestInstance,
    a: TestTenant,
    b: TestTenant,
    registry: Arc<FakeRegistry>,
    checker: HealthChecker,
    schedule: HealthSchedule,
}

impl Fixture {
    /// Creates a fixture in which every tenant is due for a check in every round.
    async fn new(tries: usize) -> Fixture {
        Fixture::with_plan(HealthPlan {
            every: Duration::from_secs(10),
            login_every: Duration::from_secs(10),
            measure_every: Duration::from_secs(10),
            tries,
            databases: 8,
        })
        .await
    }

    async fn with_plan(plan: HealthPlan) -> Fixture {
        let bench = TestInstance::new().await;
        let (a, b) = (TestTenant::new(&bench, "ehr"), TestTenant::new(&bench, "ehr"));
        let registry = Arc::new(FakeRegistry::default());
        for case in [&a, &b] {
            case.onboard().await;
            let password = case.login.password.to_string();
            registry.passwords.lock().insert(case.tenant.id.clone(), password);
        }
        let checker = HealthChecker::new(bench.host.clone(), plan, registry.clone(), registry.clone());
        Fixture { bench, a, b, registry, checker, schedule: HealthSchedule::default() }
    }

    async fn round(&mut self) -> [DatabaseHealth; 2] {
        self.checker.round(&mut self.schedule).await;
        let results = self.checker.results();
        [&self.a, &self.b].map(|case| results[&case.tenant.id].clone())
    }

    /// Runs `rounds` rounds and returns the first tenant's verdict. Asserts that the second tenant stays healthy.
    async fn verdict(&mut self, rounds: usize) -> Option<Result<Option<u32>, (Cause, String)>> {
        let mut last = None;
        for _ in 0..rounds {
            let [a, b] = self.round().await;
            assert!(matches!(b.verdict, Some(Ok(_))), "{:?}", b.verdict);
            last = a.verdict;
        }
        last
    }

    async fn cause(&mut self) -> Option<Cause> {
        self.verdict(2).await?.err().map(|(cause, _)| cause)
    }

    async fn run(&self, database: &str, sql: String) {
        let mut session = self.bench.host.server().control(database).await.unwrap();
        sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut session).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_login_is_reported_with_its_cause_until_it_works_again() {
    let mut fixture = Fixture::new(8).await;
    let [a, _] = fixture.round().await;
    assert_eq!(a.verdict, Some(Ok(Some(6))), "the probe logs in and reads the version");
    assert!(a.stats.tried_ms.is_some() && a.stats.size_bytes.is_some_and(|bytes| bytes > 1 << 20));
    assert!(a.stats.live_rows.is_some() && a.stats.xid_age > 0, "{:?}", a.stats);
    // Update six rows, which is too few to trigger autovacuum. The dead rows appear in the statistics a moment later.
    let database = fixture.a.tenant.id.to_string();
    let again = "UPDATE _reeve.schema_migrations SET number = number";
    fixture.run(&database, again.to_owned()).await;
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let [a, _] = fixture.round().await;
        if a.stats.dead_rows >= Some(6) && a.stats.hits_permille > Some(0) {
            break;
        }
        assert!(Instant::now() < until, "{:?}", a.stats);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let fetches = fixture.registry.fetches.load(Ordering::Relaxed);
    fixture.round().await;
    assert_eq!(fixture.registry.fetches.load(Ordering::Relaxed), fetches, "a password is fetched only once");

    let id = fixture.a.tenant.id.clone();
    let role = Ident::role(&id, RoleSuffix::A).quoted();
    // The login is disabled.
    fixture.run("postgres", format!("ALTER ROLE {role} NOLOGIN")).await;
    assert!(matches!(fixture.verdict(1).await, Some(Ok(_))), "one failure is not reported");
    assert!(matches!(fixture.verdict(1).await, Some(Err((Cause::LoginRefused, _)))));
    fixture.run("postgres", format!("ALTER ROLE {role} LOGIN")).await;
    assert_eq!(fixture.verdict(1).await, Some(Ok(Some(6))), "one success clears the failure");

    // The connection limit is reached.
    fixture.run("postgres", format!("ALTER ROLE {role} CONNECTION LIMIT 0")).await;
    assert_eq!(fixture.cause().await, Some(Cause::Full));
    fixture.run("postgres", format!("ALTER ROLE {role} CONNECTION LIMIT 5")).await;
    assert_eq!(fixture.cause().await, None);

    // CONNECT is revoked.
    let database = Ident::of(&id).quoted();
    fixture.run("postgres", format!("REVOKE CONNECT ON DATABASE {database} FROM {database}")).await;
    assert_eq!(fixture.cause().await, Some(Cause::LoginRefused));
    fixture.run("postgres", format!("GRANT CONNECT ON DATABASE {database} TO {database}")).await;
    assert_eq!(fixture.cause().await, None);

    // The password changes, and the registry has the new password. The probe fetches it from the registry.
    let next = random_password();
    let sum = literal(&verifier(&next));
    fixture.run("postgres", format!("ALTER ROLE {role} PASSWORD {sum}")).await;
    fixture.registry.passwords.lock().insert(id.clone(), next.to_string());
    assert_eq!(fixture.verdict(1).await, Some(Ok(Some(6))), "the probe must succeed with the new password");
    // The password changes, but the registry still has the old password, so the tenant's services cannot log in.
    let forgotten = random_password();
    let sum = literal(&verifier(&forgotten));
    fixture.run("postgres", format!("ALTER ROLE {role} PASSWORD {sum}")).await;
    let fetches = fixture.registry.fetches.load(Ordering::Relaxed);
    for _ in 0..3 {
        assert_eq!(fixture.cause().await, Some(Cause::LoginRefused));
    }
    let again = fixture.registry.fetches.load(Ordering::Relaxed);
    assert_eq!(again, fetches + 1, "the password is not fetched for every probe");
    // When the credential version changes, the probe fetches the password at once.
    fixture.registry.passwords.lock().insert(id, forgotten.to_string());
    fixture.registry.version.fetch_add(1, Ordering::Relaxed);
    assert_eq!(fixture.cause().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inconclusive_check_changes_no_verdict() {
    let mut fixture = Fixture::new(8).await;
    assert!(matches!(fixture.verdict(1).await, Some(Ok(_))));
    let id = fixture.a.tenant.id.clone();
    let role = Ident::role(&id, RoleSuffix::A).quoted();
    // A failed login does not count while a step is running on the tenant.
    fixture.run("postgres", format!("ALTER ROLE {role} NOLOGIN")).await;
    fixture.registry.touched.lock().insert(id.clone());
    assert!(matches!(fixture.verdict(3).await, Some(Ok(_))));
    fixture.registry.touched.lock().clear();
    assert!(matches!(fixture.verdict(2).await, Some(Err(_))));
    fixture.run("postgres", format!("ALTER ROLE {role} LOGIN")).await;
    assert!(matches!(fixture.verdict(1).await, Some(Ok(_))));

    // Locking or editing the migration ledger affects the reported schema version, but the tenant stays healthy.
    let database = id.to_string();
    let mut holder = fixture.bench.host.server().control(&database).await.unwrap();
    sqlx::raw_sql("BEGIN; LOCK TABLE _reeve.schema_migrations").execute(&mut holder).await.unwrap();
    assert_eq!(fixture.verdict(1).await, Some(Ok(None)), "the login works, but the ledger is locked");
    holder.close().await.unwrap();
    fixture
        .run(&database, "UPDATE _reeve.schema_migrations SET number = -7 WHERE number = 6".to_owned())
        .await;
    assert_eq!(fixture.verdict(1).await, Some(Ok(Some(5))));
    // During a migration the version is unknown.
    fixture.registry.touched.lock().insert(id.clone());
    assert_eq!(fixture.verdict(1).await, Some(Ok(None)));
    fixture.registry.touched.lock().clear();
    assert_eq!(fixture.verdict(1).await, Some(Ok(Some(5))));

    // PostgreSQL is down. Heartbeats report that for the whole instance, so the tenant's verdict does not change.
    let before = fixture.round().await[0].verdict.clone();
    fixture.bench.host.supervisor().stop().await.unwrap();
    for _ in 0..3 {
        let [a, _] = fixture.round().await;
        assert_eq!(a.verdict, before);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_tenant_is_probed_in_every_round_without_starving_others() {
    let mut fixture = Fixture::new(1).await;
    for _ in 0..2 {
        fixture.round().await;
    }
    let [a, b] = fixture.round().await;
    assert!(a.verdict.is_some() && b.verdict.is_some(), "each round probes the next tenant");
    let role = Ident::role(&fixture.a.tenant.id, RoleSuffix::A).quoted();
    fixture.run("postgres", format!("ALTER ROLE {role} NOLOGIN")).await;
    // The tenant is probed within two rounds. Once that probe has failed, the tenant is probed in every round.
    for _ in 0..3 {
        fixture.round().await;
    }
    let [a, b] = fixture.round().await;
    assert!(matches!(a.verdict, Some(Err(_))), "{:?}", a.verdict);
    // The failing tenant is probed in every round. The healthy tenant is still probed at least once in three rounds.
    let (mut last, before) = (a.tried, b.tried);
    for _ in 0..2 {
        let [a, _] = fixture.round().await;
        assert!(a.tried > last, "the failing tenant was not probed again");
        last = a.tried;
    }
    let [_, b] = fixture.round().await;
    assert!(b.tried > before, "the other tenant was never probed");
    // A removed tenant is forgotten.
    fixture.registry.passwords.lock().remove(&fixture.a.tenant.id);
    fixture.checker.round(&mut fixture.schedule).await;
    assert_eq!(fixture.checker.results().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_is_measured_for_each_tenant_separately() {
    let mut fixture = Fixture::new(8).await;
    let held = &fixture.a;
    let mut slow =
        fixture.bench.host.as_tenant(&held.tenant.id, RoleSuffix::A, &held.login.password).await.unwrap();
    let sleeping = tokio::spawn(async move {
        // Sleep long enough for the health check to see a slow statement. The session ends with the test.
        let _ = sqlx::query("SET statement_timeout = 0").execute(&mut slow).await;
        let _ = sqlx::query("SELECT pg_sleep(60)").execute(&mut slow).await;
    });
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let [a, b] = fixture.round().await;
        assert_eq!((b.stats.connections, b.stats.slow_statements), (0, 0), "{:?}", b.stats);
        if a.stats.slow_statements == 1 && a.stats.oldest_transaction_s >= 5 {
            assert_eq!(a.stats.connections, 1);
            break;
        }
        assert!(Instant::now() < until, "{:?}", a.stats);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    sleeping.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unchanged_tenants_are_rarely_probed_and_a_change_is_noticed_at_once() {
    let mut fixture = Fixture::with_plan(Config::default().health_plan()).await;
    let id = fixture.a.tenant.id.clone();
    let (login, database) = (format!("{id}_a"), id.to_string());
    let [first, _] = fixture.round().await;
    assert!(first.stats.size_bytes.is_some());

    // Run four minutes' worth of rounds. The checker makes one login probe a minute, alternating between the two
    // tenants, and opens no other connection.
    let probes = fixture.bench.logged_logins(&login).await;
    let own = fixture.bench.logged_logins("ctl_agent").await;
    for _ in 0..23 {
        fixture.round().await;
    }
    let before_last_round = Instant::now();
    let last = fixture.round().await;
    assert!(last.iter().all(|health| health.proved() >= Some(before_last_round)));
    assert_eq!(fixture.bench.logged_logins(&login).await - probes, 2);
    assert!(fixture.bench.logged_logins("ctl_agent").await - own <= 1);
    // PostgreSQL still logs the login of a real client.
    let client = fixture.bench.enter(&fixture.a, &fixture.a.login, &database).await;
    client.unwrap().close().await.unwrap();
    assert_eq!(fixture.bench.logged_logins(&login).await - probes, 3);

    for (change, undo) in [
        ("ALTER ROLE T_a NOLOGIN", "ALTER ROLE T_a LOGIN"),
        ("ALTER ROLE T_a VALID UNTIL '2000-01-01'", "ALTER ROLE T_a VALID UNTIL 'infinity'"),
        ("REVOKE CONNECT ON DATABASE T FROM T", "GRANT CONNECT ON DATABASE T TO T"),
        ("REVOKE T FROM T_a", "GRANT T TO T_a"),
        ("ALTER DATABASE T ALLOW_CONNECTIONS false", "ALTER DATABASE T ALLOW_CONNECTIONS true"),
    ] {
        let sql = |text: &str| {
            format!("{text} ").replace(" T_a ", &format!(" {login} ")).replace(" T ", &format!(" {id} "))
        };
        fixture.run("postgres", sql(change)).await;
        assert_eq!(fixture.cause().await, Some(Cause::LoginRefused), "{change}");
        fixture.run("postgres", sql(undo)).await;
        assert_eq!(fixture.verdict(1).await, Some(Ok(Some(6))), "{undo}");
    }

    // The tenant's services use up the tenant's connection limit.
    let mut sessions = Vec::new();
    while let Ok(session) = fixture.bench.enter(&fixture.a, &fixture.a.login, &database).await {
        sessions.push(session);
    }
    assert_eq!(fixture.cause().await, Some(Cause::Full));
    drop(sessions);

    // The checker cannot see in the catalogs that the CA file is gone. It notices only when a routine probe fails,
    // and then it probes all tenants.
    std::fs::remove_file(&fixture.bench.settings.tls.ca).unwrap();
    for _ in 0..8 {
        fixture.round().await;
    }
    let all = fixture.round().await;
    assert!(all.iter().all(|health| matches!(health.verdict, Some(Err(_)))), "{all:?}");
}
