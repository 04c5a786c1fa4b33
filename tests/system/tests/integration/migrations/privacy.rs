//! Tests that values from a tenant's rows do not leave the database host in error messages or audit records. Also
//! tests that the audit log shows which user accessed a table.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reeve_local::Fleet;
use serde_json::Value;
use sqlx::Executor;

use crate::migrations::fixture::{Channel, PATIENT, all_of};

/// Statements whose errors can quote the patient's name.
const ERRORS: [&str; 28] = [
    "SELECT name::int FROM patient",
    "SELECT name::date FROM patient",
    "SELECT name::json FROM patient",
    "SELECT name::shift FROM patient",
    "SELECT name::int[] FROM patient",
    "SELECT name::regclass FROM patient",
    "SELECT quote_ident(name)::regtype FROM patient",
    "SELECT (name || ' ) (')::jsonpath FROM patient",
    "SELECT to_tsquery('simple', name || ' a b') FROM patient",
    "SELECT to_date(name, 'YYYY') FROM patient",
    "SELECT timezone(name, now()) FROM patient",
    "SELECT date_trunc(name, now()) FROM patient",
    "SELECT convert_to('a', name) FROM patient",
    "SELECT current_setting(name) FROM patient",
    "SELECT set_config('work_mem', name, true) FROM patient",
    "SELECT has_table_privilege('patient', name) FROM patient",
    "SELECT pg_has_role(name, 'USAGE') FROM patient",
    "ALTER TABLE patient ADD CHECK (name = '')",
    "INSERT INTO patient (name) SELECT name FROM patient; CREATE UNIQUE INDEX ON patient (name)",
    "DO $$ BEGIN EXECUTE (SELECT name FROM patient); END $$",
    "DO $$ BEGIN EXECUTE (SELECT format('SELECT %I FROM patient', name) FROM patient); END $$",
    "DO $$ BEGIN EXECUTE (SELECT format('CREATE VIEW v AS SELECT %I()', name) FROM patient); END $$",
    "DO $$ BEGIN EXECUTE (SELECT format('ALTER TABLE patient ADD %I int NOT NULL', name) FROM patient); END $$",
    "DO $$ BEGIN EXECUTE (SELECT format('ALTER TABLE patient ADD CONSTRAINT %I CHECK (false)', name) FROM patient); END $$",
    "DO $$ BEGIN RAISE 'taken by %', (SELECT name FROM patient); END $$",
    "DO $$ BEGIN ASSERT false, (SELECT name FROM patient); END $$",
    "DO $$ DECLARE n text := name FROM patient; BEGIN RAISE undefined_table USING MESSAGE = n, DETAIL = n, HINT = n, TABLE = n; END $$",
    "DO $$ BEGIN PERFORM name::int FROM patient; EXCEPTION WHEN OTHERS THEN RAISE 'failed: %', SQLERRM; END $$",
];

/// Statements that a person might type. The test replaces each `{}` with a random word, and later checks that the word
/// has not leaked.
const STATEMENTS: [&str; 12] = [
    "SELECT id FROM patient WHERE name = \"{} {}\"",
    "SELECT id FROM patient WHERE name = {}",
    "SELECT id AS \"{}\" FROM patient {}",
    "SELECT {}(id) FROM patient",
    "SELECT U&\"{}\" FROM patient -- {}",
    "SELECT * FROM {}.{}",
    "UPDATE patient SET name = \"{}\" WHERE id = 1",
    "CREATE TABLE found AS SELECT * FROM patient WHERE name = \"{}\"",
    "ALTER TABLE patient ALTER name SET DEFAULT {}",
    "DROP TABLE IF EXISTS \"{}\"",
    "SET ROLE {}",
    "NOTIFY {}",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_stay_on_the_host_and_the_use_of_tables_is_audited() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn", "eu"]).direct().start().await?;
    fleet.add_backup_stores(0).await?;
    let seed = std::env::var("SEED").map_or(Ok(1), |seed| seed.parse())?;
    all_of([
        no_planted_value_is_written(&fleet, seed).await.context(format!("SEED={seed}")),
        a_rollout_names_its_person_and_what_cascade_dropped(&fleet).await.context("a rollout"),
        reads_and_writes_are_audited(&fleet).await.context("audited tables"),
    ])?;
    fleet.shutdown().await
}

/// Generates random words. The test puts them in rows and statements, and later searches for them to detect leaks. It
/// searches only for the lowercase ASCII part of each word, because case folding and quoting may change the rest.
struct Planter {
    random: StdRng,
    planted: Vec<String>,
}

