//! The source of an online move: its plan, publication, fingerprint and slot.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use reeve_database::backup::dump::{self, Snapshot};
use reeve_database::cdc::connection::{Connection, Received};
use reeve_database::cdc::objects;
use reeve_database::cdc::selection::Selection;
use reeve_database::isolation::streams::Registered;
use reeve_database::isolation::{self, AllowedObjects};
use reeve_database::online::fingerprint::SCHEMA_CHANGED;
use reeve_database::online::source::Source;
use reeve_database::online::{plan, publication, slot, tables};
use reeve_database::progress::Progress;
use reeve_database::scram::{random_password, verifier};
use sqlx::PgConnection;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use crate::fixture::{ADMIN, Account, Postgres, Tenant, run};

const NAME: &str = "reeve_move_0123456789abcdef";
const OTHER: &str = "reeve_move_fedcba9876543210";

/// The tables of `SCHEMA` that a move publishes. Each has a column `n`.
const TABLES: [&str; 8] = ["computed", "deferred", "dropped", "indexed", "keyed", "keyless", "none", "part"];
const SCHEMA: &str = "
    CREATE TABLE computed (n int, id int GENERATED ALWAYS AS (n * 2) STORED NOT NULL);
    CREATE UNIQUE INDEX \"Computed key\" ON computed (id); ALTER TABLE computed REPLICA IDENTITY USING INDEX \"Computed key\";
    CREATE TABLE deferred (n int PRIMARY KEY DEFERRABLE);
    CREATE TABLE dropped (n int NOT NULL); CREATE UNIQUE INDEX gone ON dropped (n);
    ALTER TABLE dropped REPLICA IDENTITY USING INDEX gone; DROP INDEX gone;
    CREATE TABLE indexed (n int NOT NULL UNIQUE); ALTER TABLE indexed REPLICA IDENTITY USING INDEX indexed_n_key;
    CREATE TABLE keyed (n serial PRIMARY KEY);
    CREATE TABLE keyless (n int, twice int GENERATED ALWAYS AS (n * 2) STORED);
    CREATE TABLE \"none\" (n int PRIMARY KEY); ALTER TABLE \"none\" REPLICA IDENTITY NOTHING;
    CREATE TABLE parent (n int) PARTITION BY RANGE (n); CREATE TABLE part PARTITION OF parent DEFAULT;
    CREATE UNLOGGED TABLE cache AS SELECT generate_series(1, 10000) AS n;
    CREATE MATERIALIZED VIEW report AS SELECT 1 AS n; CREATE UNIQUE INDEX ON report (n)";
const IDENTITIES: &str = "SELECT string_agg(relreplident::text, '' ORDER BY relname) FROM pg_class \
    WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' AND relpersistence = 'p'";

as_both_accounts!(
    a_publication_breaks_no_write_and_removing_it_restores_replica_identities,
    ddl_changes_the_fingerprint_and_maintenance_does_not,
    a_locked_table_is_waited_for_without_blocking_the_tenant,
    a_slot_starts_at_its_snapshot_and_a_gap_is_detected,
    a_truncate_between_the_snapshot_and_pg_dump_is_noticed,
    updates_succeed_when_the_tenant_also_has_a_change_stream,
);

/// Creates a tenant with this schema. Returns the tenant, a `Source` for moving it, and a session of the role that
/// owns the tables.
async fn prepare(postgres: &Postgres, schema: &str) -> (Tenant, Source, PgConnection) {
    let tenant = postgres.tenant().await;
    let source = Source::of_tenant(&postgres.server, &tenant.spec.id, NAME);
    if !postgres.is_superuser {
        let obstacles = plan::inspect(&source).await.unwrap().obstacles;
        assert!(matches!(&obstacles[..], [one] if one.contains("lacks REPLICATION")), "{obstacles:?}");
        postgres.as_operator(&format!("ALTER ROLE {ADMIN} REPLICATION")).await;
        postgres.server.remeasure().await.unwrap();
    }
    let mut owner = as_owner(postgres, &tenant).await;
    run(&mut owner, schema).await.unwrap();
    (tenant, source, owner)
}

async fn as_owner(postgres: &Postgres, tenant: &Tenant) -> PgConnection {
    let mut session = postgres.operator.control(tenant.database()).await.unwrap();
    let role = format!("SET ROLE {}_ddl; SET search_path = public", tenant.database());
    run(&mut session, &role).await.unwrap();
    session
}

