//! `schema push` and `tenant import` can first try their SQL on a scratch database. Tests these trial runs, and the
//! channel options that `schema push` sets.

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;

use crate::migrations::fixture::{Channel, PATIENT, all_of};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrations_and_dumps_are_tested_on_a_scratch_database_first() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    all_of([
        a_push_is_tried(&fleet).await.context("a push"),
        a_held_version_keeps_its_repeatable_files(&fleet).await.context("repeatable files"),
        a_held_version_keeps_its_seeds(&fleet).await.context("seeds"),
        two_histories_are_compared(&fleet).await.context("two histories"),
        each_schema_has_its_history(&fleet).await.context("several histories"),
        hasura_is_imported_by_its_state(&fleet).await.context("Hasura"),
    ])?;
    fleet.shutdown().await
}

async fn a_push_is_tried(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "tried").await?;
    app.push_with(&[("1_a.sql", PATIENT)], "", 0, &["ran on an empty scratch database"])?;
    app.expect("schema delete tried --confirm tried", 0, &[])?;
    app.expect("schema show tried", 3, &[])?;
    app.push_with(&[], "--new-tenants after-rollout --drift-ignore tmp_* --no-trial", 0, &["not checked"])?;
    for flags in ["--dry-run", ""] {
        app.push_with(
            &[("2_b.sql", "ALTER TABLE absent ADD x int;")],
            flags,
            8,
            &["2_b.sql:1", "does not exist", "group vn-1, agent vn-1", "--no-trial"],
        )?;
    }
    app.expect("group cordon vn-1", 0, &[])?;
    app.push_with(&[], "--dry-run", 0, &["syntax only"])?;
    app.push_with(&[("2_b.sql", "\nALTER TABEL patient ADD x int;")], "--dry-run", 2, &["2_b.sql:2"])?;
    app.expect("group uncordon vn-1", 0, &[])?;
    for list in ["tenant ls", "schema ls"] {
        ensure!(!app.expect(list, 0, &[])?.contains("trial-"));
    }

    app.push_with(&[("2_b.sql", "ALTER TABLE patient ADD x int;")], "", 0, &["get version 1"])?;
    app.onboard("vn", &["a"]).await?;
    app.expect_versions("a=1")?;
    app.expect("rollout start tried --wait", 0, &[])?;
    app.onboard("vn", &["b"]).await?;
    app.expect_versions("a=2 b=2")?;
    app.expect("schema delete tried --confirm tried", 2, &["uses tried"])?;

    let as_owner = "DO $$ BEGIN EXECUTE format('SET ROLE %I', current_database() || '_ddl'); END $$";
    app.sql("a", &format!("{as_owner}; CREATE TABLE tmp_1 (id serial PRIMARY KEY); CREATE TABLE other ()"))
        .await?;
    let (_, drift) = app.admin.code_and_output("schema drift tried")?;
    ensure!(drift.contains("public.other") && !drift.contains("tmp_1"), "{drift}");
    Ok(())
}

/// With `--new-tenants after-rollout`, a new tenant is created at the previous version until the rollout has run. The
/// tenant must get the repeatable files of that previous version.
async fn a_held_version_keeps_its_repeatable_files(fleet: &Fleet) -> Result<()> {
    let view = |columns| format!("CREATE OR REPLACE VIEW v AS SELECT {columns} FROM patient;");
    let app = Channel::new(fleet, "held", &[("V1__a.sql", PATIENT), ("R__v.sql", &view("id"))]).await?;
    app.push_with(
        &[("V2__b.sql", "ALTER TABLE patient ADD x int;"), ("R__v.sql", &view("id, x"))],
        "--new-tenants after-rollout --no-trial",
        0,
        &[],
    )?;
    app.onboard("vn", &["held"]).await?;
    app.expect_sql("held", "SELECT count(id) FROM v", "0").await?;
    app.expect("rollout start held --wait", 0, &[])?;
    app.expect_sql("held", "SELECT count(x) FROM v", "0").await?;

    // A new tenant would start from the baseline B3 and skip V3. Existing tenants do run V3, so the trial must run it
    // too.
    app.push_with(
        &[("V3__c.sql", "DROP TABLE absent;"), ("B3__all.sql", "CREATE TABLE patient (id int, x int);")],
        "",
        8,
        &["V3__c.sql:1"],
    )
    .map(drop)
}