impl Planter {
    fn word(&mut self) -> String {
        let core: String = (0..9).map(|_| self.random.random_range('a'..='z')).collect();
        self.planted.push(core.clone());
        let (start, end) = [("", ""), ("Q", ""), ("Đ", "ễn"), ("x", "_7")][self.random.random_range(0..4)];
        format!("{start}{core}{end}")
    }

    fn name(&mut self) -> String {
        let between =
            [" ", "\" ", "' ", ": ", "\n", ". ", "\" does not exist \""][self.random.random_range(0..7)];
        format!("{}{between}{}", self.word(), self.word())
    }

    fn fill(&mut self, template: &str) -> String {
        let mut parts = template.split("{}");
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |text, part| text + &self.word() + part)
    }

    fn find_in(&self, what: &str, bytes: &[u8]) -> Result<()> {
        let found = self.planted.iter().find(|word| memchr::memmem::find(bytes, word.as_bytes()).is_some());
        ensure!(found.is_none(), "{what} contains the planted word {found:?}");
        Ok(())
    }

    /// Searches the files below `path` for planted words, skipping PostgreSQL's data directories. Returns the number
    /// of files searched.
    fn find_below(&self, path: &Path) -> Result<usize> {
        if path.is_file() {
            // Ignore read errors, because the running fleet may replace a file at any time.
            let bytes = std::fs::read(path).unwrap_or_default();
            return self.find_in(&path.display().to_string(), &bytes).map(|()| 1);
        }
        if path.join("PG_VERSION").exists() {
            return Ok(0);
        }
        let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
        entries.map(|entry| self.find_below(&entry.path())).sum()
    }
}

async fn no_planted_value_is_written(fleet: &Fleet, seed: u64) -> Result<()> {
    let first = format!("{PATIENT} CREATE TYPE shift AS ENUM ('day'); CREATE TABLE plan (sql text);");
    let app = Channel::new(fleet, "planted", &[("1_a.sql", &first)]).await?;
    app.expect("backup policy --every off", 0, &[])?;
    app.onboard("vn", &["planted"]).await?;
    app.push(&[("2_b.sql", "DO $$ BEGIN EXECUTE (SELECT sql FROM plan); END $$;")])?;
    let mut planter = Planter { random: StdRng::seed_from_u64(seed), planted: Vec::new() };
    let pool = app.pool("planted").await?;
    pool.execute("INSERT INTO patient (name) VALUES (''); INSERT INTO plan VALUES ('')").await?;
    let mut output = String::new();
    for sql in ERRORS {
        let plant = sqlx::query("WITH p AS (UPDATE patient SET name = $1) UPDATE plan SET sql = $2");
        plant.bind(planter.name()).bind(sql).execute(&pool).await?;
        output += &app.expect("tenant migrate planted", 8, &["2_b.sql:1", "SQLSTATE"])?;
    }
    ensure!(output.contains("could not create unique index \"patient_name_idx\""));
    let last = planter.planted.last().context("nothing was planted")?;
    app.expect("tenant errors planted --reason rollout", 0, &[last, "failed: invalid input"])?;
    app.expect("audit search --tenant planted --action tenant.read_errors", 0, &["rollout"])?;

    let dump = format!("{}/.dump.sql", app.folder());
    let row = planter.word();
    std::fs::write(
        &dump,
        format!("CREATE TABLE public.t (id int);\nCOPY public.t (id) FROM stdin;\n{row}\n\\.\n"),
    )?;
    let import =
        format!("tenant import refused --region vn --channel planted --schema-version 1 --from {dump}");
    output += &app.expect(&import, 8, &["invalid input syntax for type integer"])?;
    app.expect("tenant errors refused --reason import", 0, &[&row])?;

    for template in STATEMENTS {
        // Most of these statements fail, but they still reach PostgreSQL's log. A superuser's statement is logged
        // before it runs. A statement from `reeve query` is logged together with its error.
        let _ = app.sql("planted", &planter.fill(template)).await;
        let mut query = app.admin.command("query --tenant planted");
        query.arg(planter.fill(template)).output()?;
    }
    let mut session = pool.acquire().await?;
    let _ = session.execute(sqlx::AssertSqlSafe(planter.fill(STATEMENTS[0]))).await;
    output += &app.expect("tenant activity planted", 0, &["SELECT id FROM patient WHERE name = ?"])?;
    app.sql("planted", "CREATE TABLE last_one ()").await?;
    app.eventually("audit search --tenant planted last_one", |found| found["events"][0]["waiting"] == false)
        .await?;

    let records =
        app.expect("audit search --limit 0 -o json", 0, &["UPDATE patient SET name = ? WHERE id = ?"])?;
    output += &(records
        + &app.expect("op ls --limit 100 -o json", 0, &["invalid input syntax for type integer"])?);
    planter.find_in("the output", output.as_bytes())?;
    ensure!(planter.find_below(fleet.dir())? > 20);
    Ok(())
}

