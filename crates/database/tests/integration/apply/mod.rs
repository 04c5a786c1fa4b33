//! Tests the target side of a move: applying the source's `pgoutput` messages to a copy, and finishing that copy.

mod cases;

use std::time::{Duration, Instant};

use reeve_database::backup::side::SideDatabase;
use reeve_database::cdc::value::SETTINGS;
use reeve_database::isolation::{self, AllowedObjects, CheckTarget, shared_catalogs};
use reeve_database::online::apply::{self, Applier, DIVERGED};
use reeve_database::online::login::{self, Route};
use reeve_database::online::{finish, position};
use reeve_database::progress::Progress;
use reeve_database::scram::{quick_verifier, random_password};
use reeve_database::{Capability, Error};
use reeve_proto::v1::ReplicaIdentity;
use sqlx::PgConnection;
use sqlx::postgres::PgConnectOptions;

use self::cases::{CASES, FORCED_ROW_SECURITY};
use crate::fixture::{ADMIN, Account, Postgres, Tenant, assert_missing, run};

const COMMON: &str = "CREATE EXTENSION citext SCHEMA public; \
    CREATE FUNCTION public.large(int) RETURNS text LANGUAGE sql \
    AS 'SELECT string_agg(md5(n || ''/'' || $1), '''') FROM generate_series(1, 400) n'";
const CHANGES: &str = "SELECT data FROM pg_logical_slot_get_binary_changes('test', NULL, NULL, \
    'proto_version', '1', 'publication_names', 'test')";
/// Selects one line per table, with a count and a hash of its rows. It also selects one line per trigger, rule and
/// constraint, because the applier turns these off for a while.
const CONTENTS: &str = "WITH ours AS (SELECT oid FROM pg_namespace WHERE nspname !~ '^(pg_|_reeve|information_schema)') \
    SELECT oid::regclass || ' ' || query_to_xml(format('SELECT count(*), md5(string_agg(line, '' '' ORDER BY line)) \
        FROM (SELECT ROW(t.*)::text COLLATE \"C\" AS line FROM ONLY %s t) lines', oid::regclass), false, true, '') \
    FROM pg_class WHERE relkind = 'r' AND relnamespace IN (TABLE ours) \
    UNION ALL SELECT concat_ws(' ', tgrelid::regclass, tgname, tgenabled) FROM pg_trigger WHERE NOT tgisinternal \
    UNION ALL SELECT concat_ws(' ', ev_class::regclass, rulename, ev_enabled) FROM pg_rewrite WHERE oid >= 16384 \
    UNION ALL SELECT concat_ws(' ', connamespace::regnamespace, conname, pg_get_constraintdef(oid), \
        obj_description(oid, 'pg_constraint')) FROM pg_constraint WHERE connamespace IN (TABLE ours) ORDER BY 1";

as_both_accounts!(
    every_kind_of_table_stays_equal,
    finishing_needs_a_complete_copy_and_removes_temporary_objects,
);

/// A source database and its copy, on one server.
struct Pair {
    tenant: Tenant,
    name: String,
    /// The superuser's sessions.
    source: PgConnection,
    copy: PgConnection,
    /// The connection options of the move's temporary login.
    options: PgConnectOptions,
}

