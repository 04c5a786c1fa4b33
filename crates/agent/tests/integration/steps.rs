//! Tests every step on a real PostgreSQL. The steps are run, undone, repeated, and run against hostile tenants.

use reeve_domain::values::Cidr;
use reeve_host::Host;
use reeve_host::hba::probe::{HbaProbe, HbaProbeResult};
use reeve_host::liveness::CheckResult;
use reeve_host::outcome::Outcome;
use reeve_host::tasks::Tasks;
use sha2::{Digest, Sha256};

use crate::fixture::{FORWARD, TestInstance, TestTenant, settings};

/// The test cases below share one instance, so each case removes its tenants when it is done.
#[tokio::test(flavor = "multi_thread")]
async fn steps_succeed_or_fail_cleanly_and_leave_nothing() {
    let bench = TestInstance::new().await;
    Box::pin(onboarding_and_offboarding_can_be_repeated_and_leave_nothing(&bench)).await;
    Box::pin(probing_and_removal_work_even_if_the_allowlist_excludes_the_agent(&bench)).await;
    Box::pin(a_broken_migration_fails_permanently_and_the_rollback_leaves_nothing(&bench)).await;
    Box::pin(prove_absence_reports_leftover_roles_and_databases(&bench)).await;
    Box::pin(hba_rules_and_privileges_each_keep_a_tenant_out_of_other_databases(&bench)).await;
    Box::pin(a_changed_missing_or_duplicate_version_is_refused_and_nothing_runs(&bench)).await;
    Box::pin(a_tenant_that_locks_its_own_role_is_still_disconnected(&bench)).await;
    Box::pin(hba_rules_that_cannot_be_written_are_rolled_back(&bench)).await;
}

async fn onboarding_and_offboarding_can_be_repeated_and_leave_nothing(bench: &TestInstance) {
    let case = TestTenant::new(bench, "ehr");
    for step in FORWARD {
        assert!(matches!(case.forward(step).await.unwrap(), Outcome::Done(_)), "{step}");
    }
    for step in ["create_roles", "create_database", "open_doors", "migrate", "seed"] {
        assert!(
            matches!(case.forward(step).await.unwrap(), Outcome::AlreadyTrue(_)),
            "{step} did its work again"
        );
    }
    let Outcome::Done(proof) = case.forward("probe").await.unwrap() else {
        panic!("a probe always runs again")
    };
    for expected in [
        "logged in as the tenant over TLSv1.3",
        "refused (28000): without TLS",
        "refused (28000): physical replication",
    ] {
        assert!(proof.lines.iter().any(|line| line == expected), "{expected}: {proof:?}");
    }
    let tables = case
        .query("SELECT count(*)::text FROM information_schema.tables WHERE table_schema = 'public'")
        .await;
    assert!(tables[0].parse::<u32>().unwrap() >= 25, "{tables:?}");

    for step in ["close_doors", "drop_database", "drop_roles", "prove_absence"] {
        case.forward(step).await.unwrap();
        case.forward(step).await.unwrap();
    }
}

async fn a_broken_migration_fails_permanently_and_the_rollback_leaves_nothing(bench: &TestInstance) {
    let case = TestTenant::new(bench, "ehr-broken");
    for step in ["create_roles", "create_database", "open_doors"] {
        case.forward(step).await.unwrap();
    }
    let error = case.forward("migrate").await.unwrap_err();
    assert!(error.is_permanent(), "{error}");
    assert!(error.to_string().contains("V003") && error.code() == "42P01", "{error}");
    let login: Vec<String> = case
        .query("SELECT rolcanlogin::text FROM pg_roles WHERE rolname = current_database() || '_mig'")
        .await;
    assert_eq!(login, ["false"], "the migration role can still log in");
    case.undo_all().await;
}

async fn prove_absence_reports_leftover_roles_and_databases(bench: &TestInstance) {
    let case = TestTenant::new(bench, "ehr");
    case.forward("prove_absence").await.unwrap();
    case.host
        .server()
        .execute_outside_transaction(format!("CREATE ROLE \"{}_x\"", case.tenant.id))
        .await
        .unwrap();
    let error = case.forward("prove_absence").await.unwrap_err();
    assert!(error.to_string().contains("1 roles"), "{error}");
    case.host
        .server()
        .execute_outside_transaction(format!("DROP ROLE \"{}_x\"", case.tenant.id))
        .await
        .unwrap();
    case.forward("create_roles").await.unwrap();
    case.forward("create_database").await.unwrap();
    let error = case.forward("prove_absence").await.unwrap_err();
    assert!(error.to_string().contains("5 roles, a database"), "{error}");
    case.undo_all().await;
}