fn events(found: &Value) -> &[Value] {
    found["events"].as_array().map_or(&[], Vec::as_slice)
}

async fn a_rollout_names_its_person_and_what_cascade_dropped(fleet: &Fleet) -> Result<()> {
    let first =
        format!("{PATIENT} CREATE VIEW adults AS TABLE patient; CREATE VIEW minors AS TABLE patient;");
    let app = Channel::new(fleet, "cascade", &[("1_a.sql", &first)]).await?;
    app.create("cascade")?;
    app.roll_out(&[("2_b.sql", "DROP TABLE patient CASCADE;")], "--no-trial", 0, &[])?;
    for name in ["patient", "adults", "minors"] {
        let search = format!("audit search --tenant cascade --person admin --action drop {name}");
        app.eventually(&search, |found| events(found).len() == 1).await?;
    }
    Ok(())
}

async fn reads_and_writes_are_audited(fleet: &Fleet) -> Result<()> {
    let first = "CREATE TABLE \"Patient\" (id int, name text) PARTITION BY LIST (id);
        CREATE TABLE others PARTITION OF \"Patient\" DEFAULT;
        CREATE VIEW names AS SELECT name FROM \"Patient\"; CREATE TABLE ward (id int); CREATE TABLE \"Đơn\" ();
        CREATE FUNCTION unseen() RETURNS bigint SECURITY DEFINER LANGUAGE sql AS 'SELECT count(*) FROM \"Patient\"';";
    let app = Channel::new(fleet, "audited", &[("1_a.sql", first)]).await?;
    let create =
        "tenant create audited --region vn --allow-region eu --domain audited.example --channel audited";
    app.expect(create, 0, &[])?;
    app.push_with(&[], "--audit-tables patinet", 8, &["no table matches patinet"])?;
    app.push_with(
        &[],
        "--audit-tables public.patient",
        0,
        &["1 of these may access such tables: function public.unseen()"],
    )?;
    app.expect("compliance report audited", 10, &["the latest push has not reached the tenant"])?;
    app.expect("rollout start audited --wait", 0, &[])?;

    let uses = async |slug: &str| {
        let user = reeve_client::request_id();
        let mut session = crate::migrations::fixture::pool(&app.service, slug).await?.acquire().await?;
        let name = format!("SET application_name = 'user:l%C3%A2m-{user}'");
        session.execute(sqlx::AssertSqlSafe(name)).await?;
        for sql in [
            "SELECT id FROM ward",
            "INSERT INTO \"Patient\" VALUES (1, 'Quillon')",
            "SELECT name FROM names",
            "DELETE FROM others WHERE name = 'Quillon'",
        ] {
            session.execute(sql).await?;
        }
        let expected = [
            "DELETE public.others: DELETE FROM others WHERE name = ?",
            "SELECT public.\"Patient\": SELECT name FROM names",
            "INSERT public.\"Patient\": INSERT INTO \"Patient\" VALUES (?, ?)",
        ];
        let line = |event: &Value| {
            let [action, table, sql] =
                ["action", "resource", "statement"].map(|key| event[key].as_str().unwrap_or_default());
            format!("{action} {table}: {sql}")
        };
        let search = format!("audit search --tenant {slug} --action access --person user:lâm-{user}");
        app.eventually(&search, |found| events(found).iter().map(line).eq(expected)).await
    };
    app.pool("audited").await?;
    uses("audited").await?;

    let marked = "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class WHERE relacl::text LIKE '%ctl_audit=%'";
    app.through_copies("audited", async |slug| app.expect_sql(slug, marked, "Patient others").await).await?;
    let rename = "ALTER TABLE \"Patient\" RENAME TO person; CREATE VIEW patient AS TABLE person;";
    app.push_with(&[("2_b.sql", rename)], "", 8, &["no table matches"])?;
    app.push_with(&[], "--no-trial", 0, &[])?;
    app.expect("tenant migrate audited", 8, &["no table matches public.patient"])?;
    app.expect_sql("audited", marked, "others person").await?;
    app.roll_out(&[], "--audit-tables ward,Đơn", 0, &[])?;
    app.expect_sql("audited", marked, "ward Đơn").await?;
    app.sql("audited", "REVOKE ALL ON ward FROM ctl_audit").await?;
    app.eventually("audit search --action tampering", |found| {
        matches!(events(found), [one] if one["detail"].to_string().contains("which tables are audited"))
    })
    .await
}