/// A new tenant that is created at the previous version must also get the seed files of that version.
async fn a_held_version_keeps_its_seeds(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "seeded").await?;
    let flags = format!("--seed {}/seed.sql --new-tenants after-rollout --no-trial", app.folder());
    let first = [("1_a.sql", "CREATE TABLE ward (beds int);"), ("seed.sql", "INSERT INTO ward VALUES (1);")];
    app.push_with(&first, &flags, 0, &[])?;
    app.push_with(&[("2_b.sql", "ALTER TABLE ward ADD floor int;")], &flags, 0, &[])?;
    for beds in [2, 3] {
        let seed = format!("INSERT INTO ward (beds, floor) VALUES ({beds}, 1);");
        app.push_with(&[("seed.sql", &seed)], &flags, 0, &[])?;
    }
    app.onboard("vn", &["early"]).await?;
    app.expect_sql("early", "SELECT beds FROM ward", "1").await?;
    app.expect("rollout start seeded --wait", 0, &[])?;
    app.onboard("vn", &["late"]).await?;
    app.expect_sql("late", "SELECT beds FROM ward", "3").await
}

async fn two_histories_are_compared(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "two").await?;
    let first = [("000001_a.up.sql", "CREATE TABLE invoice AS SELECT 25 AS amount;")];
    app.push_with(&first, "--database-setting intervalstyle=iso_8601 --no-trial", 0, &[])?;
    app.onboard("vn", &["acme"]).await?;
    app.expect(
        &format!("tenant export acme {}/.first", app.folder()),
        0,
        &["SET intervalstyle = 'iso_8601'"],
    )?;
    let cents = "UPDATE invoice SET amount = amount * 100";
    app.push(&[("000002_b.up.sql", cents)])?;
    app.sql("acme", &format!("{cents}; UPDATE schema_migrations SET version = 2")).await?;
    let import = format!("tenant import again {}", app.export("acme")?);
    app.expect(&format!("{import} --dry-run"), 0, &["loaded into a scratch database"])?;
    app.expect(&import, 0, &[])?;
    app.expect("tenant migrate again", 0, &[])?;
    app.expect_sql("again", "SELECT amount FROM invoice", "2500").await?;

    app.sql("again", "UPDATE schema_migrations SET version = 1").await?;
    app.expect(
        &format!("tenant import behind {} --dry-run", app.export("again")?),
        8,
        &["two histories disagree"],
    )
    .map(drop)
}

async fn each_schema_has_its_history(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "several").await?;
    let flags = format!("--default-schema ehr --history ext={0}/ext --bootstrap {0}/start.sql", app.folder());
    let files = [
        ("start.sql", "CREATE SCHEMA ext; CREATE EXTENSION citext SCHEMA ext;"),
        ("ext/V1__code.sql", "CREATE DOMAIN code AS citext;"),
        ("V1__ward.sql", "CREATE TABLE ward (code ext.code);"),
    ];
    app.push_with(&files, &flags, 0, &[])?;
    app.onboard("vn", &["several"]).await?;
    app.roll_out(&[("ext/V3__unit.sql", "CREATE TABLE unit ();")], &flags, 0, &[])?;
    app.expect(&format!("tenant import several-copy {}", app.export("several")?), 0, &[])?;
    let scripts = "SELECT concat((SELECT string_agg(script, ' ' ORDER BY installed_rank) FROM ext.flyway_schema_history), ', ', \
        (SELECT script FROM ehr.flyway_schema_history), ', ', to_regclass('ext.unit'))";
    app.expect_sql("several-copy", scripts, "V1__code.sql V3__unit.sql, V1__ward.sql, ext.unit").await?;
    app.push_with(&[("ext/V2__late.sql", "SELECT 1;")], &flags, 2, &["sorts before"]).map(drop)
}

async fn hasura_is_imported_by_its_state(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "hasura").await?;
    let dump = r#"CREATE SCHEMA hdb_catalog;
CREATE TABLE hdb_catalog.hdb_version (cli_state jsonb);
INSERT INTO hdb_catalog.hdb_version VALUES ('{"migrations": {"default": {"1718107200000": false}}}');
"#;
    let files =
        [("1718107200000_a/up.sql", "SELECT 1"), ("1718107300000_b/up.sql", PATIENT), (".dump.sql", dump)];
    app.push_with(&files, "--no-trial", 0, &["layout hasura"])?;
    app.expect(
        &format!("tenant import h --region vn --channel hasura --from {}/.dump.sql", app.folder()),
        0,
        &[],
    )?;
    app.expect_versions("h=1")
}