impl Pair {
    /// `tables` is SQL that runs in both databases, as the tenant's owner role.
    async fn new(postgres: &Postgres, tables: &str) -> Pair {
        let (server, tenant) = (&postgres.server, postgres.tenant().await);
        let (id, password) = (&tenant.spec.id, random_password());
        let name = format!("{id}_new_0123456789abcdef");
        let side = SideDatabase::new(server, id, &name).unwrap();
        side.create(&tenant.spec).await.unwrap();
        side.drop_login().await.unwrap();
        side.mark_ready().await.unwrap();
        let mut source = postgres.operator.control(id.as_str()).await.unwrap();
        let mut copy = postgres.operator.control(&name).await.unwrap();
        let tables = tables.replace("{tenant}", id.as_str());
        let settings = SETTINGS.map(|(name, value)| format!("SELECT set_config('{name}', '{value}', false)"));
        for session in [&mut source, &mut copy] {
            let script =
                format!("SET ROLE {id}_ddl; SET search_path = public; {COMMON}; {tables}; RESET ROLE");
            run(session, &script).await.unwrap();
            run(session, &settings.join(";")).await.unwrap();
        }
        let generated = match server.connector().major >= 18 {
            true => "WITH (publish_generated_columns = stored)",
            false => "",
        };
        let publish = format!("CREATE PUBLICATION test FOR ALL TABLES {generated}");
        run(&mut source, &publish).await.unwrap();
        let slot = "SELECT (lsn - '0/0')::text FROM pg_create_logical_replication_slot('test', 'pgoutput')";
        let lsn = run(&mut source, slot).await.unwrap()[0].parse().unwrap();

        let verifier = quick_verifier(&password);
        if !postgres.is_superuser {
            let refused = login::create(&side, &verifier, lsn, Route::Network).await;
            assert_missing(Capability::ReplicationRole, refused);
            let grant = format!("GRANT SET ON PARAMETER session_replication_role TO {ADMIN}");
            postgres.as_operator(&grant).await;
            server.remeasure().await.unwrap();
        }
        let refused = login::create(&side, "plain text", lsn, Route::Network).await;
        assert_eq!(refused.unwrap_err().code(), "BAD_ORDER");
        // The second call must not overwrite the LSN that the first call stored.
        for lsn in [lsn, u64::MAX >> 1] {
            login::create(&side, &verifier, lsn, Route::Network).await.unwrap();
        }
        let hostile = [
            "statement_timeout = 1",
            "idle_session_timeout = 1",
            "idle_in_transaction_session_timeout = 1",
            "IntervalStyle = sql_standard",
            "DateStyle = 'SQL, DMY'",
            "xmloption = document",
        ];
        let hostile = hostile.map(|setting| format!("ALTER DATABASE {name} SET {setting}"));
        postgres.as_operator(&hostile.join(";")).await;
        let options = match server.is_shared() {
            true => server.bulk_options(&name, &name),
            false => PgConnectOptions::new_without_pgpass()
                .socket(server.bulk_options(&name, &name).get_socket().unwrap())
                .port(server.connector().port)
                .username(&name)
                .database(&name),
        };
        Pair { options: options.password(&password), tenant, name, source, copy }
    }

    async fn applier(&self) -> Applier {
        Applier::open(self.options.clone()).await.unwrap()
    }

