//! Tests that the privileges and row-level security policies in migration files take effect in the tenants' databases.

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;

use crate::migrations::fixture::{Channel, all_of};

/// A query that lists the application's privileges on each table, by their initials. For example, `a=SI` means that
/// the application has SELECT and INSERT on the table `a`.
const PRIVILEGES: &str = "SELECT string_agg(relname || '=' || (SELECT concat(string_agg(left(p, 1), '')) \
    FROM unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS p WHERE has_table_privilege(current_database(), c.oid, p)), ' ' ORDER BY relname) \
    FROM pg_class c WHERE relkind IN ('r', 'p') AND relnamespace = 'public'::regnamespace";
/// A partitioned table with a hidden row, a function that adds a partition, and two functions that are revoked.
const NOTE: &str = "CREATE SCHEMA care;
    CREATE FUNCTION care.first() RETURNS int LANGUAGE sql AS 'SELECT 1';
    REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA care FROM PUBLIC;
    CREATE TABLE care.note (owner text, day int) PARTITION BY LIST (day);
    CREATE TABLE care.note_0 PARTITION OF care.note FOR VALUES IN (0);
    INSERT INTO care.note VALUES ('doctor', 0);
    ALTER TABLE care.note ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON care.note USING (owner = current_setting('app.user_id', true));
    CREATE FUNCTION care.add_partition() RETURNS void SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN
        EXECUTE format('CREATE TABLE care.note_%1$s PARTITION OF care.note FOR VALUES IN (%1$s)', (SELECT count(*) FROM pg_inherits));
    END $$;
    CREATE FUNCTION care.all_notes() RETURNS bigint SECURITY DEFINER LANGUAGE sql AS 'SELECT count(*) FROM care.note';
    REVOKE ALL ON FUNCTION care.all_notes() FROM PUBLIC;";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn access_rules_in_migration_files_take_effect() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn", "eu"]).direct().start().await?;
    all_of([
        revoked_stays_revoked(&fleet).await.context("revoked"),
        default_grants_open_nothing_that_is_closed(&fleet).await.context("default grants"),
        a_push_stops_at_what_default_grants_would_open(&fleet).await.context("the review"),
        revoked_in_an_import(&fleet).await.context("an import"),
        an_import_keeps_explicit_grants(&fleet).await.context("later tables of an import"),
        only_stated_grants(&fleet).await.context("stated grants"),
        older_tenants_wait_for_an_operator(&fleet).await.context("an older tenant"),
        no_row_is_missed(&fleet).await.context("forced row security"),
        readers_change_nothing(&fleet).await.context("read-only logins"),
    ])?;
    fleet.shutdown().await
}

async fn revoked_stays_revoked(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "log").await?;
    let first = [("1_a.sql", "CREATE ROLE app; GRANT ALL ON SCHEMA public TO app;
        CREATE TABLE a (id int) PARTITION BY LIST (id); CREATE TABLE a1 PARTITION OF a DEFAULT; REVOKE UPDATE, DELETE ON a FROM app;
        CREATE TABLE b (id int); REVOKE DELETE ON b FROM CURRENT_USER;
        CREATE TABLE c AS SELECT generate_series(1, 3) AS id; ALTER TABLE c ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON c TO app USING (id = 1); CREATE POLICY all_rows ON c TO readonly, anon USING (true);
        GRANT SELECT ON c TO readonly; CREATE VIEW v AS TABLE c; ALTER VIEW v OWNER TO app;
        CREATE TABLE d AS SELECT 1 AS id; ALTER TABLE d ENABLE ROW LEVEL SECURITY;"),
        ("2_note.sql", NOTE)];
    let roles = "--role app=application,readonly=reader,anon=none";
    app.push_with(&first, "", 2, &["--role"])?;
    app.push_with(&[], roles, 8, &["--tables-without-policies"])?;
    app.push_with(
        &[],
        &format!("{roles} --tables-without-policies allow"),
        0,
        &["skipped", "CREATE on a schema"],
    )?;
    app.create("log")?;
    app.roll_out(&[("3_b.sql", "CREATE TABLE e (id int);")], "", 0, &[])?;
    let check = async |slug: &str| {
        app.expect_sql(slug, PRIVILEGES, "a=SI a1=SI b=SIU c=SIUD d=SIUD e=SIUD").await?;
        let seen = app
            .as_application(
                slug,
                "SELECT concat((SELECT count(*) FROM c), (SELECT count(*) FROM v), (SELECT count(*) FROM d))",
            )
            .await?;
        ensure!(seen == "111", "{seen}");
        expect_closed_notes(&app, slug).await?;
        let reader = "SELECT string_agg(t, '') FROM unnest('{b,c}'::text[]) AS t WHERE has_table_privilege(current_database() || '_read', t, 'SELECT')";
        app.expect_sql(slug, reader, "c").await
    };
    check("log").await?;
    app.through_copies("log", check).await?;
    app.roll_out(&[("4_c.sql", "CREATE TABLE f (id int); GRANT DELETE ON b TO CURRENT_USER; CREATE POLICY none ON d USING (false);")], "", 0, &[])?;
    for slug in ["log", "log-copy"] {
        app.expect_sql(slug, PRIVILEGES, "a=SI a1=SI b=SIUD c=SIUD d=SIUD e=SIUD f=SIUD").await?;
        ensure!(app.as_application(slug, "SELECT count(*) FROM d").await? == "0");
    }
    app.push(&[("5_d.sql", "DROP POLICY none ON d;")])?;
    app.expect("tenant migrate log", 8, &["without a policy"])?;
    ensure!(app.as_application("log", "SELECT count(*) FROM d").await? == "0");
    Ok(())
}

