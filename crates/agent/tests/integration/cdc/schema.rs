//! Tests how a stream encodes values, selects tables, follows migrations and masks columns.

use reeve_proto::v1::{MaskColumn, MaskRules, MaskTable, StreamState};
use serde_json::{Value, json};

use super::Rig;

/// A value that PostgreSQL stores out of line, because it is long and compresses poorly.
const TOASTED: &str = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 400) n)";

#[tokio::test(flavor = "multi_thread")]
async fn migrations_and_writes_succeed_on_a_streamed_database_and_reach_the_consumer() {
    let mut rig = Rig::new(&format!(
        "CREATE TABLE visits (id int PRIMARY KEY, note text, scan text, derived int GENERATED ALWAYS AS (id * 2) STORED);
         INSERT INTO visits VALUES (1, E'a\\tb\\\\N\\r\\n\\b\\f\\x0b', {TOASTED}), (2, '', NULL);
         ALTER TABLE visits ENABLE ROW LEVEL SECURITY;
         CREATE TABLE _reeve.own (id int);
         CREATE TABLE log (line text, scan text); INSERT INTO log VALUES ('a', NULL), ('a', NULL), ('b', {TOASTED});
         CREATE UNLOGGED TABLE scratch (id int PRIMARY KEY)"
    ))
    .await;
    let report = rig.until_error(StreamState::Refused, "public.log (it has no primary key)").await;
    assert!(report.error.contains("public.scratch (it is unlogged)"), "{report:?}");
    assert_eq!(rig.number("SELECT count(*) FROM pg_replication_slots").await, 0);
    rig.sql("DROP TABLE scratch; ALTER TABLE log REPLICA IDENTITY FULL").await;
    let replica = rig.converge("the snapshot").await;
    assert_eq!(replica.tables(), ["public.log", "public.visits"]);

    // Each case has the SQL, the reason that the stream should announce (if any), and how many tables are streamed
    // afterwards.
    for (sql, harm, tables) in [
        (
            "UPDATE visits SET note = 'b'; INSERT INTO _reeve.own VALUES (1); UPDATE _reeve.own SET id = 2",
            "",
            2,
        ),
        (
            "UPDATE visits SET id = id + 10; DELETE FROM visits WHERE id = 12",
            "",
            2,
        ),
        (
            "UPDATE log SET line = 'c' WHERE line = 'b'; DELETE FROM log WHERE ctid = '(0,1)'",
            "",
            2,
        ),
        (
            "ALTER TABLE visits ADD ward int; INSERT INTO visits (id, ward) VALUES (3, 7)",
            "",
            2,
        ),
        (
            "ALTER TABLE log DROP scan; UPDATE log SET line = 'd'; TRUNCATE log",
            "",
            2,
        ),
        ("CREATE INDEX CONCURRENTLY by_ward ON visits (ward)", "", 2),
        ("DROP INDEX CONCURRENTLY by_ward", "", 2),
        (
            "CREATE TABLE bills (id int); ALTER TABLE bills ADD PRIMARY KEY (id); INSERT INTO bills VALUES (1), (2)",
            "",
            3,
        ),
        (
            "CREATE TABLE loose AS SELECT 1 AS id; UPDATE loose SET id = 2; DELETE FROM loose WHERE id = 9",
            "",
            3,
        ),
        (
            "ALTER TABLE loose ADD PRIMARY KEY (id); UPDATE loose SET id = 3",
            "joined the stream",
            4,
        ),
        (
            "ALTER TABLE loose DROP CONSTRAINT loose_pkey; UPDATE loose SET id = 4",
            "can no longer be streamed",
            3,
        ),
        (
            "ALTER TABLE bills SET UNLOGGED; UPDATE bills SET id = -id",
            "can no longer be streamed",
            2,
        ),
        ("DROP TABLE bills, loose, log", "", 1),
        (
            "ALTER TABLE visits ADD fee int DEFAULT 5",
            "new column with values",
            1,
        ),
        (
            "ALTER TABLE visits ALTER fee TYPE int USING fee * 2",
            "was rewritten",
            1,
        ),
        (
            "ALTER TABLE visits RENAME TO stays; UPDATE stays SET fee = 1",
            "was renamed",
            1,
        ),
        (
            "CREATE TYPE mood AS ENUM ('ok'); ALTER TABLE stays ADD mood mood; UPDATE stays SET mood = 'ok'",
            "",
            1,
        ),
        ("ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'", "was rewritten", 1),
        (
            "CREATE TABLE labs (id int PRIMARY KEY) PARTITION BY RANGE (id);
             CREATE TABLE low PARTITION OF labs FOR VALUES FROM (0) TO (10);
             CREATE TABLE high PARTITION OF labs DEFAULT;
             INSERT INTO labs VALUES (1), (2); UPDATE labs SET id = 20 WHERE id = 2; TRUNCATE low",
            "",
            3,
        ),
        ("ALTER TABLE labs ADD ward int DEFAULT 3", "new column with values", 3),
        ("ALTER TABLE labs DETACH PARTITION high", "attached or detached", 3),
        ("ALTER TABLE labs ATTACH PARTITION high DEFAULT", "attached or detached", 3),
        ("DROP TABLE high", "", 2),
        ("DROP TYPE mood CASCADE; UPDATE stays SET fee = 3", "", 2),
        (
            "CREATE SCHEMA pharmacy; CREATE DOMAIN pharmacy.code AS int; INSERT INTO labs VALUES (7);
             CREATE TABLE pharmacy.drugs (id pharmacy.code PRIMARY KEY, dose int); INSERT INTO pharmacy.drugs VALUES (1, 1)",
            "",
            3,
        ),
        ("ALTER SCHEMA pharmacy RENAME TO chemist; UPDATE chemist.drugs SET dose = 2", "was renamed", 3),
        ("DROP DOMAIN chemist.code CASCADE; UPDATE chemist.drugs SET dose = 3", "can no longer be streamed", 2),
        (
            "CREATE TABLE lines (no int PRIMARY KEY DEFERRABLE, item text); ALTER TABLE lines REPLICA IDENTITY FULL;
             INSERT INTO lines VALUES (1, 'bed'), (2, 'bed'), (3, 'drug'); UPDATE lines SET no = no + 1",
            "",
            3,
        ),
        (
            "CREATE TABLE pairs (a int PRIMARY KEY); ALTER TABLE lines ADD pair pairs[]",
            "",
            4,
        ),
        ("ALTER TABLE pairs ADD b int", "was rewritten", 4),
        ("DROP TABLE lines, pairs; DROP SCHEMA chemist CASCADE", "", 2),
    ] {
        let before = rig.replica().events.len();
        rig.sql(sql).await;
        let replica = rig.converge(sql).await;
        let reason = replica.events[before..].iter().find_map(|event| event["reason"].as_str());
        let reason = reason.unwrap_or_default();
        assert!(
            reason.contains(harm) && reason.is_empty() == harm.is_empty(),
            "{sql}: {reason}"
        );
        assert_eq!(replica.tables().len(), tables, "{sql}: {:?}", replica.tables());
    }
    if rig.number("current_setting('server_version_num')").await >= 180_000 {
        rig.sql("ALTER TABLE stays ADD twice int GENERATED ALWAYS AS (id * 2) VIRTUAL").await;
        rig.sql("ALTER TABLE stays ALTER twice SET EXPRESSION AS (id + id); ALTER TABLE stays DROP twice")
            .await;
        rig.sql("UPDATE stays SET fee = 4").await;
        rig.converge("a virtual column").await;
    }
    let replica = rig.replica();
    let is_loose = |event: &&Value| {
        event["table"]["not_streamed"] == "it has no primary key" && event["table"]["table"] == "loose"
    };
    assert!(replica.announced("schema_change").iter().any(is_loose));
    assert!(replica.events.iter().any(|event| event["source"]["partition_of"] == "public.labs"));

    // Change the schema while the stream is paused. On resuming, the stream reads changes that are older than the
    // current catalog.
    rig.order.paused = true;
    rig.until("the pause", |_, report| report.state() == StreamState::Paused).await;
    rig.sql(
        "UPDATE stays SET fee = 2; ALTER TABLE stays DROP fee; INSERT INTO low VALUES (5); DROP TABLE labs",
    )
    .await;
    rig.order.paused = false;
    let later = rig.converge("after the pause").await;
    assert_eq!(later.announced("snapshot_begin").len(), 1);
    assert!(later.events.iter().any(|event| event["after"]["fee"] == 2));

    rig.is_ordered = false;
    rig.sync().await;
    let left = "SELECT (SELECT count(*) FROM pg_replication_slots) + count(*) FROM pg_shdepend \
        WHERE classid = 'pg_publication'::regclass";
    while rig.number(left).await > 0 {
        rig.sync().await;
    }
    rig.sql("ALTER TABLE stays ADD last int").await;
    let triggers = sqlx::query_scalar("SELECT count(*) FROM pg_event_trigger WHERE evtname ~ 'reeve_cdc'");
    let triggers: i64 = triggers.fetch_one(&mut rig.session).await.unwrap();
    assert_eq!(triggers, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn child_tables_are_included_and_the_report_names_tables_that_are_not_streamed() {
    let mut rig = Rig::new(
        "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE other (id int);
         CREATE TABLE early (PRIMARY KEY (id)) INHERITS (a); INSERT INTO early VALUES (1);
         CREATE TABLE b (id int NOT NULL); INSERT INTO b VALUES (1);
         CREATE UNIQUE INDEX by_id ON b (id); ALTER TABLE b REPLICA IDENTITY USING INDEX by_id",
    )
    .await;
    rig.order.tables = vec!["public.a".into(), "public.b".into()];
    rig.until_error(StreamState::Refused, "the index of a UNIQUE constraint works").await;
    rig.sql("ALTER TABLE b ADD UNIQUE USING INDEX by_id").await;
    let replica = rig.converge("the snapshot").await;
    assert_eq!(replica.tables(), ["public.a", "public.b", "public.early"]);

    // Each case has the SQL, the error that the report should show, and how many tables are streamed afterwards.
    let gone = "not streamed: public.b (there is no such table)";
    for (sql, error, tables) in [
        (
            "CREATE TABLE kid () INHERITS (early); INSERT INTO kid VALUES (2); UPDATE a SET id = id + 10",
            "not streamed: public.kid (it has no primary key)",
            3,
        ),
        ("ALTER TABLE kid ADD PRIMARY KEY (id); UPDATE a SET id = id + 10", "", 4),
        ("ALTER TABLE kid SET UNLOGGED", "not streamed: public.kid (it is unlogged)", 3),
        ("ALTER TABLE kid NO INHERIT early", "", 3),
        ("ALTER TABLE b RENAME TO c", gone, 2),
        ("ALTER TABLE c RENAME TO b", "", 3),
        ("DROP TABLE b", gone, 2),
    ] {
        rig.sql(sql).await;
        let replica = rig.converge(sql).await;
        assert_eq!(replica.tables().len(), tables, "{sql}: {:?}", replica.tables());
        assert_eq!(rig.sync().await.error, error, "{sql}");
    }
    let is_kid = |event: &&Value| event["table"]["inherits"] == json!(["public.a", "public.early"]);
    assert!(rig.replica().announced("schema_change").iter().any(is_kid));

    rig.restart_agent();
    rig.catch_up().await;
    assert_eq!(rig.sync().await.error, gone);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_encoded_consistently_and_masking_also_applies_to_keys_and_old_rows() {
    let mut rig = Rig::new(
        "CREATE DOMAIN amount AS numeric(40, 20);
         CREATE TABLE kinds (id int PRIMARY KEY, a amount, b float8, c date, d timestamptz, e interval, f bytea, g text[], h jsonb);
         INSERT INTO kinds VALUES (1, 12345678901234567890.1, 0.1::float8 + 0.2::float8, '2024-02-29',
            '2024-02-29 07:00:00.5+07', '1 mon 2 sec', '\\x00ff', ARRAY['Chợ \"Rẫy\"', NULL], '{\"a\": 1.10}');
         CREATE TABLE patients (card text PRIMARY KEY, name text); INSERT INTO patients VALUES ('secret-1', 'secret-2');
         ALTER TABLE patients REPLICA IDENTITY FULL;
         CREATE TABLE notes (text text); INSERT INTO notes VALUES ('secret-3')",
    )
    .await;
    let id = rig.order.tenant_id.clone();
    for setting in [
        "DateStyle = 'German'",
        "TimeZone = 'Asia/Ho_Chi_Minh'",
        "IntervalStyle = 'sql_standard'",
        "bytea_output = 'escape'",
        "extra_float_digits = -5",
        "client_encoding = 'LATIN1'",
    ] {
        let alter = format!("ALTER DATABASE {id} SET {setting}");
        rig.bench.host.server().execute_outside_transaction(alter).await.unwrap();
    }
    rig.order.tables = vec!["public.kinds".into()];
    rig.catch_up().await;
    rig.sql("UPDATE kinds SET id = 1; DELETE FROM notes WHERE false; UPDATE patients SET name = 'secret-4'")
        .await;
    rig.catch_up().await;
    let expected = json!({
        "id": 1, "a": "12345678901234567890.10000000000000000000", "b": 0.300_000_000_000_000_04, "c": 19782,
        "d": "2024-02-29T00:00:00.5Z", "e": "P1MT2S", "f": "AP8=", "g": ["Chợ \"Rẫy\"", null], "h": "{\"a\": 1.10}",
    });
    let events = rig.replica().events;
    let rows: Vec<&Value> =
        events.iter().filter(|event| event["op"] != "m").map(|event| &event["after"]).collect();
    assert_eq!(rows, [&expected, &expected]);

    let rule =
        |column: &str| MaskColumn { column: column.into(), rule: "hash".into(), ..MaskColumn::default() };
    let table = |table: &str, columns: Vec<MaskColumn>| MaskTable {
        table: format!("public.{table}"),
        empty: columns.is_empty(),
        columns,
    };
    let rules = |patients: Vec<MaskColumn>| MaskRules {
        tables: vec![table("kinds", vec![]), table("notes", vec![]), table("patients", patients)],
    };
    rig.order.stream_id = "cdc_000000000002".into();
    (rig.order.position, rig.order.accepted, rig.order.tables) = (0, false, Vec::new());
    (rig.order.mask, rig.order.mask_key) = (Some(rules(vec![rule("card")])), vec![7; 32]);
    rig.restart_agent();
    rig.until_error(StreamState::Refused, "public.patients.name").await;
    rig.order.mask = Some(rules(vec![rule("card"), rule("name")]));
    rig.catch_up().await;
    rig.sql("UPDATE patients SET name = 'secret-5'; UPDATE patients SET card = 'secret-6'; INSERT INTO notes VALUES ('secret-7')").await;
    rig.catch_up().await;
    rig.sql("ALTER TABLE patients ADD phone text; UPDATE patients SET phone = 'secret-8'").await;
    let report = rig.until_error(StreamState::Failing, "public.patients.phone").await;

    let replica = rig.replica();
    assert_eq!(replica.errors, [""; 0]);
    assert_eq!(replica.tables(), ["public.patients"]);
    let all = format!("{report:?} {:?}", replica.events);
    assert!(!all.contains("secret-"), "{all}");
    let masked = replica.events.iter().filter(|event| event["source"]["table"] == "patients");
    assert_eq!(masked.map(|event| event["op"].as_str().unwrap()).collect::<String>(), "rudc");
}