    async fn change(&mut self, schema: &str, sql: &str) {
        let script = format!("SET LOCAL search_path = {schema}, public; {sql}");
        let result = run(&mut self.source, &script).await;
        result.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// The messages that the source has sent since the last call.
    async fn messages(&mut self) -> Vec<Vec<u8>> {
        sqlx::query_scalar(CHANGES).fetch_all(&mut self.source).await.unwrap()
    }

    async fn catch_up(&mut self, applier: &mut Applier) -> Result<u64, Error> {
        push(applier, &self.messages().await).await?;
        applier.flush(0).await
    }

    async fn assert_equal(&mut self) {
        let source = run(&mut self.source, CONTENTS).await.unwrap();
        let copy = run(&mut self.copy, CONTENTS).await.unwrap();
        let missing: Vec<_> = source.iter().filter(|line| !copy.contains(line)).collect();
        assert!(!source.is_empty() && source == copy, "the copy lacks {missing:#?}");
    }
}

async fn push(applier: &mut Applier, messages: &[Vec<u8>]) -> Result<(), Error> {
    for message in messages {
        applier.push(message.clone().into()).await?;
    }
    Ok(())
}

async fn every_kind_of_table_stays_equal(postgres: &Postgres) {
    let forced = postgres.is_superuser.then_some(&FORCED_ROW_SECURITY);
    // Each case runs twice. In the first run, the applier commits after each change. In the second, it commits only
    // after the last change.
    let runs = CASES.iter().chain(forced).flat_map(|case| {
        [true, false].map(|commits_each| (case, format!("{}_{commits_each}", case.name), commits_each))
    });
    let runs: Vec<_> = runs.collect();
    let tables = runs.iter().map(|(case, schema, _)| {
        format!("CREATE SCHEMA {schema}; SET search_path = {schema}, public; {}", case.tables)
    });
    let mut pair = Pair::new(postgres, &tables.collect::<Vec<_>>().join(";")).await;
    let mut applier = pair.applier().await;
    for (case, schema, commits_each) in &runs {
        for (number, change) in case.changes.iter().enumerate() {
            pair.change(schema, change).await;
            if *commits_each || number + 1 == case.changes.len() {
                let applied = pair.catch_up(&mut applier).await;
                applied.unwrap_or_else(|error| panic!("{schema}: {change}: {error}"));
            }
        }
    }
    pair.assert_equal().await;

    let (server, allowed) = (&postgres.server, AllowedObjects::default());
    let mut session = isolation::begin(server).await.unwrap();
    let target = CheckTarget::One(&pair.tenant.spec.id);
    let found = shared_catalogs::check(server, &mut session, &allowed, target).await;
    let login = format!("role {}", pair.name);
    for finding in found.unwrap() {
        assert!(!finding.subject.contains(&login), "{}", finding.subject);
    }
}

#[tokio::test]
async fn a_change_is_applied_once_and_only_by_the_latest_applier() {
    let postgres = Postgres::start(Account::Superuser).await;
    let mut pair = Pair::new(&postgres, "CREATE TABLE log (n int)").await;
    let mut first = pair.applier().await;
    let start = first.position();
    pair.change("public", "INSERT INTO log VALUES (1)").await;
    let mut messages = pair.messages().await;
    let (commit, rest) = messages.split_last().unwrap();
    push(&mut first, rest).await.unwrap();
    assert!(!first.is_between_transactions());
    assert_eq!(first.flush(start + 1).await.unwrap(), start);
    first.push(commit.clone().into()).await.unwrap();
    let stored = first.flush(0).await.unwrap();
    assert!(stored > start);

    let mut second = pair.applier().await;
    assert_eq!(second.position(), stored);
    pair.change("public", "INSERT INTO log VALUES (2)").await;
    messages.extend(pair.messages().await);
    push(&mut first, &messages).await.unwrap();
    assert!(!first.flush(0).await.unwrap_err().is_permanent());
    push(&mut second, &messages).await.unwrap();
    let stored = second.flush(0).await.unwrap();
    assert_eq!(second.rows(), 1);
    pair.assert_equal().await;

    assert_eq!(second.flush(stored + 8).await.unwrap(), stored + 8);
    let mut session = login::connect(&pair.options).await.unwrap();
    assert_eq!(position::read(&mut session).await.unwrap().lsn, stored + 8);
    // A replaced applier is refused even if its session was not terminated.
    run(&mut session, "UPDATE _reeve_move.position SET token = 'another'").await.unwrap();
    pair.change("public", "INSERT INTO log VALUES (3)").await;
    let error = pair.catch_up(&mut second).await.unwrap_err();
    assert!(error.to_string().contains("taken the copy over"), "{error}");
    assert_eq!(run(&mut pair.copy, "SELECT count(*)::text FROM public.log").await.unwrap(), ["2"]);
}

#[tokio::test]
async fn a_change_that_does_not_fit_the_copy_fails_without_quoting_a_value() {
    let postgres = Postgres::start(Account::Superuser).await;
    let tables = "CREATE TABLE t (id text PRIMARY KEY, v int); INSERT INTO t SELECT 'secret' || n, 0 FROM generate_series(1, 3) n; \
        CREATE TABLE keyless AS TABLE t; ALTER TABLE keyless REPLICA IDENTITY FULL; CREATE TABLE other (v text)";
    let mut pair = Pair::new(&postgres, tables).await;
    let damage = "DELETE FROM public.t; DELETE FROM public.keyless WHERE id = 'secret1'; \
        INSERT INTO public.t VALUES ('secret9', 0); ALTER TABLE public.other ALTER v TYPE int USING 0";
    run(&mut pair.copy, damage).await.unwrap();
    for (change, code) in [
        ("UPDATE t SET v = 1 WHERE id = 'secret1'", DIVERGED),
        ("DELETE FROM t WHERE id = 'secret2'", DIVERGED),
        ("UPDATE t SET id = 'secret4' WHERE id = 'secret3'", DIVERGED),
        ("INSERT INTO t VALUES ('secret9', 1)", DIVERGED),
        ("UPDATE keyless SET v = 1", DIVERGED),
        ("INSERT INTO other VALUES ('secret')", "22P02"),
        ("ALTER TABLE t ADD w int; INSERT INTO t VALUES ('secret')", "SCHEMA_CHANGED_DURING_MOVE"),
        ("CREATE TABLE new AS SELECT 'secret'", "SCHEMA_CHANGED_DURING_MOVE"),
    ] {
        let mut applier = pair.applier().await;
        let before = applier.position();
        pair.change("public", change).await;
        let error = pair.catch_up(&mut applier).await.unwrap_err();
        let message = error.to_string();
        assert_eq!((error.code(), error.is_permanent()), (code, true), "{change}: {message}");
        assert!(message.contains("table public.") && !message.contains("secret"), "{message}");
        assert!(!matches!(applier.flush(u64::MAX >> 1).await, Ok(stored) if stored != before));
        assert_eq!(pair.applier().await.position(), before);
    }
}

/// This test would take hours if the applier compared each change with each row.
#[tokio::test]
async fn large_transactions_tables_and_values_take_linear_time() {
    let postgres = Postgres::start(Account::Superuser).await;
    let tables = "CREATE TABLE keyless AS SELECT n::text, n % 2 = 0 AS even FROM generate_series(1, 60000) n; \
        CREATE TABLE indexed AS TABLE keyless; CREATE INDEX ON indexed (even); \
        ALTER TABLE keyless REPLICA IDENTITY FULL; ALTER TABLE indexed REPLICA IDENTITY FULL; \
        CREATE TABLE t (id int PRIMARY KEY, v text, n int); ANALYZE t";
    let mut pair = Pair::new(&postgres, tables).await;
    let change = "UPDATE keyless SET even = NULL WHERE even; DELETE FROM indexed WHERE n < '4'; \
        INSERT INTO t SELECT n FROM generate_series(1, 60000) n; UPDATE t SET n = 1; \
        INSERT INTO t VALUES (0, repeat('x', 30000000)); UPDATE t SET n = 2 WHERE id = 0";
    pair.change("public", change).await;
    let (mut applier, began) = (pair.applier().await, Instant::now());
    pair.catch_up(&mut applier).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(120), "{:?}", began.elapsed());
    pair.assert_equal().await;
}