async fn write_to_each(session: &mut PgConnection) {
    for table in TABLES {
        let writes = format!(
            "INSERT INTO \"{table}\" (n) VALUES (1); UPDATE \"{table}\" SET n = 2; DELETE FROM \"{table}\""
        );
        run(session, &writes).await.unwrap_or_else(|error| panic!("{table}: {error}"));
    }
}

/// Reads the next `count` row changes, and returns their `pgoutput` message tags, such as `I` for an insert.
async fn changes(connection: &mut Connection, count: usize) -> String {
    let mut tags = String::new();
    let reading = async {
        while tags.len() < count {
            match connection.buffered().unwrap() {
                Some(Received::Data(data)) if b"IUDT".contains(&data[0]) => tags.push(data[0].into()),
                Some(_) => {}
                None => connection.read().await.unwrap(),
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), reading).await.unwrap();
    tags
}

async fn a_publication_breaks_no_write_and_removing_it_restores_replica_identities(postgres: &Postgres) {
    let (tenant, source, mut owner) = prepare(postgres, SCHEMA).await;
    let listed = tables::list(&mut owner).await.unwrap();
    let names = |tables: &[tables::Table]| tables.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    assert_eq!(names(&listed.published), TABLES);
    let others = [listed.unlogged, listed.views, listed.sequences].concat();
    assert_eq!(names(&others), ["cache", "report", "keyed_n_seq"]);
    let plan = plan::inspect(&source).await.unwrap();
    assert!(plan.obstacles.is_empty(), "{plan:?}");
    assert!((300_000..plan.database_bytes).contains(&plan.pause_bytes), "{plan:?}");
    assert!(plan.notes.join("\n").contains("public.cache, public.report"), "{plan:?}");

    let changed = publication::create(&source, &Progress::default()).await.unwrap();
    let shown = changed.iter().map(|it| format!("{} {} {}", it.table, it.former, it.former_index));
    assert_eq!(
        shown.collect::<Vec<_>>().join(","),
        "computed default Computed key,deferred default ,dropped nothing ,keyless default ,none nothing ,part default "
    );
    assert_eq!(run(&mut owner, IDENTITIES).await.unwrap(), ["fffidfff"]);
    assert_eq!(publication::create(&source, &Progress::default()).await.unwrap(), changed);
    assert_eq!(publication::identities(&source).await.unwrap(), changed);

    let mut start = slot::begin(&source, false).await.unwrap();
    drop(start.locks);
    write_to_each(&mut owner).await;
    start.connection.start(NAME, start.lsn).await.unwrap();
    assert_eq!(changes(&mut start.connection, 24).await, "IUD".repeat(8));

    let (id, allowed) = (&tenant.spec.id, AllowedObjects::default());
    let no_streams = || Registered(Some(Default::default()));
    let found = isolation::database::check(&postgres.server, &allowed, id, id.as_str(), no_streams).await;
    assert!(found.unwrap().iter().all(|it| !it.subject.contains("publication")));
    let second = source.named(OTHER);
    assert_eq!(publication::leftovers(&second).await.unwrap(), [NAME]);
    let refused = publication::create(&second, &Progress::default()).await;
    assert_eq!(refused.unwrap_err().code(), "PUBLICATION");
    assert_eq!(publication::publishers(&postgres.server).await.unwrap()[0].0, *id);

    // Removal must work while the slot is in use, and after a table was renamed.
    run(&mut owner, "ALTER TABLE keyless RENAME TO keyless2").await.unwrap();
    for _ in 0..2 {
        publication::remove(&source).await.unwrap();
    }
    assert_eq!(run(&mut owner, IDENTITIES).await.unwrap(), ["idniddnd"]);
    assert!(publication::leftovers(&second).await.unwrap().is_empty());
    run(&mut owner, "ALTER TABLE keyless2 RENAME TO keyless").await.unwrap();
    write_to_each(&mut owner).await;

    if postgres.server.connector().major >= 18 {
        let create = "CREATE TABLE shown (n int, twice int GENERATED ALWAYS AS (n * 2) VIRTUAL)";
        run(&mut owner, create).await.unwrap();
        let obstacles = plan::inspect(&source).await.unwrap().obstacles;
        assert!(obstacles[0].starts_with("table public.shown has a virtual"), "{obstacles:?}");
        assert!(publication::create(&source, &Progress::default()).await.is_err());
        run(&mut owner, "UPDATE shown SET n = 1").await.unwrap();
    }
}

async fn ddl_changes_the_fingerprint_and_maintenance_does_not(postgres: &Postgres) {
    let schema = format!(
        "{SCHEMA}; CREATE TYPE mood AS ENUM ('a'); INSERT INTO keyed VALUES (1);
        ALTER TABLE keyed ADD note text, ADD added int DEFAULT 5; CREATE INDEX by_note ON keyed (lower(note));
        CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        COMMENT ON INDEX by_note IS 'x'"
    );
    let (tenant, source, mut owner) = prepare(postgres, &schema).await;
    let trigger = "CREATE TRIGGER pass BEFORE INSERT ON keyed FOR EACH ROW EXECUTE FUNCTION pass()";
    run(&mut owner, trigger).await.unwrap();
    publication::create(&source, &Progress::default()).await.unwrap();
    let mut admin = source.admin().await.unwrap();
    for harmless in [
        "VACUUM FULL keyed",
        "TRUNCATE keyed, parent RESTART IDENTITY",
        "ANALYZE keyed",
        "REINDEX TABLE keyed",
        "REINDEX TABLE CONCURRENTLY keyed",
        "REFRESH MATERIALIZED VIEW report",
        "ALTER TABLE keyed DISABLE TRIGGER pass; ALTER TABLE keyed ENABLE TRIGGER pass",
        "COMMENT ON INDEX by_note IS 'x'",
        "RESET ROLE; CREATE TEMPORARY TABLE scratch (n serial PRIMARY KEY); COMMENT ON TABLE scratch IS 'x'",
        // `publication::check` must not wait for the locks that this open transaction holds.
        "BEGIN; LOCK TABLE keyed, parent; REFRESH MATERIALIZED VIEW report",
    ] {
        run(&mut owner, harmless).await.unwrap();
        let checked = publication::check(&source, &mut admin).await;
        checked.unwrap_or_else(|error| panic!("{harmless}: {error}"));
    }
    run(&mut owner, "COMMIT").await.unwrap();

    let listed_again =
        format!("ALTER PUBLICATION {NAME} DROP TABLE keyed; ALTER PUBLICATION {NAME} ADD TABLE keyed");
    let setting = format!("ALTER DATABASE {} SET timezone = 'Asia/Tokyo'", tenant.database());
    let new_table = format!("SET ROLE {}_ddl; CREATE TABLE another ()", tenant.database());
    for (ddl, kind) in [
        ("ALTER TABLE keyed ALTER note TYPE text USING 'other'", "a column"),
        ("ALTER TABLE keyed ALTER added TYPE int USING 7", "a column"),
        ("ALTER TYPE mood RENAME VALUE 'a' TO 'b'; ALTER TYPE mood RENAME VALUE 'b' TO 'a'", "a type"),
        (
            "ALTER TABLE parent DETACH PARTITION part; ALTER TABLE parent ATTACH PARTITION part DEFAULT",
            "a partition",
        ),
        (listed_again.as_str(), "the publication"),
        ("CREATE INDEX ON keyless (n)", "an index"),
        ("ALTER TABLE keyed ADD CHECK (n > 0)", "a constraint"),
        ("ALTER TABLE keyed DISABLE TRIGGER pass", "a trigger"),
        ("ALTER FUNCTION pass() STRICT", "a function"),
        ("GRANT SELECT ON keyed TO PUBLIC", "a privilege"),
        ("COMMENT ON COLUMN keyed.n IS 'x'", "a comment"),
        ("CREATE POLICY mine ON keyed USING (true)", "a policy"),
        ("ALTER SEQUENCE keyed_n_seq INCREMENT 2", "a table, view or sequence"),
        (setting.as_str(), "a setting of the database"),
        (new_table.as_str(), "a table, view or sequence"),
    ] {
        run(&mut owner, ddl).await.unwrap();
        let error = publication::check(&source, &mut admin).await.expect_err(ddl);
        assert!(error.code() == SCHEMA_CHANGED && error.to_string().contains(kind), "{ddl}: {error}");
        publication::remove(&source).await.unwrap();
        publication::create(&source, &Progress::default()).await.unwrap();
    }

    let ddl =
        "DROP TABLE another; CREATE VIEW seen AS SELECT 'secret'::text; COMMENT ON INDEX by_note IS 'secret'";
    run(&mut owner, ddl).await.unwrap();
    let error = publication::check(&source, &mut admin).await.unwrap_err().to_string();
    let named =
        "): table public.another was dropped; table public.keyed was altered; view public.seen was created. ";
    assert!(error.contains(named) && !error.contains("secret"), "{error}");
    publication::remove(&source).await.unwrap();
    publication::create(&source, &Progress::default()).await.unwrap();

    assert!(!publication::stop_if_unfit(&source).await.unwrap());
    run(&mut owner, "ALTER TABLE keyed DROP CONSTRAINT keyed_pkey").await.unwrap();
    assert!(publication::stop_if_unfit(&source).await.unwrap());
    write_to_each(&mut owner).await;
    assert_eq!(publication::check(&source, &mut admin).await.unwrap_err().code(), SCHEMA_CHANGED);
    publication::remove(&source).await.unwrap();
    assert_eq!(publication::check(&source, &mut admin).await.unwrap_err().code(), slot::GAP);
}

async fn a_locked_table_is_waited_for_without_blocking_the_tenant(postgres: &Postgres) {
    let (tenant, source, mut long) = prepare(postgres, SCHEMA).await;
    let (mut owner, progress) = (as_owner(postgres, &tenant).await, Progress::default());
    run(&mut long, "BEGIN; INSERT INTO keyless VALUES (9)").await.unwrap();
    let working = async {
        // These writes would time out if the move's lock request stayed in the queue.
        run(&mut owner, "SET lock_timeout = '5s'").await.unwrap();
        let began = Instant::now();
        while !progress.report().note.contains("public.keyless") || began.elapsed() < Duration::from_secs(2) {
            write_to_each(&mut owner).await;
        }
        run(&mut long, "COMMIT").await.unwrap();
    };
    let (created, ()) = tokio::join!(publication::create(&source, &progress), working);
    assert_eq!(created.unwrap().len(), 6);

    run(&mut long, "BEGIN; INSERT INTO keyless VALUES (9)").await.unwrap();
    let working = async {
        while run(&mut owner, IDENTITIES).await.unwrap() != ["idnidfnd"] {
            write_to_each(&mut owner).await;
        }
        write_to_each(&mut owner).await;
        run(&mut long, "COMMIT").await.unwrap();
    };
    let (removed, ()) = tokio::join!(publication::remove(&source), working);
    removed.unwrap();
    assert_eq!(run(&mut owner, IDENTITIES).await.unwrap(), ["idniddnd"]);
}

async fn a_truncate_between_the_snapshot_and_pg_dump_is_noticed(postgres: &Postgres) {
    let (tenant, source, mut owner) = prepare(postgres, "CREATE TABLE churn (n int)").await;
    let (server, database) = (&postgres.server, tenant.database());
    let mut admin = source.admin().await.unwrap();
    source.reader().await.unwrap();
    let mut snapshot = Snapshot::open(server, database).await.unwrap();
    let pid = sqlx::query_scalar("SELECT pg_backend_pid()");
    let pid = pid.fetch_one(&mut snapshot.session).await.unwrap();
    let dumping = async move {
        let waiting =
            "SELECT pid::text FROM pg_locks WHERE NOT granted AND relation = 'public.churn'::regclass";
        while run(&mut admin, waiting).await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let _pg_dump = dump::start(server, database, &["--snapshot", &snapshot.id]).unwrap();
        let found =
            tokio::time::timeout(Duration::from_secs(25), dump::deadlock(server, database, pid)).await;
        drop(snapshot);
        found.unwrap()
    };
    let (truncated, error) = tokio::join!(run(&mut owner, "TRUNCATE churn"), dumping);
    truncated.unwrap();
    assert_eq!(error.code(), dump::TABLE_LOCKED);
}

async fn a_slot_starts_at_its_snapshot_and_a_gap_is_detected(postgres: &Postgres) {
    let schema = "CREATE TABLE churn (n int PRIMARY KEY); INSERT INTO churn VALUES (1)";
    let (tenant, source, mut owner) = prepare(postgres, schema).await;
    publication::create(&source, &Progress::default()).await.unwrap();
    let mut admin = source.admin().await.unwrap();

    // The table has one row at every commit. But TRUNCATE is not MVCC-safe: a snapshot taken before a TRUNCATE would
    // see an empty table afterwards.
    let truncating = async {
        loop {
            run(&mut owner, "TRUNCATE churn; INSERT INTO churn VALUES (1)").await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let beginning = async {
        for _ in 0..15 {
            let mut start = slot::begin(&source, false).await.unwrap();
            let count = run(&mut start.locks, "SELECT count(*)::text FROM public.churn").await;
            assert_eq!(count.unwrap(), ["1"]);
        }
    };
    tokio::select! {
        () = beginning => {}
        _ = truncating => {}
    }

    let mut owner = as_owner(postgres, &tenant).await;
    let mut start = slot::begin(&source, false).await.unwrap();
    run(&mut owner, "INSERT INTO churn VALUES (2)").await.unwrap();
    let snapshot = Snapshot::adopt(&postgres.server, tenant.database(), start.locks).await;
    let counted = snapshot.unwrap().tables(false, &Progress::default()).await.unwrap();
    assert_eq!(counted[0].rows, 1);
    start.connection.start(NAME, start.lsn).await.unwrap();
    assert_eq!(changes(&mut start.connection, 1).await, "I");
    // An idle source sends only a few keepalives on its own. This loop therefore finishes only if the source answers
    // each keepalive request.
    for _ in 0..10 {
        start.connection.request_keepalive().await.unwrap();
        loop {
            match start.connection.buffered().unwrap() {
                Some(Received::Keepalive(_)) => break,
                Some(_) => {}
                None => start.connection.read().await.unwrap(),
            }
        }
    }

    slot::check(&source, &mut admin, start.lsn).await.unwrap();
    assert!(slot::retained_bytes(&source, &mut admin).await.unwrap() > 0);
    for position in [start.lsn - 1, u64::MAX] {
        let error = slot::check(&source, &mut admin, position).await.unwrap_err();
        assert_eq!(error.code(), slot::GAP);
    }

    // Another cluster's slot on a shared server is not listed.
    if postgres.server.is_shared() {
        let create =
            format!("SELECT slot_name::text FROM pg_create_logical_replication_slot('{OTHER}', 'pgoutput')");
        postgres.as_operator(&create).await;
    }
    let slots = slot::list(&postgres.server).await.unwrap();
    assert!(matches!(&slots[..], [one] if one.name == NAME && one.retained_bytes > 0), "{slots:?}");
    assert_eq!(slots[0].limit_bytes, postgres.server.is_shared().then_some(4 << 30));
    slot::give_up(&postgres.server, &slots[0]).await.unwrap();
    let error = slot::check(&source, &mut admin, start.lsn).await.unwrap_err();
    assert_eq!(error.code(), slot::GAP);
}

async fn updates_succeed_when_the_tenant_also_has_a_change_stream(postgres: &Postgres) {
    let (_tenant, source, mut owner) = prepare(postgres, SCHEMA).await;
    let (mut admin, all) = (source.admin().await.unwrap(), Selection::default());
    let problems = async |admin: &mut PgConnection| {
        let tables = objects::describe(&postgres.server, admin).await.unwrap();
        tables
            .into_iter()
            .map(|table| (table.name.table, table.problem.is_some(), table.key))
            .collect::<Vec<_>>()
    };
    assert!(objects::install(&postgres.server, &mut admin, &all).await.unwrap());
    let before = problems(&mut admin).await;
    publication::create(&source, &Progress::default()).await.unwrap();
    assert!(objects::install(&postgres.server, &mut admin, &all).await.unwrap());
    assert_eq!(problems(&mut admin).await, before, "the move changed which tables are streamed");
    let streamed = "SELECT pubname::text FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid \
        WHERE prrelid = 'part'::regclass AND starts_with(pubname, 'reeve_cdc')";
    assert_eq!(run(&mut owner, streamed).await.unwrap().len(), 0);
    write_to_each(&mut owner).await;
    publication::check(&source, &mut source.admin().await.unwrap()).await.unwrap();
    publication::remove(&source).await.unwrap();
    write_to_each(&mut owner).await;
}

#[tokio::test]
async fn a_foreign_source_works_with_each_auth_method_and_sslmode_and_keeps_its_own_publications() {
    let postgres = Postgres::start(Account::Superuser).await;
    let password = random_password();
    let roles = format!(
        "CREATE ROLE scram LOGIN REPLICATION PASSWORD '{}'; SET password_encryption = md5; \
         SET log_statement = none; CREATE ROLE hashed LOGIN REPLICATION PASSWORD 'p%40 w' IN ROLE scram; \
         CREATE ROLE clear LOGIN REPLICATION PASSWORD 'p%40 w' IN ROLE scram; \
         CREATE ROLE trusted LOGIN REPLICATION IN ROLE scram",
        verifier(&password)
    );
    postgres.as_operator(&roles).await;
    postgres.as_operator("CREATE DATABASE shop OWNER scram").await;
    let mut operator = postgres.operator.control("shop").await.unwrap();
    let hba = run(&mut operator, "SHOW hba_file").await.unwrap().remove(0);
    let rules = "host shop hashed 127.0.0.1/32 md5\nhost shop clear 127.0.0.1/32 password\n\
        host shop trusted 127.0.0.1/32 trust\n";
    fs::write(&hba, rules.to_owned() + &fs::read_to_string(&hba).unwrap()).unwrap();
    let reload =
        "SELECT pg_reload_conf()::text; SELECT pg_sleep(0.2)::text; SET ROLE scram; SET search_path = public";
    run(&mut operator, &format!("{reload}; {SCHEMA}")).await.unwrap();

    let root = Path::new(&hba).parent().unwrap().with_file_name("root.crt");
    let options = |user: &str, password: &str, mode| {
        let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1");
        let options = options.port(postgres.operator.connector().port).database("shop");
        options.username(user).password(password).ssl_mode(mode)
    };
    let scram = |mode| options("scram", &password, mode);
    for (index, options) in [
        options("hashed", "p%40 w", PgSslMode::Disable),
        options("clear", "p%40 w", PgSslMode::Prefer),
        options("trusted", "", PgSslMode::Allow),
        scram(PgSslMode::Require),
        scram(PgSslMode::VerifyCa).ssl_root_cert(&root),
        scram(PgSslMode::VerifyFull).ssl_root_cert(&root),
    ]
    .into_iter()
    .enumerate()
    {
        let source = Source::foreign(options, NAME);
        assert_eq!(plan::inspect(&source).await.unwrap().obstacles, [""; 0], "{index}");
        publication::create(&source, &Progress::default()).await.unwrap();
        let mut start = slot::begin(&source, true).await.unwrap();
        drop(start.locks);
        write_to_each(&mut operator).await;
        start.connection.start(NAME, start.lsn).await.unwrap();
        assert_eq!(changes(&mut start.connection, 24).await, "IUD".repeat(8));
        publication::remove(&source).await.unwrap();
    }
    for wrong in [
        options("hashed", "wrong", PgSslMode::Disable),
        scram(PgSslMode::VerifyCa).ssl_root_cert(postgres.other_root()),
        scram(PgSslMode::VerifyFull).host("localhost").ssl_root_cert(&root),
    ] {
        assert!(Source::foreign(wrong, NAME).replication().await.is_err());
    }

    let source = Source::foreign(scram(PgSslMode::Require), NAME);
    let theirs =
        "CREATE PUBLICATION theirs FOR TABLE computed (n), keyless; RESET ROLE; CREATE TABLE alien ()";
    run(&mut operator, theirs).await.unwrap();
    let obstacles = plan::inspect(&source).await.unwrap().obstacles;
    assert_eq!(obstacles.len(), 2, "{obstacles:?}");
    assert!(obstacles[0].starts_with("table public.alien belongs to a role"), "{obstacles:?}");
    assert!(obstacles[1].starts_with("table public.computed has a generated"), "{obstacles:?}");
    assert!(publication::create(&source, &Progress::default()).await.is_err());
    publication::remove(&source).await.unwrap();
    let left = run(&mut operator, "SELECT pubname::text FROM pg_publication").await;
    assert_eq!(left.unwrap(), ["theirs"]);
}
