//! Tests the target side of an online move: the steps `admit_changes` and `finish_copy`, and the login that writes to
//! the copy between those two steps.

use std::collections::BTreeSet;

use reeve_agent::checks::isolation::rules;
use reeve_agent::repair;
use reeve_agent::steps::Context;
use reeve_database::Error;
use reeve_database::backup::side::SideDatabase;
use reeve_database::isolation::CheckTarget;
use reeve_database::online::apply::{self, Applier};
use reeve_database::scram::{random_password, verifier};
use reeve_domain::tenant::isolation::Rule;
use reeve_host::outcome::Outcome;
use reeve_proto::v1::step_order::Input;
use reeve_proto::v1::{AdmitChanges, FinishCopy};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection};

use crate::fixture::{self, TestInstance, TestTenant};

/// A materialized view that is hard to refresh. Its index calls `outer_one`, which calls `inner_one` without a schema
/// name. PostgreSQL 17 and later restrict `search_path` during a refresh, so `outer_one` then cannot find `inner_one`.
const SCHEMA: &str = "SET search_path = public; CREATE TABLE t (n int);
    CREATE FUNCTION inner_one(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
    CREATE FUNCTION outer_one(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN inner_one($1); END';
    CREATE MATERIALIZED VIEW stale AS TABLE t; CREATE UNIQUE INDEX ON stale (outer_one(n))";
const STATE: &str = "SELECT concat_ws(' ', (TABLE public.stale), pg_get_viewdef('public.stale') ~ 'FROM public.t;', \
    (SELECT count(*) FROM pg_namespace WHERE nspname ~ '_new_|_reeve_move'), \
    (SELECT count(*) FROM pg_roles WHERE rolname ~ '_new_'), \
    (SELECT count(proconfig) FROM pg_proc WHERE proname = 'outer_one'))";

async fn run(session: &mut PgConnection, sql: &str) {
    let script = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
    script.execute(session).await.unwrap();
}

async fn step(case: &TestTenant, name: &str, input: &Input) -> Result<Outcome, Error> {
    let context = Context { input: Some(input), ..case.context() };
    fixture::forward(name, &context).await
}

async fn findings(case: &TestTenant) -> Vec<String> {
    let known = BTreeSet::from([case.tenant.id.clone()]);
    let found = rules::check(&case.hosting, &case.allowed, CheckTarget::All(&known)).await;
    found.unwrap().into_iter().map(|one| one.subject).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn writing_to_a_copy_needs_a_certificate_and_finishing_it_fills_materialized_views() {
    let bench = TestInstance::new().await;
    let case = TestTenant::onboarded(&bench).await;
    let (server, tenant, tls) = (case.host.server(), &case.tenant.id, &bench.settings.tls);
    let (name, password) = (format!("{tenant}_new_0123456789abcdef"), random_password());
    let side = SideDatabase::new(server, tenant, &name).unwrap();
    let loader = side.create(&case.tenant).await.unwrap();
    run(&mut loader.session().await.unwrap(), SCHEMA).await;
    side.drop_login().await.unwrap();
    side.mark_ready().await.unwrap();
    let admit = Input::AdmitChanges(AdmitChanges {
        database: name.clone(),
        verifier: verifier(&password),
        start_lsn: 7,
        streams: Vec::new(),
    });
    step(&case, "admit_changes", &admit).await.unwrap();

    let without_certificate = PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(bench.settings.port)
        .username(&name)
        .password(&password)
        .database(&name)
        .ssl_mode(PgSslMode::VerifyFull)
        .ssl_root_cert(&tls.ca);
    let options = without_certificate.clone().ssl_client_cert(&tls.agent_cert).ssl_client_key(&tls.agent_key);
    for refused in [without_certificate, options.clone().database(tenant.as_str())] {
        assert_eq!(Error::from(refused.connect().await.unwrap_err()).code(), "28000");
    }
    let mut applier = Applier::open(options.clone()).await.unwrap();
    assert_eq!(findings(&case).await, [""; 0]);
    let repaired = BTreeSet::from([Rule::Login, Rule::Session, Rule::RoleSetting, Rule::Grant]);
    repair::tenant(&case.hosting, &case.allowed, tenant, &repaired, None).await.unwrap();
    assert_eq!(applier.flush(8).await.unwrap(), 8);
    let mut admin = server.control("postgres").await.unwrap();
    for (grant, undo) in [
        ("ALTER ROLE {} CREATEDB", "ALTER ROLE {} NOCREATEDB"),
        ("ALTER ROLE {} SET work_mem = 1024", "ALTER ROLE {} RESET work_mem"),
        ("GRANT pg_monitor TO ctl_move", "REVOKE pg_monitor FROM ctl_move"),
    ] {
        run(&mut admin, &grant.replace("{}", &name)).await;
        assert!(!findings(&case).await.is_empty(), "{grant}");
        run(&mut admin, &undo.replace("{}", &name)).await;
    }

    // The test puts the view's rows into a staging table. `finish_copy` loads them by temporarily replacing the
    // view's query. The first attempt fails during that load, because its duplicate rows violate the view's unique
    // index.
    let finish = Input::FinishCopy(FinishCopy {
        database: name.clone(),
        keep_as: format!("{tenant}_old_0123456789abcdef"),
        streams: Vec::new(),
    });
    for (rows, succeeds) in [("(5), (5)", false), ("(5)", true)] {
        step(&case, "admit_changes", &admit).await.unwrap();
        let mut applier = Applier::open(options.clone()).await.unwrap();
        let session = applier.begin().await.unwrap();
        let table = apply::stage_view(session, "public.stale").await.unwrap();
        run(session, &format!("INSERT INTO {table} VALUES {rows}")).await;
        applier.complete(&[]).await.unwrap();
        let finished = step(&case, "finish_copy", &finish).await;
        assert_eq!(finished.is_ok(), succeeds, "{finished:?}");
    }
    step(&case, "finish_copy", &finish).await.unwrap();
    let mut session = server.control(tenant.as_str()).await.unwrap();
    let state: String = sqlx::query_scalar(STATE).fetch_one(&mut session).await.unwrap();
    assert_eq!(state, "5 t 0 0 0");
    assert_eq!(findings(&case).await, [""; 0]);
}