async fn default_grants_open_nothing_that_is_closed(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "notes", &[("1_note.sql", NOTE)]).await?;
    app.create("notes")?;
    expect_closed_notes(&app, "notes").await
}

async fn a_push_stops_at_what_default_grants_would_open(fleet: &Fleet) -> Result<()> {
    let first = "CREATE TABLE ev AS SELECT 1 AS id; ALTER TABLE ev ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON ev USING (false);
        CREATE VIEW evv AS TABLE ev; CREATE VIEW above AS TABLE evv; CREATE MATERIALIZED VIEW kept AS TABLE ev;
        CREATE FUNCTION seen() RETURNS bigint SECURITY DEFINER LANGUAGE sql AS 'SELECT count(*) FROM ev';
        CREATE FUNCTION callable() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT 1';
        DO $$ BEGIN REVOKE ALL ON FUNCTION seen() FROM PUBLIC; END $$;";
    let app = Channel::unpushed(fleet, "views").await?;
    let found = ["through public.above, public.evv, public.kept.", "routine public.seen() is revoked"];
    app.push_with(&[("1_a.sql", first)], "", 8, &found)?;
    // Files that are stored already still build a tenant.
    app.push(&[])?;
    app.create("views")?;
    let second = "ALTER VIEW evv SET (security_invoker = true); GRANT SELECT ON kept TO app;
        REVOKE ALL ON ROUTINE seen FROM CURRENT_USER;";
    app.push_with(&[("2_b.sql", second)], "--role app=application", 0, &[])?;
    app.expect("tenant migrate views", 0, &[])?;
    let role = [("3_c.sql", "CREATE ROLE app LOGIN PASSWORD 'x';")];
    app.push_with(&role, "", 4, &["3_c.sql", "--allow-secret"])?;
    let seen = "SELECT concat((SELECT count(*) FROM above), (SELECT count(*) FROM kept), callable(), \
        has_function_privilege('seen()', 'EXECUTE'))";
    ensure!(app.as_application("views", seen).await? == "011f");

    // A tenant can stay between two new versions. Within the history of a first push, only a pin can put it.
    let files = [
        ("1_a.sql", "CREATE TABLE n (id int); CREATE VIEW v AS TABLE n;"),
        ("2_b.sql", "ALTER TABLE n ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON n USING (false);"),
        ("3_c.sql", "ALTER VIEW v SET (security_invoker = true);"),
    ];
    let between = Channel::unpushed(fleet, "between").await?;
    between.push(&files[..1])?;
    between.push_with(&files[1..], "", 8, &["through public.v. In 2_b.sql"])?;
    let history = Channel::unpushed(fleet, "history").await?;
    history.push_with(&files, "", 0, &[])?;
    let create = "tenant create halfway --region vn --channel history --schema-version 2";
    history.expect(create, 8, &["through public.v. Choose a later version"])?;
    Ok(())
}

/// Adds a partition as the application. Checks that no partition is open, and which functions the application can call.
async fn expect_closed_notes(app: &Channel<'_>, slug: &str) -> Result<()> {
    ensure!(
        app.as_application(slug, "SELECT care.add_partition(); SELECT count(*) FROM care.note").await? == "0"
    );
    let open = "SELECT count(*) FROM pg_inherits WHERE inhparent = 'care.note'::regclass \
        AND has_table_privilege(current_database(), inhrelid, 'SELECT, INSERT, UPDATE, DELETE')";
    app.expect_sql(slug, open, "0").await?;
    let callable = "SELECT string_agg(proname, ' ') FROM pg_proc WHERE pronamespace = 'care'::regnamespace \
        AND has_function_privilege(current_database(), oid, 'EXECUTE')";
    app.expect_sql(slug, callable, "add_partition").await
}