async fn finishing_needs_a_complete_copy_and_removes_temporary_objects(postgres: &Postgres) {
    let tables = "CREATE UNLOGGED TABLE cache (n int); ALTER TABLE cache ADD CHECK (n > 0) NOT VALID; \
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''fired''; END'; \
        CREATE TRIGGER refuse BEFORE INSERT ON cache EXECUTE FUNCTION refuse(); ALTER TABLE cache ENABLE ALWAYS TRIGGER refuse; \
        CREATE TABLE t (n int NOT NULL); CREATE UNIQUE INDEX by_n ON t (n); CREATE TABLE u (); CREATE TABLE v (); \
        ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE u REPLICA IDENTITY FULL; ALTER TABLE v REPLICA IDENTITY FULL; \
        CREATE VIEW between_them AS SELECT 0::bigint AS count; CREATE MATERIALIZED VIEW outer_one AS TABLE between_them; \
        CREATE MATERIALIZED VIEW inner_one AS SELECT count(*) FROM cache; CREATE OR REPLACE VIEW between_them AS TABLE inner_one";
    let mut pair = Pair::new(postgres, tables).await;
    let side = SideDatabase::new(&postgres.server, &pair.tenant.spec.id, &pair.name).unwrap();
    let progress = Progress::default();
    let identity = |table: &str, former: &str, index: &str| ReplicaIdentity {
        schema: "public".to_owned(),
        table: table.to_owned(),
        former: former.to_owned(),
        former_index: index.to_owned(),
    };
    let identities =
        [identity("t", "default", "by_n"), identity("u", "nothing", ""), identity("v", "default", "")];

    // Opening a new applier marks a complete copy as incomplete again.
    let mut applier = pair.applier().await;
    applier.begin().await.unwrap();
    applier.complete(&identities).await.unwrap();
    pair.applier().await;
    let refused = finish::prepare(&side, None, &progress).await.unwrap_err();
    assert_eq!(refused.code(), position::INCOMPLETE);
    assert!(Applier::open(pair.options.clone()).await.is_err());

    let password = random_password();
    login::create(&side, &quick_verifier(&password), 0, Route::Agent).await.unwrap();
    let mut applier = Applier::open(pair.options.clone().password(&password)).await.unwrap();
    for is_kept in [false, true] {
        let session = applier.begin().await.unwrap();
        let suspended = apply::suspend_triggers(session, &["public.cache".to_owned()]).await.unwrap();
        run(session, "INSERT INTO cache VALUES (-1)").await.unwrap();
        suspended.run(session).await.unwrap();
        for (view, count) in [("public.inner_one", 5), ("public.outer_one", 1)] {
            let table = apply::stage_view(session, view).await.unwrap();
            run(session, &format!("INSERT INTO {table} VALUES ({count})")).await.unwrap();
        }
        match is_kept {
            true => applier.complete(&identities).await.unwrap(),
            false => applier.roll_back().await.unwrap(),
        }
    }
    assert_eq!(
        finish::prepare(&side, None, &progress).await.unwrap(),
        ["materialized view public.inner_one was refreshed, and its 1 rows differ from the 1 that it had"]
    );
    finish::prepare(&side, None, &progress).await.unwrap();
    login::remove(&side).await.unwrap();
    let state = "SELECT concat_ws(' ', (TABLE public.cache), (TABLE public.outer_one), to_regnamespace('_reeve_move'), \
        (SELECT string_agg(relreplident::text, '' ORDER BY relname) FROM pg_class WHERE relname IN ('t', 'u', 'v')), \
        (SELECT tgenabled FROM pg_trigger WHERE tgname = 'refuse'), \
        (SELECT count(*) FROM pg_constraint WHERE conname = 'cache_n_check'), to_regrole(current_database()))";
    assert_eq!(run(&mut pair.copy, state).await.unwrap(), ["-1 1 ind A 1"]);
    // The move's temporary login has been dropped. The copy would look the same if the target had failed over and
    // lost all changes since the restore, so `prepare` must refuse it.
    let refused = finish::prepare(&side, None, &progress).await.unwrap_err();
    assert_eq!(refused.code(), position::INCOMPLETE);
}
