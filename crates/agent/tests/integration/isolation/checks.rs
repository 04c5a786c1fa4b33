//! Tests that the isolation check reports each injected violation under the right rule, and that the finding clears
//! once the violation is repaired.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend::startup_message;
use reeve_agent::checks::isolation::rules::check_tenant;
use reeve_agent::checks::isolation::{
    IsolationChecker, IsolationPlan, IsolationSchedule, RoundResult, TenantSource,
};
use reeve_agent::credentials::Login;
use reeve_agent::executor::StepExecutor;
use reeve_agent::executor::fence::Fence;
use reeve_agent::executor::journal::Journal;
use reeve_agent::isolation_loop;
use reeve_agent::repair::{self, REPAIRABLE};
use reeve_agent::steps::{Context, refused_statements};
use reeve_database::Error;
use reeve_database::identifiers::{RoleSuffix, literal};
use reeve_database::isolation::CheckTarget;
use reeve_database::provision::CANARY;
use reeve_database::scram::verifier;
use reeve_database::tenant::Slot;
use reeve_database::usage::limits;
use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_host::Host;
use reeve_host::isolation::{check, plans};
use reeve_host::members::standbys::STANDBY;
use reeve_host::outcome::Outcome;
use reeve_proto::v1::step_report::Outcome as Reported;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::time::Instant;

use crate::fixture::{
    FORBIDDEN, FixedCredential, TestInstance, TestTenant, allowed, forward, order, perform,
};
use crate::violations::{SEEDS, Seed};

/// Two onboarded tenants on one instance.
struct TwoTenants {
    bench: TestInstance,
    a: TestTenant,
    b: TestTenant,
}

impl TwoTenants {
    async fn new() -> TwoTenants {
        let bench = TestInstance::new().await;
        let (a, b) = (TestTenant::new(&bench, "ehr"), TestTenant::new(&bench, "ehr"));
        for case in [&a, &b] {
            case.onboard().await;
        }
        TwoTenants { bench, a, b }
    }

    fn known(&self) -> BTreeSet<TenantId> {
        [self.a.tenant.id.clone(), self.b.tenant.id.clone()].into()
    }

    fn host(&self) -> &Host {
        &self.bench.host
    }

    /// The findings of one round of the isolation check.
    async fn audit(&self) -> Vec<ObservedFinding> {
        let checker = IsolationChecker::new(self.host().clone(), plan(), Arc::new(IdleTenants(self.known())));
        checker.round(&mut IsolationSchedule::default()).await.unwrap().found
    }