/// A migration revokes privileges on a table that it names without a schema. An imported tenant must lack those
/// privileges too, even if that tenant has a different `search_path`.
async fn revoked_in_an_import(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "path").await?;
    let file = "CREATE SCHEMA s; CREATE TABLE log (id int); REVOKE UPDATE, DELETE ON log FROM CURRENT_USER;";
    app.push_with(&[("1_a.sql", file)], "", 0, &[])?;
    app.create("path")?;
    let folder = tempfile::tempdir()?;
    let dump = folder.path().join("path.dump").display().to_string();
    app.expect(&format!("tenant export path {dump}"), 0, &[])?;
    let import = format!("tenant import path-2 --region vn --channel path --from {dump}");
    app.expect(&format!("{import} --database-setting search_path=s,public"), 0, &[])?;
    app.expect_sql("path-2", PRIVILEGES, "log=SI").await?;
    let path = app.as_application("path-2", "SHOW search_path").await?;
    ensure!(path.starts_with("s,"), "{path}");
    app.expect("isolation scan path-2", 0, &[]).map(drop)
}

/// Later tables get automatic grants only if the source's application could use every table.
async fn an_import_keeps_explicit_grants(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "later").await?;
    let table = "CREATE TABLE public.a (id int);\n";
    let [narrow, wide] =
        ["SELECT", "ALL"].map(|what| format!("{table}GRANT {what} ON TABLE public.a TO app;\n"));
    let files = [("1_a.sql", table), (".narrow.sql", narrow.as_str()), (".wide.sql", wide.as_str())];
    app.push_with(&files, "--role app=application --no-trial", 0, &[])?;
    for slug in ["narrow", "wide"] {
        let import = format!("tenant import {slug} --region vn --channel later --schema-version 1");
        app.expect(&format!("{import} --from {}/.{slug}.sql", app.folder()), 0, &[])?;
    }
    app.roll_out(&[("2_b.sql", "CREATE TABLE b (id int);")], "--no-trial", 0, &[])?;
    app.expect_sql("narrow", PRIVILEGES, "a=S b=").await?;
    app.expect_sql("wide", PRIVILEGES, "a=SIUD b=SIUD").await
}

async fn only_stated_grants(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "stated").await?;
    let tables = "CREATE TABLE public.a (id int);\nCREATE TABLE public.b (id int);\nCREATE SCHEMA private;\nCREATE MATERIALIZED VIEW public.m AS SELECT 1;\n";
    let (file, dump) = (
        format!("{tables}GRANT SELECT, INSERT ON a TO app;"),
        format!("{tables}GRANT SELECT ON TABLE public.b TO app;\n"),
    );
    app.push_with(
        &[("1_a.sql", &file), (".dump.sql", &dump)],
        "--role app=application --grants stated",
        0,
        &[],
    )?;
    app.create("stated")?;
    app.expect_sql("stated", PRIVILEGES, "a=SI b=").await?;
    app.expect(
        &format!(
            "tenant import dumped --region vn --channel stated --schema-version 1 --from {}/.dump.sql",
            app.folder()
        ),
        0,
        &[],
    )?;
    app.expect_sql("dumped", PRIVILEGES, "a= b=S").await?;
    let more = "SELECT has_schema_privilege(current_database(), 'private', 'USAGE') OR has_function_privilege('public', '_reeve.refresh_materialized_view(regclass, boolean)', 'EXECUTE')";
    for slug in ["stated", "dumped"] {
        app.expect_sql(slug, more, "f").await?;
    }
    Ok(())
}

async fn older_tenants_wait_for_an_operator(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(
        fleet,
        "old",
        &[("1_a.sql", "CREATE TABLE a (id int); REVOKE DELETE ON a FROM CURRENT_USER;")],
    )
    .await?;
    app.create("old")?;
    // Imitate a tenant that Reeve 0.2 created. In such a tenant, the application kept its privileges even if a
    // migration revoked them.
    app.sql("old", "COMMENT ON SCHEMA _reeve IS NULL; DO $$ BEGIN EXECUTE format('GRANT DELETE ON a TO %I', current_database()); END $$").await?;
    app.roll_out(
        &[("2_b.sql", "CREATE TABLE b (id int); REVOKE DELETE ON b FROM CURRENT_USER;")],
        "--no-trial",
        0,
        &[],
    )?;
    app.expect_sql("old", PRIVILEGES, "a=SIUD b=SIU").await?;
    app.roll_out(&[], "--grants automatic --no-trial", 0, &[])?;
    app.expect_sql("old", PRIVILEGES, "a=SIU b=SIU").await
}

