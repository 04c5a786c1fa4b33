//! Tests that the integrity check finds each kind of damage. The check must not disturb a tenant, or leave objects
//! behind in its database.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use reeve_database::integrity::list;
use reeve_domain::group::integrity::SERVER;
use reeve_host::integrity::{Outcome, check};
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::time::Instant;

use crate::fixture::{TestInstance, TestTenant};

const UNLIMITED: u64 = u64::MAX;
const PAGE: u64 = 8192;

/// Two indexes use the function `trap`. After they are built, `trap` is redefined to raise an error, so the integrity
/// check fails if it ever calls the function.
/// The table `wide` is large enough to be checked in two ranges.
const SCHEMA: &str = "
    CREATE TABLE public.note (id int PRIMARY KEY, body text, tags int[]);
    INSERT INTO public.note SELECT i, 'secret ' || i, ARRAY[i] FROM generate_series(1, 5000) i;
    CREATE INDEX note_tags ON public.note USING gin (tags);
    CREATE FUNCTION public.trap(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1';
    CREATE INDEX ON public.note (public.trap(id));
    CREATE INDEX ON public.note (id) WHERE public.trap(id) > 5;
    CREATE OR REPLACE FUNCTION public.trap(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 / 0';
    CREATE UNLOGGED TABLE public.wide (id int, pad char(900)) WITH (fillfactor = 10);
    INSERT INTO public.wide SELECT i, '' FROM generate_series(1, 4200) i;
    CREATE TABLE public.parted (id int PRIMARY KEY) PARTITION BY HASH (id);
    CREATE TABLE public.lost AS SELECT 1 AS id;
    CREATE TABLE public.word (word text PRIMARY KEY);
    INSERT INTO public.word SELECT 'secret ' || i FROM generate_series(1, 50) i;
    CREATE TABLE public.row_header AS SELECT 1 AS id, 2 AS other";

struct Fixture {
    bench: TestInstance,
    database: String,
}

impl Fixture {
    async fn new() -> Fixture {
        let bench = TestInstance::new().await;
        let tenant = TestTenant::onboarded(&bench).await;
        let database = tenant.tenant.id.to_string();
        let fixture = Fixture { bench, database };
        fixture.run(SCHEMA).await;
        // Freeze and flush the pages, so that PostgreSQL has no reason to overwrite the damage that a test adds later.
        fixture.run("VACUUM (FREEZE)").await;
        fixture.run("CHECKPOINT").await;
        fixture
    }

    async fn session(&self) -> PgConnection {
        self.bench.host.server().control(&self.database).await.unwrap()
    }

    async fn run(&self, sql: &str) {
        let sql = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
        sql.execute(&mut self.session().await).await.unwrap();
    }

    async fn text(&self, sql: &str) -> String {
        let query = sqlx::query_scalar(AssertSqlSafe(sql.to_owned()));
        query.fetch_one(&mut self.session().await).await.unwrap()
    }

    async fn file(&self, relation: &str) -> PathBuf {
        let path = self.text(&format!("SELECT pg_relation_filepath('{relation}')")).await;
        self.bench.settings.data_dir.join(path)
    }

    /// Inverts a byte of a file. Doing it again repairs the file.
    async fn flip(&self, relation: &str, offset: u64) {
        let path = self.file(relation).await;
        let file = File::options().read(true).write(true).open(path).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[!byte[0]], offset).unwrap();
    }

    async fn check(&self) -> Outcome {
        let outcome = check(&self.bench.host, &self.database, UNLIMITED).await;
        assert_eq!((&outcome.error, outcome.has_amcheck), (&None, true));
        outcome
    }
}

#[tokio::test]
async fn each_kind_of_damage_is_named_and_the_check_leaves_nothing_behind() {
    let one = Fixture::new().await;
    let objects = "SELECT concat_ws(' ', (SELECT count(*) FROM pg_proc), (SELECT count(*) FROM pg_namespace), \
        (SELECT count(*) FROM pg_extension))";
    let before = one.text(objects).await;
    assert_eq!(one.check().await.damage(), None);
    assert_eq!(one.text(objects).await, before);

    // Damage the pages on disk. The check must notice, although PostgreSQL still has good copies of them in memory.
    for (relation, offset, name) in [
        ("public.note", 3 * PAGE + 4_000, "table public.note"),
        ("public.note_pkey", PAGE + 4_000, "index public.note_pkey"),
        ("public.note_tags", PAGE + 8, "index public.note_tags"),
        ("pg_operator", 100, "table pg_operator"),
    ] {
        one.flip(relation, offset).await;
        let expected = format!("{name} has damaged or missing pages");
        assert_eq!(one.check().await.damage(), Some(expected));
        one.flip(relation, offset).await;
    }
    let server = || check(&one.bench.host, SERVER, UNLIMITED);
    let intact = server().await;
    assert_eq!((intact.damage(), intact.error), (None, None));
    one.flip("pg_tablespace", 4_000).await;
    assert_eq!(Vec::from_iter(server().await.on_disk), ["the shared catalogs"]);
    one.flip("pg_tablespace", 4_000).await;

    // Cause damage that leaves all checksums valid: an index lacks a row, and a row has more columns than its table.
    let set_ready = |is_ready: bool| {
        format!("UPDATE pg_index SET indisready = {is_ready} WHERE indexrelid = 'public.word_pkey'::regclass")
    };
    one.run(&set_ready(false)).await;
    one.run("INSERT INTO public.word VALUES ('secret')").await;
    one.run(&set_ready(true)).await;
    one.run(
        "DELETE FROM pg_attribute WHERE attrelid = 'public.row_header'::regclass AND attnum = 2; \
         UPDATE pg_class SET relnatts = 1 WHERE oid = 'public.row_header'::regclass",
    )
    .await;
    fs::remove_file(one.file("public.lost").await).unwrap();
    assert_eq!(
        one.check().await.damage().unwrap(),
        "table public.lost has damaged or missing pages; table public.row_header fails amcheck; \
         index public.word_pkey fails amcheck"
    );
    one.run("DROP TABLE public.lost, public.row_header").await;
    one.run("REINDEX INDEX CONCURRENTLY public.word_pkey").await;
    assert_eq!(one.check().await.damage(), None);

    // Truncate the file of `public.cut`, both with and without a prior ANALYZE. Also give `public.word` a wrong page
    // count in its statistics, which must not count as damage.
    for (analyze, pages) in [("ANALYZE public.cut", 10), ("ANALYZE public.cut", 0), ("", 10), ("", 0)] {
        one.run(&format!(
            "CREATE TABLE public.cut (id int PRIMARY KEY) WITH (autovacuum_enabled = off); \
             INSERT INTO public.cut SELECT generate_series(1, 5000); {analyze}; \
             UPDATE pg_class SET relpages = 99 WHERE oid = 'public.word'::regclass"
        ))
        .await;
        one.run("CHECKPOINT").await;
        let file = File::options().write(true).open(one.file("public.cut").await).unwrap();
        file.set_len(pages * PAGE).unwrap();
        assert_eq!(
            one.check().await.damage().as_deref(),
            Some("table public.cut has damaged or missing pages"),
            "{analyze}, {pages}"
        );
        one.run("DROP TABLE public.cut").await;
    }

    // The check reads everything twice: once from the files, and once with amcheck. With a rate limit of half the
    // database's size per second, it therefore needs about four seconds.
    let size: u64 = one.text("SELECT pg_database_size(current_database())::text").await.parse().unwrap();
    let began = Instant::now();
    check(&one.bench.host, &one.database, size / 2).await;
    assert!(began.elapsed() > Duration::from_secs(3), "{:?}", began.elapsed());
}

#[tokio::test]
async fn a_table_may_be_dropped_while_the_relations_are_listed() {
    let one = Fixture::new().await;
    let drops = async {
        let mut session = one.session().await;
        loop {
            for sql in ["CREATE TABLE public.churn ()", "DROP TABLE public.churn"] {
                sqlx::raw_sql(sql).execute(&mut session).await.unwrap();
            }
        }
    };
    let listings = async {
        for _ in 0..100 {
            let relations = list(one.bench.host.server(), &one.database).await.unwrap();
            assert!(relations.iter().any(|one| one.name == "table public.note"));
        }
    };
    tokio::select! {
        () = listings => {}
        () = drops => {}
    }
}

#[tokio::test]
async fn writes_and_schema_changes_during_a_check_are_not_reported_as_damage() {
    let one = Fixture::new().await;
    let work = async {
        let mut session = one.session().await;
        loop {
            for sql in [
                "CREATE TABLE public.churn AS SELECT i, 'x' AS pad FROM generate_series(1, 5000) i",
                "CREATE INDEX CONCURRENTLY churn_i ON public.churn (i)",
                "UPDATE public.churn SET i = i + 1",
                "CHECKPOINT",
                "REINDEX INDEX CONCURRENTLY public.churn_i",
                "DELETE FROM public.churn",
                "VACUUM public.churn",
                "TRUNCATE public.churn",
                "DROP TABLE public.churn",
            ] {
                sqlx::raw_sql(sql).execute(&mut session).await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    };
    let checks = async {
        for _ in 0..3 {
            assert_eq!(one.check().await.damage(), None);
        }
    };
    tokio::select! {
        () = checks => {}
        () = work => {}
    }
}