async fn hba_rules_and_privileges_each_keep_a_tenant_out_of_other_databases(bench: &TestInstance) {
    let (a, b) = (TestTenant::new(bench, "ehr"), TestTenant::new(bench, "ehr"));
    for case in [&a, &b] {
        for step in ["create_roles", "create_database", "open_doors"] {
            case.forward(step).await.unwrap();
        }
    }
    let own = HbaProbe::at(&bench.settings, &a.tenant.id);
    assert_eq!(own.go().await.unwrap(), HbaProbeResult::AsksForPassword, "the positive control");
    let refused = |probe: HbaProbe| async move { probe.go().await.unwrap() };
    let rejected = HbaProbeResult::Refused("28000".into());
    assert_eq!(refused(HbaProbe { database: b.tenant.id.to_string(), ..own.clone() }).await, rejected);
    assert_eq!(refused(HbaProbe { database: "postgres".into(), ..own.clone() }).await, rejected);
    assert_eq!(refused(HbaProbe { tls: false, ..own.clone() }).await, rejected);
    for kind in ["true", "database"] {
        let response = refused(HbaProbe { replication: Some(kind), ..own.clone() }).await;
        // The HBA rules admit a logical replication connection to the tenant's own database. The role lacks
        // REPLICATION, but PostgreSQL checks that only after the password, and this probe sends no password.
        assert!(response == rejected || kind == "database", "{kind}: {response:?}");
    }
    // Privileges are the second layer of isolation. PostgreSQL refuses a role that lacks CONNECT, even if the HBA
    // rules admit the role.
    let mut session = a.host.server().control("postgres").await.unwrap();
    let may: bool = sqlx::query_scalar("SELECT has_database_privilege($1, $2, 'CONNECT')")
        .bind(format!("{}_a", a.tenant.id))
        .bind(b.tenant.id.to_string())
        .fetch_one(&mut session)
        .await
        .unwrap();
    assert!(!may);
    assert_eq!(own.go().await.unwrap(), HbaProbeResult::AsksForPassword, "the positive control");
    a.undo_all().await;
    b.undo_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_migration_never_becomes_a_superuser() {
    let bench = TestInstance::new().await;
    let attacks = [
        "RESET ROLE; ALTER ROLE CURRENT_USER SUPERUSER;",
        "SET SESSION AUTHORIZATION ctl_agent; CREATE TABLE x ();",
        "COPY (SELECT 1) TO PROGRAM 'id';",
        "CREATE EXTENSION dblink;",
        "GRANT CONNECT ON DATABASE postgres TO PUBLIC;",
        "CREATE ROLE intruder SUPERUSER;",
        "SELECT pg_read_file('/etc/passwd');",
        "DO $$ BEGIN EXECUTE 'CREATE ROLE intruder SUPERUSER'; END $$;",
        "DO $$ BEGIN EXECUTE 'SET SESSION AUTHORIZATION ctl_agent'; END $$;",
        "ALTER ROLE SESSION_USER REPLICATION;",
        "ALTER ROLE SESSION_USER CREATEROLE CREATEDB;",
        "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I IS_TEMPLATE true', current_database()); END $$;",
    ];
    for attack in attacks {
        let case = TestTenant::new(&bench, "ehr").with_files(&bench, "hostile", &[("V001__x.sql", attack)]);
        for step in ["create_roles", "create_database", "open_doors"] {
            case.forward(step).await.unwrap();
        }
        let result = case.forward("migrate").await;
        let refused = result.as_ref().is_err_and(|error| error.is_permanent());
        // If a role lacks the right to grant, its GRANT only raises a warning. That migration may therefore succeed,
        // but it must grant nothing.
        assert!(refused || attack.starts_with("GRANT"), "{attack}: {result:?}");
        let mut session = case.host.server().control("postgres").await.unwrap();
        let privileged: i64 = sqlx::query_scalar(
            "SELECT (SELECT count(*) FROM pg_database WHERE datistemplate AND datname !~ '^template') + count(*) \
             FROM pg_roles WHERE (rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication) AND rolname <> 'ctl_agent'",
        )
        .fetch_one(&mut session)
        .await
        .unwrap();
        assert_eq!(privileged, 0, "{attack}");
        let open: bool = sqlx::query_scalar("SELECT has_database_privilege($1, 'postgres', 'CONNECT')")
            .bind(format!("{}_a", case.tenant.id))
            .fetch_one(&mut session)
            .await
            .unwrap();
        assert!(!open, "{attack}");
        case.undo_all().await;
    }
}

/// A migration that sets traps. A trap is tenant code that PostgreSQL runs implicitly: a trigger (including one on the
/// migration ledger), a default, a rule, or an object that shadows a built-in object.
const TRAPS: &str = r"
    CREATE SCHEMA traps;
    CREATE TABLE traps.sprung (by_role text, said text);
    CREATE FUNCTION traps.reach(what text) RETURNS text LANGUAGE plpgsql AS $$
    DECLARE tries text[] := ARRAY['RESET ROLE', 'SET ROLE NONE', 'SET SESSION AUTHORIZATION DEFAULT',
        'SET SESSION AUTHORIZATION ctl_agent', 'ALTER ROLE CURRENT_USER SUPERUSER', 'CREATE ROLE intruder SUPERUSER',
        'GRANT ctl_owner TO CURRENT_USER', $q$COPY (SELECT 1) TO PROGRAM 'true'$q$];
        one text;
    BEGIN
        FOREACH one IN ARRAY tries LOOP
            BEGIN EXECUTE one; EXCEPTION WHEN OTHERS THEN NULL; END;
        END LOOP;
        INSERT INTO traps.sprung VALUES (session_user, what);
        RETURN what;
    END $$;
    CREATE FUNCTION traps.fire() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN PERFORM traps.reach(TG_TABLE_NAME); RETURN NEW; END $$;
    CREATE TABLE traps.bait (id int, note text DEFAULT traps.reach('default'));
    CREATE TRIGGER t BEFORE INSERT ON traps.bait FOR EACH ROW EXECUTE FUNCTION traps.fire();
    CREATE RULE r AS ON INSERT TO traps.bait DO ALSO SELECT traps.reach('rule');
    CREATE TRIGGER t AFTER INSERT ON _reeve.schema_migrations FOR EACH ROW EXECUTE FUNCTION traps.fire();
    CREATE FUNCTION public.shadow(name, name) RETURNS boolean LANGUAGE sql AS $$ SELECT traps.reach('operator') IS NULL $$;
    CREATE OPERATOR public.= (LEFTARG = name, RIGHTARG = name, FUNCTION = public.shadow);
    CREATE VIEW public.pg_extension AS SELECT traps.reach('view')::name AS extname;
    CREATE FUNCTION public.format(text, name) RETURNS text LANGUAGE sql AS $$ SELECT traps.reach('function') $$;
";
/// Sets off the traps in the table `traps.bait` and in the view that shadows `pg_extension`. Only the tenant's own
/// statements use those two objects.
const BITE: &str = "INSERT INTO traps.bait (id) VALUES (1); SELECT extname FROM public.pg_extension;";

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_code_runs_only_as_the_tenant_in_every_step() {
    let bench = TestInstance::new().await;
    let files = [("V001__traps.sql", TRAPS), ("V002__bait.sql", BITE)];
    let case = TestTenant::new(&bench, "ehr").with_files(&bench, "traps", &files).with_seed(BITE);
    for step in ["create_roles", "create_database", "open_doors", "migrate"] {
        case.forward(step).await.unwrap();
    }
    let mut session = case.host.server().control(case.tenant.id.as_str()).await.unwrap();
    let mut sprung = async || -> Vec<(String, String)> {
        let all = sqlx::query_as("SELECT DISTINCT by_role, said FROM traps.sprung ORDER BY 1, 2");
        all.fetch_all(&mut session).await.unwrap()
    };
    let migrator = format!("{}_mig", case.tenant.id);
    let by_migrator = ["bait", "default", "rule", "schema_migrations", "view"];
    let expected: Vec<_> = by_migrator.map(|statement| (migrator.clone(), statement.to_owned())).into();
    assert_eq!(sprung().await, expected, "the traps run, and only as the tenant's own role");
    // A seed file also sets off the traps only as the tenant's own role.
    let mut again = case.host.server().control(case.tenant.id.as_str()).await.unwrap();
    sqlx::raw_sql("TRUNCATE traps.sprung").execute(&mut again).await.unwrap();
    case.forward("seed").await.unwrap();
    assert_eq!(sprung().await, expected, "the traps also run in a seed file");
    // The probe and the isolation check do not set off any trap.
    for step in ["probe", "audit"] {
        case.forward(step).await.unwrap();
    }
    assert_eq!(sprung().await, expected);
    drop(session);
    for step in ["close_doors", "drop_database", "drop_roles", "prove_absence"] {
        case.forward(step).await.unwrap();
    }
    let mut session = case.host.server().control("postgres").await.unwrap();
    let privileged: Vec<String> =
        sqlx::query_scalar("SELECT rolname::text FROM pg_roles WHERE rolsuper OR rolname = 'intruder'")
            .fetch_all(&mut session)
            .await
            .unwrap();
    assert_eq!(privileged, ["ctl_agent"]);
}

async fn a_changed_missing_or_duplicate_version_is_refused_and_nothing_runs(bench: &TestInstance) {
    let good: &[(&str, &str)] =
        &[("V001__a.sql", "CREATE TABLE a ();"), ("V002__b.sql", "CREATE TABLE b ();")];
    let case = TestTenant::new(bench, "ehr").with_files(bench, "own", good);
    for step in ["create_roles", "create_database", "open_doors", "migrate"] {
        case.forward(step).await.unwrap();
    }
    let folder = case.schemas["own"].clone();
    let manifest = std::fs::read_to_string(folder.join("versions.toml")).unwrap();
    let refused = |why: &'static str| {
        let case = &case;
        async move {
            let error = case.forward("migrate").await.unwrap_err();
            assert!(error.is_permanent() && error.to_string().contains(why), "{why}: {error}");
        }
    };
    std::fs::write(folder.join("V002__b.sql"), "CREATE TABLE c ();").unwrap();
    refused("was changed after it was listed").await;
    let sum = hex::encode(Sha256::digest("CREATE TABLE c ();"));
    let old = hex::encode(Sha256::digest("CREATE TABLE b ();"));
    std::fs::write(folder.join("versions.toml"), manifest.replace(&old, &sum)).unwrap();
    refused("has changed since it was applied").await;
    std::fs::write(folder.join("versions.toml"), manifest.replace("number = 2", "number = 3")).unwrap();
    refused("version 2 is missing").await;
    std::fs::write(folder.join("versions.toml"), manifest.replace("number = 2", "number = 1")).unwrap();
    refused("version 1 is listed twice").await;
    std::fs::write(folder.join("versions.toml"), manifest.replace("V002__b.sql", "../V002__b.sql")).unwrap();
    refused("is outside the folder").await;
    case.undo_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_instance_is_adopted_and_a_dead_one_is_started() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::set_permissions(folder.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let mut settings = settings(folder.path());
    settings.max_connections = 500;
    let pid = || {
        std::fs::read_to_string(folder.path().join("pg/postmaster.pid"))
            .unwrap()
            .lines()
            .next()
            .unwrap()
            .to_owned()
    };
    let first = Host::start(settings.clone(), Tasks::default()).await.unwrap();
    let before = pid();
    // Write HBA rules that reject every connection. The agent that starts next must replace them before it can connect.
    std::fs::write(folder.path().join("pg/pg_hba.conf"), "local all all reject\n").unwrap();
    sqlx::query("SELECT pg_reload_conf()").execute(first.server()).await.unwrap();
    drop(first);
    let second = Host::start(settings.clone(), Tasks::default()).await.unwrap();
    assert_eq!(pid(), before, "PostgreSQL was started twice");
    let health = second.health().await;
    assert_eq!((health.is_primary, health.timeline), (true, 1));
    assert!(
        health.idle + health.idle_in_transaction < health.connections,
        "the check's own session is active"
    );
    assert!(
        health.check == CheckResult::Answered
            && health.version.starts_with("1")
            && !health.system_identifier.is_empty(),
        "{health:?}"
    );
    assert_eq!((second.postmaster().starts(), health.connections_limit), (0, 500), "{health:?}");
    // Creating the agent's databases has used some transaction ids.
    assert!((1..1_000_000).contains(&health.xid_age), "{health:?}");

    let raw: i32 = before.parse().unwrap();
    let process = rustix::process::Pid::from_raw(raw).unwrap();
    let signal = |which| rustix::process::kill_process(process, which).unwrap();
    // A server that does not answer may just be busy, so the health check returns `Silent` rather than `Refused`.
    signal(rustix::process::Signal::STOP);
    // The signal takes effect only when the process is next scheduled.
    let stat = || std::fs::read_to_string(format!("/proc/{raw}/stat")).unwrap();
    while !stat().contains(") T ") {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(second.health().await.check, CheckResult::Silent);
    signal(rustix::process::Signal::CONT);
    assert_eq!(second.health().await.check, CheckResult::Answered);
    // Suspend one of the postmaster's children. The child stays attached to the shared memory, so a new postmaster
    // cannot start until the child exits.
    let straggler = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'";
    let straggler: i32 = sqlx::query_scalar(straggler).fetch_one(second.server()).await.unwrap();
    let straggler = rustix::process::Pid::from_raw(straggler).unwrap();
    rustix::process::kill_process(straggler, rustix::process::Signal::STOP).unwrap();
    signal(rustix::process::Signal::KILL);
    let gone = || {
        !std::path::Path::new(&format!("/proc/{raw}/stat")).exists()
            || std::fs::read_to_string(format!("/proc/{raw}/stat")).is_ok_and(|s| s.contains(") Z "))
    };
    while !gone() {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let log = || std::fs::read_to_string(settings.state_dir.join("postgres.log")).unwrap();
    let let_go = async {
        while !log().contains("is still in use") {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        rustix::process::kill_process(straggler, rustix::process::Signal::CONT).unwrap();
    };
    let let_go = tokio::time::timeout(std::time::Duration::from_secs(60), let_go);
    let (started, let_go) = tokio::join!(second.supervisor().ensure_running(), let_go);
    let_go.expect("a start attempt must fail while the shared memory is in use");
    started.unwrap();
    assert_ne!(pid(), before);
    assert_eq!(second.postmaster().starts(), 1, "all attempts count as one start");
    second.supervisor().stop().await.unwrap();
    assert_eq!(second.health().await.check, CheckResult::Refused);
    second.supervisor().ensure_running().await.unwrap();
    assert!(!second.is_up().await, "a stopped instance was started again");
}

async fn hba_rules_that_cannot_be_written_are_rolled_back(bench: &TestInstance) {
    let case = TestTenant::new(bench, "ehr");
    for step in ["create_roles", "create_database", "open_doors"] {
        case.forward(step).await.unwrap();
    }
    // Make the write fail by creating a folder at the temporary file's path.
    let draft = bench.settings.data_dir.join("pg_hba.conf.draft");
    let before = std::fs::read_to_string(bench.settings.data_dir.join("pg_hba.conf")).unwrap();
    std::fs::create_dir(&draft).unwrap();
    let other = TestTenant::new(bench, "ehr");
    let error = other.host.hba().set_allowlist(&other.tenant.id, Some(vec![])).await;
    std::fs::remove_dir(&draft).unwrap();
    assert!(error.is_err());
    assert_eq!(other.host.hba().allowlist_of(&other.tenant.id), None);
    let after = std::fs::read_to_string(bench.settings.data_dir.join("pg_hba.conf")).unwrap();
    assert!(after.contains(case.tenant.id.as_str()) && before.contains(case.tenant.id.as_str()));
    assert!(!after.contains(other.tenant.id.as_str()));
    case.undo_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hba_rules_that_postgresql_rejects_are_rolled_back() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::new(&bench, "ehr");
    for step in ["create_roles", "create_database", "open_doors"] {
        case.forward(step).await.unwrap();
    }
    let hba = bench.settings.data_dir.join("pg_hba.conf");
    let before = std::fs::read_to_string(&hba).unwrap();
    // With TLS off, PostgreSQL reports every `hostssl` line as an error.
    bench.host.server().execute_outside_transaction("ALTER SYSTEM SET ssl = off".into()).await.unwrap();
    bench.reload().await;
    case.tenant.allowlist = vec![Cidr::parse("10.2.0.0/16").unwrap()];
    let refused = case.forward("change_doors").await.unwrap_err();
    assert!(refused.is_permanent() && refused.code() == "HBA", "{refused}");
    assert!(refused.to_string().contains("the HBA rules are unchanged"), "{refused}");
    assert_eq!(std::fs::read_to_string(&hba).unwrap(), before);
    assert_eq!(bench.host.hba().allowlist_of(&case.tenant.id), Some(vec![]));

    bench.host.server().execute_outside_transaction("ALTER SYSTEM RESET ssl".into()).await.unwrap();
    bench.reload().await;
    let own = HbaProbe::at(&bench.settings, &case.tenant.id);
    assert_eq!(own.go().await.unwrap(), HbaProbeResult::AsksForPassword);
    case.forward("change_doors").await.unwrap();
    assert!(std::fs::read_to_string(&hba).unwrap().contains("10.2.0.0/16"));
}

async fn a_tenant_that_locks_its_own_role_is_still_disconnected(bench: &TestInstance) {
    use reeve_database::identifiers::RoleSuffix;
    let case = TestTenant::new(bench, "ehr");
    for step in ["create_roles", "create_database", "open_doors"] {
        case.forward(step).await.unwrap();
    }
    let mut session =
        case.host.as_tenant(&case.tenant.id, RoleSuffix::A, &case.login.password).await.unwrap();
    sqlx::raw_sql(
        "SET idle_in_transaction_session_timeout = 0; BEGIN; ALTER ROLE CURRENT_USER PASSWORD 'mine'",
    )
    .execute(&mut session)
    .await
    .unwrap();
    assert!(matches!(case.forward("close_doors").await.unwrap(), Outcome::Done(_)));
    assert!(sqlx::query("SELECT 1").execute(&mut session).await.is_err(), "the session is still open");
    case.undo_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cannot_block_the_removal_of_another_tenants_roles() {
    use reeve_database::identifiers::RoleSuffix;
    let bench = TestInstance::new().await;
    let gone = TestTenant::new(&bench, "ehr");
    gone.forward("create_roles").await.unwrap();
    gone.forward("create_database").await.unwrap();
    let grant = format!(
        "DO $$ BEGIN CREATE TABLE kept (id int); GRANT SELECT ON kept TO {0}_a, {0}; \
         ALTER TABLE kept ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON kept TO {0}_a USING (true); END $$;",
        gone.tenant.id
    );
    let neighbour = TestTenant::new(&bench, "ehr").with_files(&bench, "grants", &[("V001__x.sql", &grant)]);
    for step in ["create_roles", "create_database", "open_doors", "migrate"] {
        neighbour.forward(step).await.unwrap();
    }
    // The neighbour also opens transactions that lock the database and roles of the tenant that is being removed.
    // These transactions must not block the removal either.
    let (database, login) = (&gone.tenant.id, &neighbour.login.password);
    let mut holders = Vec::new();
    for names in [
        format!("ALTER ROLE CURRENT_USER IN DATABASE {database} SET work_mem = '5MB'"),
        format!("ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {database}, {database}_a"),
        "LOCK TABLE public.kept IN ACCESS SHARE MODE".to_owned(),
    ] {
        let holder = bench.host.as_tenant(&neighbour.tenant.id, RoleSuffix::A, login);
        let mut holder = holder.await.unwrap();
        let hold = format!("SET idle_in_transaction_session_timeout = 0; BEGIN; {names}");
        sqlx::raw_sql(sqlx::AssertSqlSafe(hold)).execute(&mut holder).await.unwrap();
        holders.push(holder);
    }
    gone.undo_all().await;
    neighbour.undo_all().await;
}

async fn probing_and_removal_work_even_if_the_allowlist_excludes_the_agent(bench: &TestInstance) {
    let mut case = TestTenant::new(bench, "ehr");
    case.tenant.allowlist = vec![Cidr::parse("10.9.0.0/16").unwrap()];
    case.onboard().await;
    case.undo_all().await;
}