async fn no_row_is_missed(fleet: &Fleet) -> Result<()> {
    let first = "CREATE TABLE visit (id int PRIMARY KEY, ward text, fee int);
        ALTER TABLE visit ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY own ON visit USING (ward = current_setting('app.ward', true));";
    let app = Channel::new(fleet, "rows", &[("1_a.sql", first)]).await?;
    app.create("rows")?;
    app.sql("rows", "INSERT INTO visit VALUES (1, 'north', 1), (2, 'south', 2)").await?;
    let files = [
        ("2_b.sql", "UPDATE visit SET fee = fee * 10; CREATE TABLE old AS TABLE visit; ALTER TABLE old ADD FOREIGN KEY (id) REFERENCES visit;
            DO $$ BEGIN UPDATE visit SET fee = fee * 10; EXCEPTION WHEN OTHERS THEN NULL; END $$;
            ALTER TABLE visit NO FORCE ROW LEVEL SECURITY; UPDATE visit SET fee = -fee;
            DO $$ BEGIN ALTER TABLE visit FORCE ROW LEVEL SECURITY; BEGIN UPDATE visit SET fee = -fee; EXCEPTION WHEN OTHERS THEN NULL; END; END $$;
            CREATE FUNCTION seen() RETURNS bigint SECURITY DEFINER LANGUAGE sql AS 'SELECT count(*) FROM visit';"),
        ("3_c.sql", "DO $$ BEGIN UPDATE visit SET fee = fee * 10; COMMIT; END $$;"),
    ];
    app.roll_out(&files, "", 0, &[])?;
    app.expect_sql("rows", "SELECT sum(fee) FROM visit", "3000").await?;
    ensure!(app.as_application("rows", "SELECT concat(sum(fee), ' ', seen()) FROM old").await? == "30 0");

    for unnoticed in [
        "CREATE VIEW v AS TABLE visit; DO $$ BEGIN UPDATE v SET fee = 0; EXCEPTION WHEN OTHERS THEN NULL; END $$;",
        "CREATE MATERIALIZED VIEW m AS TABLE visit; UPDATE old SET fee = m.fee FROM m WHERE m.id = old.id;",
        "ALTER TABLE visit NO FORCE ROW LEVEL SECURITY; CREATE VIEW v AS TABLE visit;
            DO $$ BEGIN ALTER TABLE visit FORCE ROW LEVEL SECURITY; BEGIN UPDATE v SET fee = 0; EXCEPTION WHEN OTHERS THEN NULL; END; END $$;",
        "ALTER TABLE visit NO FORCE ROW LEVEL SECURITY; SET app.ward = 'north';
            DO $$ BEGIN ALTER TABLE visit FORCE ROW LEVEL SECURITY; BEGIN UPDATE visit SET fee = 0; EXCEPTION WHEN OTHERS THEN NULL; END; END $$;",
    ] {
        app.push(&[("4_d.sql", unnoticed)])?;
        app.expect("tenant migrate rows", 8, &["would miss rows"])?;
    }
    let one_ward = "SET app.ward = 'north'; UPDATE visit SET fee = 0;";
    app.roll_out(&[("4_d.sql", one_ward)], "--no-trial --replace", 9, &["row-level security"])?;
    app.push(&[("4_d.sql", &format!("SET row_security = on; {one_ward}"))])?;
    app.expect("rollout resume rows --wait", 0, &[])?;
    app.expect_sql("rows", "SELECT sum(fee) FROM visit", "2000").await
}

async fn readers_change_nothing(fleet: &Fleet) -> Result<()> {
    let first = "CREATE TABLE t (id int);
        CREATE FUNCTION add_row() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (1) RETURNING id';
        CREATE FUNCTION mislabelled() RETURNS int STABLE SECURITY DEFINER LANGUAGE sql AS 'SELECT add_row()';
        CREATE FUNCTION in_view() RETURNS int STABLE SECURITY DEFINER LANGUAGE sql AS 'SELECT add_row()';
        CREATE VIEW v AS SELECT in_view();
        DO $$ BEGIN EXECUTE format('CREATE POLICY p ON t AS RESTRICTIVE TO %I USING (false)', current_database()); END $$;";
    let script = "TABLE t; SELECT mislabelled(); ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC;";
    let app = Channel::new(fleet, "read", &[("1_a.sql", first), (".script", script)]).await?;
    app.create("read")?;
    let mut psql = app.admin.command("psql read --read-only --reason test");
    let output =
        String::from_utf8(psql.args(["--", "-f", &format!("{}/.script", app.folder())]).output()?.stderr)?;
    for text in [
        "permission denied for table t",
        "permission denied for function mislabelled",
        "cannot run ALTER DEFAULT PRIVILEGES",
        "public.in_view()",
    ] {
        ensure!(output.contains(text), "{output}");
    }
    let ran = app.admin.command("query --tenant read").arg("SELECT 1").output()?;
    ensure!(ran.status.success() && !String::from_utf8_lossy(&ran.stderr).contains("row-level"), "{ran:?}");
    app.expect_sql("read", "SELECT count(*) FROM t", "0").await
}
