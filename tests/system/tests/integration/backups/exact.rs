//! Tests schemas that would not survive a plain `pg_dump` and `pg_restore`. Reeve must either restore them exactly, or
//! report the differences.

use anyhow::{Context, Result, ensure};

use crate::backups::fixture::{NAME, small_fleet};
use crate::migrations::fixture::Channel;

/// Each case has a schema with rows, a query, and the result that the query must return before and after a restore.
const CASES: [(&str, &str, &str); 9] = [
    (
        // The functions and the view refer to other objects by names that are not schema-qualified.
        "CREATE EXTENSION unaccent; CREATE EXTENSION citext;
         CREATE FUNCTION fold(t text) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT lower(unaccent(t)) $$;
         CREATE TABLE street (name text, code citext); INSERT INTO street VALUES ('Đồng Khởi', 'DK');
         CREATE FUNCTION fold_later(t text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN fold(t); END $$;
         CREATE TABLE lane (name text); CREATE INDEX ON lane (fold_later(name)); INSERT INTO lane VALUES ('Ấp');
         CREATE VIEW other_street AS SELECT name FROM street WHERE code IS DISTINCT FROM 'dk';",
        "SELECT fold(name), (SELECT count(*) FROM other_street) FROM street",
        "dong khoi|0",
    ),
    (
        // A constraint reads a table that is loaded later. A child table inherits the constraint.
        "CREATE TABLE ward (code text PRIMARY KEY); INSERT INTO ward VALUES ('icu');
         CREATE FUNCTION is_ward(c text) RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT EXISTS (SELECT FROM ward WHERE code = c) $$;
         CREATE DOMAIN ward_code AS text CHECK (is_ward(VALUE));
         CREATE TABLE bed (ward ward_code CONSTRAINT known CHECK (is_ward(ward)), size varchar CHECK (size IN ('s', 'l')));
         CREATE TABLE cot () INHERITS (bed); INSERT INTO cot VALUES ('icu', 's');
         COMMENT ON CONSTRAINT known ON bed IS 'kept';",
        "SELECT count(*), max(obj_description(oid, 'pg_constraint')) FROM pg_constraint WHERE conname = 'known' AND convalidated",
        "2|kept",
    ),
    (
        // PostgreSQL cannot validate a domain that is inside an array.
        "CREATE DOMAIN dose AS int CHECK (VALUE > 0); CREATE TABLE plan (doses dose[]); INSERT INTO plan VALUES ('{1,2}');",
        "SELECT doses FROM plan",
        "{1,2}",
    ),
    (
        // The hash of an enum value depends on its OID, so a restored row may belong in another partition. Also, one
        // partition has its columns in a different order.
        "CREATE TYPE kind AS ENUM ('a', 'b', 'c', 'd', 'e', 'f', 'g', 'h');
         CREATE TABLE result (k kind, n int) PARTITION BY HASH (k);
         CREATE TABLE result0 PARTITION OF result FOR VALUES WITH (modulus 2, remainder 0);
         CREATE TABLE result1 (n int, k kind); ALTER TABLE result ATTACH PARTITION result1 FOR VALUES WITH (modulus 2, remainder 1);
         INSERT INTO result SELECT k, n FROM unnest(enum_range(NULL::kind)) WITH ORDINALITY AS e (k, n);",
        "SELECT sum(n), min(n) FILTER (WHERE k = 'c') FROM result",
        "36|3",
    ),
    (
        // The function of a partition key has changed, so the dump has a row in the wrong partition.
        "CREATE FUNCTION shard(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN 0; END $$;
         CREATE TABLE sample (n int) PARTITION BY LIST (shard(n));
         CREATE TABLE sample0 PARTITION OF sample FOR VALUES IN (0); CREATE TABLE sample1 PARTITION OF sample DEFAULT;
         INSERT INTO sample VALUES (1), (2);
         CREATE OR REPLACE FUNCTION shard(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN n % 2; END $$;",
        "SELECT sum(n) FROM sample",
        "3",
    ),
    (
        "CREATE TABLE chart (sealed boolean, body text);
         ALTER TABLE chart ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
         CREATE POLICY see ON chart USING (NOT sealed) WITH CHECK (true);
         INSERT INTO chart VALUES (false, 'open'), (true, 'sealed');
         CREATE MATERIALIZED VIEW chart_search AS SELECT body FROM chart; CREATE UNIQUE INDEX ON chart_search (body);",
        "SELECT body FROM chart_search",
        "open",
    ),
    (
        // `note` has enough rows for several batches, and one row looks like COPY's end marker. The table `nothing`
        // has no columns.
        r"CREATE TABLE note (body text); INSERT INTO note SELECT repeat('x', 5000) || n FROM generate_series(1, 1000) n;
         INSERT INTO note VALUES ('\.'); CREATE TABLE nothing (); INSERT INTO nothing DEFAULT VALUES;",
        "SELECT count(DISTINCT body), (SELECT count(*) FROM nothing) FROM note",
        "1001|1",
    ),
    (
        // This case and the next have stored values that change if they are recomputed. A backup preserves those
        // values, but an export does not.
        "CREATE FUNCTION vat(n numeric) RETURNS numeric LANGUAGE sql IMMUTABLE AS $$ SELECT n * 0.08 $$;
         CREATE TABLE invoice (net numeric, tax numeric GENERATED ALWAYS AS (vat(net)) STORED, paid boolean DEFAULT false);
         INSERT INTO invoice VALUES (100);
         CREATE OR REPLACE FUNCTION vat(n numeric) RETURNS numeric LANGUAGE sql IMMUTABLE AS $$ SELECT n * 0.10 $$;
         INSERT INTO invoice VALUES (100);",
        "SELECT sum(tax) FROM invoice",
        "18.00",
    ),
    (
        "CREATE MATERIALIZED VIEW wards AS SELECT count(*) FROM ward; INSERT INTO ward VALUES ('new');
         CREATE MATERIALIZED VIEW unfilled AS TABLE ward WITH NO DATA;",
        "SELECT count, (SELECT relispopulated FROM pg_class WHERE relname = 'unfilled') FROM wards",
        "1|f",
    ),
];

/// A schema that cannot be restored exactly, because two functions are replaced after the rows are written.
const BROKEN: &str = "
    CREATE FUNCTION is_short(t text) RETURNS boolean LANGUAGE sql IMMUTABLE AS 'SELECT true';
    CREATE FUNCTION initial(t text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT t';
    CREATE DOMAIN short AS text CONSTRAINT short CHECK (is_short(VALUE));
    CREATE TABLE patient (name text CONSTRAINT brief CHECK (is_short(name)), aliases short[]);
    CREATE UNIQUE INDEX by_initial ON patient (initial(name));
    INSERT INTO patient VALUES ('Nguyễn Thị Lan', '{Lan}'), ('Ngô', '{}');
    CREATE OR REPLACE FUNCTION is_short(t text) RETURNS boolean LANGUAGE sql IMMUTABLE AS 'SELECT length(t) < 3';
    CREATE OR REPLACE FUNCTION initial(t text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT left(t, 1)';
    CREATE TABLE gone (); CREATE TABLE reference (id int, target regclass);
    INSERT INTO reference SELECT n, CASE n WHEN 7 THEN 'by_initial' ELSE 'gone' END::regclass FROM generate_series(1, 20) n;
    CREATE MATERIALIZED VIEW names AS SELECT name FROM patient; CREATE INDEX ON names (initial(name));
    GRANT EXECUTE ON FUNCTION initial TO PUBLIC;";
const DIFFERENCES: [&str; 4] = [
    "constraint brief on public.patient is NOT VALID",
    "constraint short on public.short is NOT VALID",
    "index public.by_initial could not be created",
    "table public.reference lacks 1 of its rows",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn awkward_schemas_come_back_the_same_or_their_differences_are_named() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    let schema: String = CASES.iter().map(|(schema, ..)| *schema).collect();
    let exact = Channel::new(&fleet, "exact", &[("1_init.sql", &schema)]).await?;
    exact.expect("backup policy --every off --drill-every off", 0, &[])?;
    fleet.add_backup_stores(0).await?;
    comes_back_the_same(&exact).await.context("exact restore")?;
    let broken = Channel::new(&fleet, "broken", &[("1_init.sql", BROKEN)]).await?;
    differences_are_named(&broken).await.context("differences")?;
    drop((exact, broken));
    fleet.shutdown().await
}

async fn expect_results(app: &Channel<'_>, slug: &str, cases: &[(&str, &str, &str)]) -> Result<()> {
    for (_, query, result) in cases {
        app.expect_sql(slug, &format!("SET search_path = public; {query}"), result).await?;
    }
    Ok(())
}

async fn comes_back_the_same(app: &Channel<'_>) -> Result<()> {
    app.expect("tenant create hue --region vn --allow-region eu --channel exact", 0, &[])?;
    expect_results(app, "hue", &CASES).await.context("before")?;
    let steps = app.admin.json("tenant move hue --to eu", 0)?["steps"].to_string();
    ensure!(steps.contains("row hashes match the backup"), "{steps}");
    // The initial copy is compared with the backup, including its generated columns. For rows that change later, the
    // target computes those columns itself, so the comparison with the source reports them as not checked.
    let computed = "not checked: the generated columns of table public.invoice, which the target computes\"";
    ensure!(steps.contains(computed) && steps.matches("not checked").count() == 1, "{steps}");
    expect_results(app, "hue", &CASES).await.context("moved")?;
    // After the move, new rows still get their generated column, and a refresh runs the view's original query.
    let write = "SET search_path = public; REFRESH MATERIALIZED VIEW wards; \
        WITH new AS (INSERT INTO invoice VALUES (10) RETURNING tax) SELECT tax, (TABLE wards) FROM new";
    app.expect_sql("hue", write, "1.00|2").await?;
    app.expect("restore hue --backup latest --as copy", 0, &[])?;
    expect_results(app, "copy", &CASES).await.context("restored")?;

    let folder = tempfile::tempdir()?;
    let file = folder.path().join("hue.dump").display().to_string();
    app.expect(&format!("tenant export copy {file}"), 0, &[])?;
    let import = format!("tenant import vinh --region vn --channel exact --from {file}");
    app.expect(&import, 0, &["not checked", "recomputed values"])?;
    expect_results(app, "vinh", &CASES[..7]).await.context("imported")
}

async fn differences_are_named(app: &Channel<'_>) -> Result<()> {
    app.expect("tenant create dalat --region vn --channel broken", 0, &[])?;
    app.expect("backup create dalat", 0, &[])?;
    app.sql("dalat", "INSERT INTO public.reference VALUES (21)").await?;
    let (restore, count) =
        ("restore dalat --backup latest --confirm dalat", "SELECT count(*) FROM public.reference");
    let output = app.expect(
        restore,
        8,
        &[&DIFFERENCES[..], &["RESTORE_DIFFERS", "--accept-row-differences"]].concat(),
    )?;
    ensure!(!output.contains(NAME), "the error quotes a row");
    let only_rows = [DIFFERENCES[3], "--accept-row-differences"];
    let output = app.expect(&format!("{restore} --accept-differences"), 8, &only_rows)?;
    ensure!(!output.contains(DIFFERENCES[0]), "the error names an accepted difference: {output}");
    app.expect_sql("dalat", count, "21").await?;

    app.expect(&format!("{restore} --accept-row-differences"), 0, &["accepted differences"])?;
    app.expect_sql("dalat", count, "19").await?;
    // The dump role may not query this materialized view, so the restore refreshed it instead of copying its rows.
    app.expect_sql("dalat", "SELECT count(*) FROM public.names", "2").await?;
    let refused = app.sql("dalat", "INSERT INTO public.patient VALUES ('Trần')").await;
    ensure!(refused.is_err(), "a constraint that is NOT VALID must still be enforced for new rows");
    Ok(())
}