    /// Runs SQL as the superuser.
    async fn run(&self, database: &str, sql: &str) {
        let mut session = self.host().server().control(database).await.unwrap();
        let result = sqlx::raw_sql(sqlx::AssertSqlSafe(sql.to_owned())).execute(&mut session).await;
        result.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// Like `run`, but runs `ALTER SYSTEM` statements separately, and waits for a reload if the SQL asks for one.
    async fn run_and_wait(&self, database: &str, sql: &str) {
        let before = self.loaded().await;
        match sql.contains("ALTER SYSTEM") {
            true => {
                for one in sql.split(';') {
                    self.run(database, one).await;
                }
            }
            false => self.run(database, sql).await,
        }
        let until = Instant::now() + Duration::from_secs(30);
        while sql.contains("pg_reload_conf") && self.loaded().await == before {
            assert!(Instant::now() < until, "the files were not read again");
        }
    }

    async fn loaded(&self) -> String {
        let mut session = self.host().server().control("postgres").await.unwrap();
        let loaded = sqlx::query_scalar("SELECT pg_conf_load_time()::text");
        loaded.fetch_one(&mut session).await.unwrap()
    }

    fn named(&self, text: &str) -> String {
        text.replace("{a}", self.a.tenant.id.as_str()).replace("{b}", self.b.tenant.id.as_str())
    }

    /// Injects a violation and checks its finding. Then undoes the violation, and checks that the findings equal
    /// `before` again.
    async fn seed(&self, seed: &Seed, before: &[ObservedFinding]) {
        let database = self.named(seed.database);
        self.run_and_wait(&database, &self.named(seed.does)).await;
        let found = self.audit().await;
        let subject = self.named(seed.subject);
        let is_it = |found: &&ObservedFinding| found.rule == seed.rule && found.subject.contains(&subject);
        let it = found.iter().find(is_it);
        let it = it.unwrap_or_else(|| panic!("{:?} {subject}: {found:#?}", seed.rule));
        let expected = match seed.breaks {
            'a' => Some(self.a.tenant.id.clone()),
            'b' => Some(self.b.tenant.id.clone()),
            _ => None,
        };
        assert_eq!(it.tenant, expected, "{it:?}");
        // Checking a single tenant gives the same blocking findings as the full check.
        for case in [&self.a, &self.b] {
            let one = &case.tenant.id;
            let single = check_tenant(&self.a.hosting, &allowed(), one).await.unwrap();
            let single: BTreeSet<ObservedFinding> = single.into_iter().collect();
            let of_all = found.iter().filter(|found| found.bars(one)).cloned();
            assert_eq!(single, of_all.collect(), "after {}", seed.does);
        }
        if !before.is_empty() {
            // `before` has findings only if the test has opened `pg_hba.conf` to every role. Then privileges alone
            // separate the tenants. Tenant b must be refused by tenant a's database, unless this violation grants it
            // access.
            let tenant_name = self.a.tenant.id.as_str();
            let entered = self.bench.enter(&self.b, &self.b.login, tenant_name).await.map(drop);
            let expected = match seed.grants_access() {
                true => Ok(()),
                false => Err(FORBIDDEN.to_owned()),
            };
            assert_eq!(entered, expected, "{}", seed.does);
        }
        // Use the agent's automatic repair if `pg_hba.conf` is intact and the violated isolation rule is repairable.
        let is_repairable = before.is_empty() && REPAIRABLE.contains(&seed.rule);
        if is_repairable {
            let repaired = self.auto_repair(seed).await;
            assert_eq!(repaired, Ok(!seed.disables_login()), "after {}", seed.does);
        }
        if !is_repairable || seed.disables_login() {
            self.run_and_wait(&database, &self.named(seed.undone)).await;
        }
        let left = self.audit().await;
        assert_eq!(left, before, "after undoing {}", seed.does);
    }

    /// Waits until exactly these forbidden sessions are found.
    async fn until_sessions(&self, expected: &BTreeSet<String>) {
        let until = Instant::now() + Duration::from_secs(30);
        loop {
            let found = self.audit().await.into_iter();
            let sessions = found.filter(|found| [Rule::Session, Rule::Clear].contains(&found.rule));
            let sessions: BTreeSet<String> = sessions.map(|found| found.subject).collect();
            if &sessions == expected {
                break;
            }
            assert!(Instant::now() < until, "{sessions:#?}");
        }
    }

    /// Runs the repair for the violation's rule only.
    async fn auto_repair(&self, seed: &Seed) -> Result<bool, Error> {
        let (hosting, allowed, rules) = (&self.a.hosting, allowed(), BTreeSet::from([seed.rule]));
        let of = match seed.breaks {
            'a' => Some(&self.a.tenant.id),
            'b' => Some(&self.b.tenant.id),
            _ => None,
        };
        match of {
            Some(tenant) => repair::tenant(hosting, &allowed, tenant, &rules, None).await,
            None => repair::instance(hosting, &allowed, &rules).await,
        }
    }

    /// An executor whose fake registry returns tenant a's login for every tenant.
    fn executor(&self, folder: &Path) -> Arc<StepExecutor> {
        let login = Login { slot: Slot::A, password: self.a.login.password.clone() };
        Arc::new(StepExecutor::new(
            self.host().clone(),
            Journal::open(folder).unwrap(),
            Fence::open(folder).unwrap(),
            self.a.channels(),
            Arc::new(FixedCredential(login)),
            allowed(),
        ))
    }
}

fn plan() -> IsolationPlan {
    IsolationPlan {
        every: Duration::from_secs(60),
        databases: 64,
        probes: 0,
        probe_every: Duration::ZERO,
        reap_after: None,
        allowed: allowed(),
        repair: BTreeSet::new(),
    }
}

/// Tenants on which no step is running.
struct IdleTenants(BTreeSet<TenantId>);

impl TenantSource for IdleTenants {
    fn known(&self) -> BTreeSet<TenantId> {
        self.0.clone()
    }

    fn touched_since(&self, _: Instant) -> BTreeSet<TenantId> {
        BTreeSet::new()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_instance_has_no_finding_and_each_violation_has_its_own() {
    let pair = TwoTenants::new().await;
    let clean = pair.audit().await;
    assert!(clean.is_empty(), "{clean:#?}");
    let mut seeded = BTreeSet::new();
    for seed in &SEEDS {
        pair.seed(seed, &[]).await;
        seeded.insert(seed.rule);
    }
    // It takes more than one statement to violate these rules, so they have their own tests below.
    let own = [Rule::Session, Rule::Clear, Rule::Hba, Rule::Password];
    // Only probes detect violations of these rules, so the probe tests cover them.
    let probers = [Rule::Leak, Rule::Unproved];
    seeded.extend(own.into_iter().chain(probers));
    // The tests of external groups and of taken-over servers cover these rules.
    seeded.extend([Rule::ForeignDatabase, Rule::OpenServer, Rule::OldLogin, Rule::Inherited]);
    assert_eq!(seeded, Rule::ALL.into(), "a rule has no test violation");
}

#[tokio::test(flavor = "multi_thread")]
async fn with_open_hba_rules_each_violation_is_found_and_privileges_still_isolate() {
    let pair = TwoTenants::new().await;
    pair.bench.allow_all_tenants().await;
    let open = pair.audit().await;
    assert!(
        !open.is_empty() && open.iter().all(|found| found.rule == Rule::Hba),
        "expected only HBA findings: {open:#?}"
    );
    let leak = pair.a.forward("probe").await.unwrap_err();
    assert_eq!(
        (leak.code(), leak.to_string().as_str()),
        ("LEAK", "database postgres: the HBA rules allow the connection")
    );
    for seed in &SEEDS {
        pair.seed(seed, &open).await;
    }
    assert_eq!(SEEDS.iter().filter(|seed| seed.grants_access()).count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_finding_blocks_only_that_tenant() {
    let pair = TwoTenants::new().await;
    pair.run("postgres", &pair.named("GRANT CONNECT ON DATABASE {a} TO {b}_a")).await;
    let error = pair.a.forward("audit").await.unwrap_err();
    assert!(!error.is_permanent() && error.code() == "FINDING", "{error}");
    assert!(error.to_string().contains("F1: database"), "{error}");
    assert!(matches!(pair.b.forward("audit").await.unwrap(), Outcome::Done(_)));
    // An instance-wide finding blocks every tenant.
    pair.run("postgres", "CREATE ROLE intruder SUPERUSER").await;
    let found = check_tenant(&pair.a.hosting, &allowed(), &pair.b.tenant.id).await.unwrap();
    assert_eq!(found.len(), 1, "{found:#?}");
    assert!(pair.b.forward("audit").await.is_err());

    // A restored tenant may keep what exposes no other tenant, and none of that obstructs Reeve's sessions.
    let by_hand = "ALTER DATABASE {b} SET default_transaction_read_only = on; \
        ALTER DATABASE {b} SET statement_timeout = '1ms'; GRANT TEMPORARY ON DATABASE {b} TO {b}; \
        ALTER DATABASE {b} ALLOW_CONNECTIONS false CONNECTION LIMIT 0";
    pair.run("postgres", &pair.named(by_hand)).await;
    let (server, database) = (pair.host().server(), pair.b.tenant.id.as_str());
    assert!(limits::reopen(server, &pair.b.tenant, database).await.unwrap().is_some());
    assert_eq!(limits::reopen(server, &pair.b.tenant, database).await.unwrap(), None);
    pair.run(database, "SELECT pg_sleep(0.01); CREATE SCHEMA written; DROP SCHEMA written").await;
    assert_eq!(pair.b.forward("probe").await.unwrap_err().code(), "LEAK");
    let restored = Context { is_restore: true, ..pair.b.context() };
    forward("probe", &restored).await.unwrap();
    let (Outcome::Done(proof) | Outcome::AlreadyTrue(proof)) = forward("audit", &restored).await.unwrap();
    for finding in ["F9: database", "F3: role intruder"] {
        let is_warning = |line: &String| line.starts_with("warning: ") && line.contains(finding);
        assert!(proof.lines.iter().any(is_warning), "{finding}: {proof:?}");
    }
    let exposed = Context { is_restore: true, ..pair.a.context() };
    assert_eq!(forward("audit", &exposed).await.unwrap_err().code(), "FINDING");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_in_another_tenants_database_is_found_and_ended() {
    let pair = TwoTenants::new().await;
    let (a, b) = (pair.a.tenant.id.clone(), pair.b.tenant.id.clone());
    // Bypass both layers, as a superuser could: the CONNECT privilege and the HBA rules.
    pair.run("postgres", &pair.named("GRANT CONNECT ON DATABASE {a} TO {b}_a")).await;
    let hba = pair.bench.settings.data_dir.join("pg_hba.conf");
    let before = std::fs::read_to_string(&hba).unwrap();
    std::fs::write(&hba, format!("host all all 127.0.0.1/32 scram-sha-256\n{before}")).unwrap();
    pair.run("postgres", "SELECT pg_reload_conf()").await;
    let options = PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(pair.bench.settings.port)
        .username(&format!("{b}_a"))
        .password(&pair.b.login.password)
        .database(a.as_str())
        .ssl_mode(PgSslMode::Disable);
    // A reload is asynchronous, so retry until the connection succeeds.
    let until = Instant::now() + Duration::from_secs(30);
    let session = loop {
        match options.connect().await {
            Ok(session) => break session,
            Err(error) => assert!(Instant::now() < until, "{error}"),
        }
    };
    let found = pair.audit().await;
    let has = |rule: Rule, subject: &str| {
        let is = found.iter().any(|f| f.rule == rule && f.subject.contains(subject));
        assert!(is, "{rule} {subject}: {found:#?}");
    };
    has(Rule::Session, &format!("role {b}_a: is connected to database {a}"));
    has(Rule::Clear, &format!("role {b}_a: connected from 127.0.0.1 without TLS"));
    has(Rule::Hba, "pg_hba.conf differs from what the agent wrote");
    has(Rule::Hba, "host all all 127.0.0.1 scram-sha-256: allows connections without TLS");
    has(Rule::Hba, "host all all 127.0.0.1 scram-sha-256: allows any role");
    has(Rule::Grant, "CONNECT");

    // The HBA rules, the grant and the session can all be repaired automatically.
    let every = REPAIRABLE.into();
    repair::instance(&pair.a.hosting, &allowed(), &every).await.unwrap();
    for tenant in [&a, &b] {
        repair::tenant(&pair.a.hosting, &allowed(), tenant, &every, None).await.unwrap();
    }
    drop(session);
    let left = pair.audit().await;
    assert!(left.is_empty(), "{left:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forbidden_sessions_of_every_kind_are_found_and_ended() {
    let pair = TwoTenants::new().await;
    let (a, b) = (&pair.a, &pair.b);
    // Remove tenant b's allowlist, so that Reeve allows b no address. Then open `pg_hba.conf` by hand, so that b's
    // login can still connect to the canary database.
    pair.host().hba().set_allowlist(&b.tenant.id, None).await.unwrap();
    pair.bench.allow_all_tenants().await;
    for sql in [
        "GRANT CONNECT ON DATABASE ctl_canary TO {b}_a",
        "ALTER ROLE {b}_a REPLICATION",
        "CREATE ROLE stranger LOGIN PASSWORD 'known'",
        "GRANT CONNECT ON DATABASE {a}, ctl_canary TO stranger",
    ] {
        pair.run("postgres", &pair.named(sql)).await;
    }
    let _in_the_canary = pair.bench.enter(b, &b.login, CANARY).await.unwrap();
    let stranger = PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(pair.bench.settings.port)
        .username("stranger")
        .password("known")
        .ssl_mode(PgSslMode::Disable);
    let _also_in_the_canary = stranger.clone().database(CANARY).connect().await.unwrap();
    let _in_a = stranger.database(a.tenant.id.as_str()).connect().await.unwrap();
    let from = format!(
        "host=127.0.0.1 port={} user={}_a replication=true sslmode=require",
        pair.bench.settings.port, b.tenant.id
    );
    // psql stays connected while its stdin is open.
    let mut streams = Command::new("psql")
        .args(["-X", "-d", &from])
        .env("PGPASSWORD", b.login.password.as_str())
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let _whose_role_goes = pair.bench.enter(a, &a.login, a.tenant.id.as_str()).await.unwrap();
    pair.run("postgres", &pair.named("DROP ROLE {a}_a")).await;
    // A client that does not answer the password request is not a session.
    let mut connecting = TcpStream::connect(("127.0.0.1", pair.bench.settings.port)).unwrap();
    let (role, mut hello) = (pair.named("{b}_b"), BytesMut::new());
    startup_message([("user", role.as_str())], &mut hello).unwrap();
    connecting.write_all(&hello).unwrap();
    connecting.read_exact(&mut [0]).unwrap();

    let expected = [
        "a dropped role: is connected to database {a}",
        "role {b}_a: is connected from 127.0.0.1, which is not allowed",
        "role {b}_a: is connected to database ctl_canary",
        "role {b}_a: is connected for replication",
        "role stranger: is connected to database ctl_canary",
        "role stranger: is connected to database {a}",
        "role stranger: connected from 127.0.0.1 without TLS",
    ];
    let expected: BTreeSet<String> = expected.iter().map(|subject| pair.named(subject)).collect();
    pair.until_sessions(&expected).await;

    // The repair terminates all of these sessions, including those whose role belongs to no tenant.
    let rules = BTreeSet::from([Rule::Session, Rule::Clear]);
    repair::instance(&pair.a.hosting, &allowed(), &rules).await.unwrap();
    for tenant in pair.known() {
        repair::tenant(&pair.a.hosting, &allowed(), &tenant, &rules, None).await.unwrap();
    }
    pair.until_sessions(&BTreeSet::new()).await;
    drop(streams.stdin.take());
    streams.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_does_not_wait_for_a_running_step() {
    let pair = TwoTenants::new().await;
    let folder = tempfile::tempdir().unwrap();
    let executor = pair.executor(folder.path());
    for tenant in pair.known() {
        let executor = executor.clone();
        tokio::spawn(async move { executor.with_tenant_lock(&tenant, std::future::pending::<()>()).await });
    }
    // Each round probes and repairs both tenants. Probes and repairs wait for the tenant locks, which are held above.
    let plan =
        IsolationPlan { every: Duration::from_millis(100), probes: 2, repair: REPAIRABLE.into(), ..plan() };
    let tenants = Arc::new(IdleTenants(pair.known()));
    let checker = IsolationChecker::new(pair.host().clone(), plan, tenants.clone());
    tokio::spawn(isolation_loop::run(checker.clone(), executor, tenants));
    for (rule, sql) in
        [(Rule::Grant, "GRANT CONNECT ON DATABASE {a} TO {b}_a"), (Rule::Membership, "GRANT {a} TO {b}_b")]
    {
        pair.run("postgres", &pair.named(sql)).await;
        // The finding must be reported in less time than a blocked probe takes to time out.
        let until = Instant::now() + Duration::from_secs(20);
        let is_reported = || {
            let last = checker.last();
            last.is_some_and(|(round, _)| round.found.iter().any(|found| found.rule == rule))
        };
        while !is_reported() {
            assert!(Instant::now() < until, "{rule} is not reported");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loop_closes_partitions_that_an_earlier_release_left_open() {
    let pair = TwoTenants::new().await;
    let (folder, database) = (tempfile::tempdir().unwrap(), pair.a.tenant.id.as_str());
    let tables = "SET ROLE {a}_ddl; CREATE TABLE public.memo (day int) PARTITION BY LIST (day); \
        CREATE TABLE public.memo_1 PARTITION OF public.memo DEFAULT; GRANT SELECT ON public.memo_1 TO {a}; \
        ALTER TABLE public.memo ENABLE ROW LEVEL SECURITY; RESET ROLE";
    pair.run(database, &pair.named(tables)).await;
    let plan = IsolationPlan { every: Duration::from_millis(100), probes: 0, ..plan() };
    let tenants = Arc::new(IdleTenants(pair.known()));
    let checker = IsolationChecker::new(pair.host().clone(), plan, tenants.clone());
    let rounds = tokio::spawn(isolation_loop::run(checker, pair.executor(folder.path()), tenants));
    let mut session = pair.host().server().control(database).await.unwrap();
    let until = Instant::now() + Duration::from_secs(20);
    let is_open = "SELECT has_table_privilege(current_database(), 'public.memo_1', 'SELECT')";
    while sqlx::query_scalar::<_, bool>(is_open).fetch_one(&mut session).await.unwrap() {
        assert!(Instant::now() < until, "the partition is still open");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    rounds.abort();
    let left = pair.audit().await;
    assert!(left.is_empty(), "{left:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_changes_to_its_own_role_are_found_and_repaired() {
    let pair = TwoTenants::new().await;
    let tenant = &pair.a.tenant.id;
    let mut own = pair.host().as_tenant(tenant, RoleSuffix::A, &pair.a.login.password).await.unwrap();
    for sql in ["ALTER ROLE CURRENT_USER PASSWORD 'mine'", "ALTER ROLE CURRENT_USER SET work_mem = '1GB'"] {
        sqlx::raw_sql(sql).execute(&mut own).await.unwrap();
    }
    let rules = |found: Vec<ObservedFinding>| found.iter().map(|f| f.rule).collect::<BTreeSet<_>>();
    let found = pair.audit().await;
    assert!(found.iter().all(|f| f.tenant.as_ref() == Some(tenant)), "{found:#?}");
    assert_eq!(rules(found), [Rule::RoleSetting, Rule::Password].into());

    let every = REPAIRABLE.into();
    repair::tenant(&pair.a.hosting, &allowed(), tenant, &every, Some(&pair.a.login)).await.unwrap();
    let left = pair.audit().await;
    assert!(left.is_empty(), "{left:#?}");
    pair.a.forward("probe").await.unwrap();

    // A different SCRAM verifier causes a finding too, even if it is for the right password.
    let other = format!("ALTER ROLE {tenant}_a PASSWORD {}", literal(&verifier(&pair.a.login.password)));
    pair.run("postgres", &other).await;
    assert_eq!(rules(pair.audit().await), [Rule::Password].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_roles_and_databases_are_found_unless_they_are_allowed() {
    let pair = TwoTenants::new().await;
    let only_a = BTreeSet::from([pair.a.tenant.id.clone()]);
    let found = check(pair.host(), &allowed(), CheckTarget::All(&only_a)).await.unwrap();
    let b = &pair.b.tenant.id;
    assert_eq!(found.len(), 7, "five roles, a database, and the agent's own state: {found:#?}");
    for found in &found {
        assert_eq!((found.rule, found.tenant.as_ref()), (Rule::Unknown, Some(b)));
        assert!(found.subject.starts_with("nobody's "), "{found:?}");
    }
    // The operator's own roles and databases are accepted once they are configured.
    for sql in ["CREATE ROLE monitoring LOGIN", "CREATE DATABASE house"] {
        pair.run("postgres", sql).await;
    }
    // Without that configuration there are five findings: the role and the database are unknown, PUBLIC has CONNECT
    // and TEMPORARY on the database, and the database has an unexpected owner.
    let mut configured = allowed();
    assert_eq!(check(pair.host(), &configured, CheckTarget::All(&pair.known())).await.unwrap().len(), 5);
    configured.roles.push("monitoring".into());
    configured.databases.push("house".into());
    let left = check(pair.host(), &configured, CheckTarget::All(&pair.known())).await.unwrap();
    let subjects: BTreeSet<&str> = left.iter().map(|f| f.subject.as_str()).collect();
    assert_eq!(
        subjects,
        ["database house: CONNECT to PUBLIC", "database house: TEMPORARY to PUBLIC"].into(),
        "an allowed database must still be closed to PUBLIC"
    );
    // The standbys' role may have REPLICATION, and no other attribute.
    configured.roles.push(STANDBY.into());
    pair.run("postgres", "CREATE ROLE ctl_standby REPLICATION").await;
    let known = pair.known();
    let all = check(pair.host(), &configured, CheckTarget::All(&known)).await.unwrap();
    assert_eq!(all.len(), 2, "{all:#?}");
    pair.run("postgres", "ALTER ROLE ctl_standby CREATEDB").await;
    let all = check(pair.host(), &configured, CheckTarget::All(&known)).await.unwrap();
    let privileged = all.iter().find(|found| found.rule == Rule::Attribute);
    let subject = privileged.map(|found| found.subject.as_str());
    assert_eq!(subject, Some("role ctl_standby: CREATEDB REPLICATION"), "{all:#?}");
}

/// Unsafe HBA rules. Each tuple is ("type database role", address, authentication method, expected finding).
const ODD_HBA_RULES: [(&str, &str, &str, &str); 8] = [
    ("hostssl {a} trusted", "10.1.0.0/16", "trust", "uses an insecure authentication method"),
    ("hostssl {a} hashed", "10.1.0.0/16", "md5", "uses an insecure authentication method"),
    ("host {a} clear", "10.1.0.0/16", "scram-sha-256", "allows connections without TLS"),
    ("hostssl {a} far", "0.0.0.0/0", "scram-sha-256", "allows any address"),
    ("hostssl {a} farther", "all", "scram-sha-256", "allows any address"),
    ("hostssl {a} all", "10.1.0.0/16", "scram-sha-256", "allows any role"),
    ("hostssl replication {a}_a", "10.1.0.0/16", "scram-sha-256", "allows replication"),
    ("local {a} {a}_a", "", "scram-sha-256", "allows Unix socket connections"),
];

#[tokio::test(flavor = "multi_thread")]
async fn unsafe_hba_rules_are_found_and_repaired_even_if_they_lock_the_agent_out() {
    let pair = TwoTenants::new().await;
    let data = &pair.bench.settings.data_dir;
    let hba = data.join("pg_hba.conf");
    let before = std::fs::read_to_string(&hba).unwrap();

    let mut lines = "nonsense\n".to_owned();
    let files = ["pg_hba.conf", "pg_ident.conf", "postgresql.conf"];
    let mut expected: BTreeSet<String> =
        files.map(|file| format!("{file} differs from what the agent wrote")).into();
    expected.insert("pg_hba.conf has lines that cannot be read".to_owned());
    for (target, from, how, why) in ODD_HBA_RULES {
        lines += &pair.named(&format!("{target} {from} {how}\n"));
        let address = from.split('/').next().unwrap();
        expected.insert(pair.named(&format!("{target} {address} {how}: {why}")));
    }
    std::fs::write(&hba, format!("{lines}{before}")).unwrap();
    for file in &files[1..] {
        let text = std::fs::read_to_string(data.join(file)).unwrap();
        std::fs::write(data.join(file), format!("{text}# mine\n")).unwrap();
    }
    let found = pair.audit().await;
    assert!(found.iter().all(|found| found.rule == Rule::Hba), "{found:#?}");
    let subjects: BTreeSet<String> = found.into_iter().map(|found| found.subject).collect();
    assert_eq!(subjects, expected);

    std::fs::write(&hba, "local all all reject\nhost all all all reject\n").unwrap();
    pair.run("postgres", "SELECT pg_reload_conf()").await;
    let until = Instant::now() + Duration::from_secs(30);
    while pair.host().server().control("postgres").await.is_ok() {
        assert!(Instant::now() < until, "the agent was not locked out");
    }
    assert_eq!(pair.host().config_files().foreign_files().await, files);
    repair::instance(&pair.a.hosting, &allowed(), &[Rule::Hba].into()).await.unwrap();
    assert_eq!(std::fs::read_to_string(&hba).unwrap(), before);
    let left = pair.audit().await;
    assert!(left.is_empty(), "{left:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_findings_of_one_tenant_do_not_hide_those_of_another() {
    let pair = TwoTenants::new().await;
    let mut known = pair.known().into_iter();
    let (noisy, hidden) = (known.next().unwrap(), known.next().unwrap());
    let heap = "DO $$ BEGIN FOR i IN 1..2001 LOOP EXECUTE format('CREATE ROLE s_%s IN ROLE {t}', i); END LOOP; END $$";
    pair.run("postgres", &heap.replace("{t}", noisy.as_str())).await;
    pair.run("postgres", &format!("CREATE ROLE behind IN ROLE {hidden}")).await;

    let found = pair.audit().await;
    let of = |tenant: &TenantId| {
        let is_of = |f: &&ObservedFinding| f.rule == Rule::Membership && f.tenant.as_ref() == Some(tenant);
        found.iter().filter(is_of).count()
    };
    assert_eq!((of(&noisy), of(&hidden)), (1999, 1), "findings are limited per tenant and in total");
    let again = pair.audit().await;
    assert!(found.iter().all(|one| again.contains(one)), "the next round reports different findings");
}

/// Checks the query plans of the isolation check. The test's new instance has no catalog statistics, so it chooses the
/// same plans as a busy instance whose statistics are outdated.
#[tokio::test(flavor = "multi_thread")]
async fn no_query_scans_all_roles_for_each_membership() {
    let pair = TwoTenants::new().await;
    let known = pair.known();
    for target in [CheckTarget::All(&known), CheckTarget::One(&pair.a.tenant.id)] {
        let plans = plans(pair.host(), &allowed(), target).await.unwrap();
        assert!(plans.iter().any(|(rule, _)| *rule == Rule::Membership));
        for (rule, plan) in plans {
            for inner in inner_sides(&plan) {
                // A nested loop may iterate over the values of one row, which is unavoidable. It must not iterate
                // over a table.
                let is_of_a_row = inner.contains("Function Scan") || inner.contains("Values Scan");
                assert!(is_of_a_row, "{rule:?}: {inner}\n{plan}");
            }
        }
    }
}

/// The inner side of each nested loop in a plan.
fn inner_sides(plan: &str) -> Vec<&str> {
    let lines: Vec<&str> = plan.lines().collect();
    let depth = |line: &str| line.find("->");
    let loops = lines.iter().enumerate().filter(|(_, line)| line.contains("Nested Loop"));
    let sides = loops.filter_map(|(at, line)| {
        let (own, rest) = (depth(line).map_or(-1, |depth| depth as isize), &lines[at + 1..]);
        let below = rest.iter().filter_map(|line| Some((depth(line)? as isize, *line)));
        let below: Vec<(isize, &str)> = below.take_while(|(depth, _)| *depth > own).collect();
        let first = below.first()?.0;
        below.iter().filter(|(depth, _)| *depth == first).nth(1).map(|(_, line)| *line)
    });
    sides.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn names_with_sql_in_them_break_no_check_or_repair() {
    let pair = TwoTenants::new().await;
    // The longest name that PostgreSQL allows.
    let odd = format!("{:z<60}", "x\"; DROP ROLE ctl_owner; --\u{1F600}");
    assert_eq!(odd.len(), 63);
    let quoted = odd.replace('"', "\"\"");
    pair.run("postgres", &format!("CREATE ROLE \"{quoted}\"")).await;
    pair.run("postgres", &pair.named(&format!("GRANT CONNECT ON DATABASE {{a}} TO \"{quoted}\""))).await;
    let found = pair.audit().await;
    let reported = found.iter().filter(|f| f.subject.contains("DROP ROLE"));
    assert_eq!(reported.count(), 2, "{found:#?}");
    repair::tenant(&pair.a.hosting, &allowed(), &pair.a.tenant.id, &REPAIRABLE.into(), None).await.unwrap();
    let left = pair.audit().await;
    assert_eq!(left.len(), 1, "{left:#?}");
    assert_eq!(left[0].rule, Rule::Unknown);
    // A tenant chooses the names of its schemas and tables.
    let inside = format!(
        "CREATE SCHEMA \"{quoted}\"; GRANT CREATE ON SCHEMA \"{quoted}\" TO PUBLIC; \
         CREATE TABLE \"{quoted}\".\"{quoted}\" ()"
    );
    pair.run(pair.a.tenant.id.as_str(), &inside).await;
    let found = pair.audit().await;
    let reported = found.iter().filter(|f| f.rule == Rule::Object && f.subject.contains("DROP ROLE"));
    assert_eq!(reported.count(), 2, "{found:#?}");
    pair.a.undo_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_reports_each_leak_and_changes_nothing() {
    let pair = TwoTenants::new().await;
    let leaks = [
        ("ALTER ROLE {a}_a CREATEDB", "CREATE DATABASE postgres", "ALTER ROLE {a}_a NOCREATEDB"),
        ("ALTER ROLE {a}_a CREATEROLE", "CREATE ROLE ctl_owner", "ALTER ROLE {a}_a NOCREATEROLE"),
        (
            "GRANT ALTER SYSTEM ON PARAMETER work_mem TO {a}_a",
            "ALTER SYSTEM",
            "REVOKE ALTER SYSTEM ON PARAMETER work_mem FROM {a}_a",
        ),
        (
            "GRANT CREATE ON DATABASE {a} TO {a}_a",
            "CREATE SCHEMA reeve_probe",
            "REVOKE CREATE ON DATABASE {a} FROM {a}_a",
        ),
        ("GRANT {a}_ddl TO {a}_a", "SET ROLE {a}_ddl", "REVOKE {a}_ddl FROM {a}_a"),
    ];
    for (given, way, taken) in leaks {
        pair.run("postgres", &pair.named(given)).await;
        let leak = pair.a.forward("probe").await.unwrap_err();
        // The probe checks the login's attributes before it runs any statement.
        let message = leak.to_string();
        assert!(leak.is_permanent() && leak.code() == "LEAK", "{given}: {leak}");
        assert!(
            message.contains(&pair.named(way)) || message.contains("too many privileges"),
            "{given}: {message}"
        );
        pair.run("postgres", &pair.named(taken)).await;
        let left = pair.audit().await;
        assert!(left.is_empty(), "{given}: {left:#?}");
    }
    // The probe is inconclusive if one of its statements fails for a reason other than missing privileges.
    let home = pair.a.tenant.id.as_str();
    pair.run(home, "ALTER SCHEMA public RENAME TO elsewhere").await;
    assert_eq!(pair.a.forward("probe").await.unwrap_err().code(), "INCONCLUSIVE");
    pair.run(home, "ALTER SCHEMA elsewhere RENAME TO public").await;
    // A tenant's own settings and functions do not affect the probe.
    let mut own =
        pair.host().as_tenant(&pair.a.tenant.id, RoleSuffix::A, &pair.a.login.password).await.unwrap();
    for sql in [
        "ALTER ROLE CURRENT_USER SET default_transaction_read_only = on",
        "ALTER ROLE CURRENT_USER SET search_path = public, pg_catalog",
    ] {
        sqlx::raw_sql(sql).execute(&mut own).await.unwrap();
    }
    pair.run(
        pair.a.tenant.id.as_str(),
        "CREATE FUNCTION public.pg_database_size(text) RETURNS bigint LANGUAGE sql AS 'SELECT 1::bigint'; \
         CREATE FUNCTION public.pg_create_physical_replication_slot(text) RETURNS text LANGUAGE sql AS 'SELECT $1'",
    )
    .await;
    pair.a.forward("probe").await.unwrap();

    // A superuser can run all of the probe's statements. Even then, the statements leave nothing behind.
    let database = pair.a.tenant.id.as_str();
    let before = pair.audit().await;
    let mut privileged = pair.host().server().control(database).await.unwrap();
    let refused = refused_statements(&mut privileged, database).await.unwrap();
    assert!(refused.is_empty(), "refused even to a superuser: {refused:#?}");
    drop(privileged);
    let until = Instant::now() + Duration::from_secs(30);
    // The session's temporary objects are dropped a moment after it ends.
    loop {
        let left = pair.audit().await;
        if left == before {
            break;
        }
        assert!(Instant::now() < until, "{left:#?}");
    }

    rounds_report_the_results_of_probes(&pair).await;
}

/// Runs the isolation loop, and checks that its rounds report the results of probes.
async fn rounds_report_the_results_of_probes(pair: &TwoTenants) {
    let a = &pair.a.tenant.id;
    let folder = tempfile::tempdir().unwrap();
    let executor = pair.executor(folder.path());
    let tenants = Arc::new(IdleTenants(pair.known()));
    let start_loop = |probes| {
        let plan = IsolationPlan { every: Duration::from_millis(100), probes, ..plan() };
        let checker = IsolationChecker::new(pair.host().clone(), plan, tenants.clone());
        let rounds = isolation_loop::run(checker.clone(), executor.clone(), tenants.clone());
        (checker, tokio::spawn(rounds))
    };
    let reports = |round: &RoundResult, rule: Rule, subject: &str| {
        let subject = pair.named(subject);
        let mut found = round.found.iter();
        found.any(|found| found.rule == rule && found.subject == subject)
    };

    // Start a loop that runs no probes of its own, so that any probe result must come from the step `probe`.
    let (checker, rounds) = start_loop(0);
    let scan = order(&pair.a, (1, "probe"), 1, Duration::from_secs(30));
    let scanned = perform(&executor, &scan).await.unwrap();
    assert_eq!(scanned.outcome(), Reported::Done, "{scanned:?}");
    until_reported(&checker, "the result of the step `probe`", |round| round.scope.probed.contains(a)).await;
    rounds.abort();

    // `pg_hba.conf` admits every role. Tenant b's login fails, because the registry returns tenant a's password.
    pair.bench.allow_all_tenants().await;
    let (checker, rounds) = start_loop(2);
    let leak = "tenant {a}: database postgres: the HBA rules allow the connection";
    until_reported(&checker, "a leak", |round| reports(round, Rule::Leak, leak)).await;
    let unproved = "tenant {b}: its isolation could not be verified";
    until_reported(&checker, "a failure to verify isolation", |round| {
        reports(round, Rule::Unproved, unproved)
    })
    .await;
    repair::instance(&pair.a.hosting, &allowed(), &[Rule::Hba].into()).await.unwrap();
    until_reported(&checker, "a repaired leak", |round| {
        round.scope.probed.contains(a) && !reports(round, Rule::Leak, leak)
    })
    .await;
    rounds.abort();
}

/// Acknowledges each round, as the registry does, until a round satisfies `is_expected`.
async fn until_reported(checker: &IsolationChecker, what: &str, is_expected: impl Fn(&RoundResult) -> bool) {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        while let Some(round) = checker.next_pending() {
            checker.acknowledged(round.number, true);
            if is_expected(&round) {
                return;
            }
        }
        assert!(Instant::now() < until, "{what} is not reported");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
