//! Tests the migration folders of Drizzle, Diesel, Supabase and Flyway. Also tests selecting a schema version by name,
//! and the prompts that `tenant migrate` and `rollout rollback` show.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;

use super::fixture::Channel;

pub async fn each_tool_fills_its_history(fleet: &Fleet) -> Result<()> {
    let journal = r#"{"entries": [{"tag": "0000_first", "when": 1767225600000}]}"#;
    let first = "CREATE SCHEMA drizzle\n--> statement-breakpoint\nCREATE TABLE invoice (id int);";
    let app =
        Channel::new(fleet, "drizzle", &[("meta/_journal.json", journal), ("0000_first.sql", first)]).await?;
    let leftover = [("0001_leftover.sql", "DROP TABLE invoice;")];
    app.push_expecting(&leftover, 0, &["0001_leftover.sql is ignored", "up to date"])?;
    app.onboard("vn", &["vinh"]).await?;
    let history = "SELECT created_at || ' ' || 'invoice'::regclass FROM drizzle.__drizzle_migrations";
    app.expect_sql("vinh", history, "1767225600000 invoice").await?;

    let app =
        Channel::new(fleet, "diesel", &[("2024-06-11-120000_a/up.sql", "CREATE TABLE a (id int);")]).await?;
    app.onboard("vn", &["hoi-an"]).await?;
    for (flags, expected) in [
        ("--search-path $user,public", "name the schema itself"),
        ("--placeholder a=b", "only Flyway has placeholders"),
        ("--no-placeholders", "only Flyway has placeholders"),
        ("--placeholder a", "NAME=VALUE"),
    ] {
        app.expect(&format!("schema push diesel {} {flags}", app.folder()), 2, &[expected])?;
    }
    // The search_path can be set on a channel that already has tenants.
    app.expect(&format!("schema push diesel {} --search-path Later,public", app.folder()), 0, &[])?;
    app.push(&[("20240612120000_b/up.sql", "CREATE SCHEMA later; CREATE TABLE b (id int);")])?;
    app.expect("tenant migrate hoi-an", 0, &[])?;
    let history = "SELECT string_agg(version, ' ' ORDER BY version) FROM public.__diesel_schema_migrations";
    app.expect_sql("hoi-an", history, "20240611120000 20240612120000").await?;
    let seen = "SELECT current_setting('search_path') || (SELECT count(*) FROM later.b)";
    let seen: String = sqlx::query_scalar(seen).fetch_one(&app.pool("hoi-an").await?).await?;
    ensure!(seen == "later, public0", "{seen}");

    let sql = "create extension pgcrypto with schema extensions; create table t (a bytea default gen_random_bytes(4)); \
               grant all on table t to anon;";
    let app = Channel::new(fleet, "supabase", &[("20240101000000_init.sql", "")]).await?;
    let folder = tempfile::tempdir()?;
    fs::write(folder.path().join("20240101000000_init.sql"), sql)?;
    let push = format!("schema push supabase {} --layout supabase --replace", folder.path().display());
    let plain = format!("schema push supabase {} --layout numbered --history-table a", app.folder());
    app.expect(&plain, 2, &["has no history table"])?;
    app.expect(&push, 0, &["Supabase's own roles"])?;
    app.onboard("vn", &["sapa"]).await?;
    let history =
        "SELECT version || name || cardinality(statements) FROM supabase_migrations.schema_migrations";
    app.expect_sql("sapa", history, "20240101000000init2").await
}

pub async fn flyway_has_its_configuration(fleet: &Fleet) -> Result<()> {
    let log = |event: &str| format!("INSERT INTO event (name) VALUES ('{event}');");
    let start = format!("CREATE TABLE IF NOT EXISTS event (id serial, name text); {}", log("start"));
    let (each, end) = (log("each"), log("end"));
    let files = [
        ("V1__a.sql", "CREATE TABLE item (id int);"),
        ("beforeMigrate.sql", start.as_str()),
        ("afterEachMigrate.sql", each.as_str()),
        ("afterMigrate.sql", end.as_str()),
    ];
    let app = Channel::new(fleet, "stock", &files).await?;
    let other = tempfile::tempdir()?;
    let push = |flags: &str, code: i32, text: &str| {
        let command =
            format!("schema push stock {} --location {} {flags}", app.folder(), other.path().display());
        app.expect(&command, code, &[text])
    };
    push("--default-schema Stock --history-table schema_version", 0, "pushed stock")?;
    app.onboard("vn", &["can-tho"]).await?;

    fs::write(other.path().join("V2__b.sql"), log("${unit}"))?;
    fs::write(other.path().join("V3__c.sql"), log("${flyway:defaultSchema}"))?;
    push("--dry-run", 2, "V2__b.sql:1: the Flyway placeholder ${unit} has no value")?;
    push("--placeholder unit=kg --history-table other", 2, "cannot move to Stock.other")?;
    push("--placeholder unit=kg --search-path pg_temp", 2, "use one of your own")?;
    push("--placeholder unit=kg --placeholder appPassword=x", 4, "value of appPassword")?;
    push("--placeholder unit=kg --default-schema Stock", 0, "V2__b, V3__c")?;
    app.expect("schema show stock", 0, &["search path Stock, public", "callback afterMigrate"])?;
    app.expect("tenant migrate can-tho", 0, &[])?;

    // The tenant's own login finds the tables by their unqualified names. It may read the history table, but may not
    // change it.
    let pool = app.pool("can-tho").await?;
    let seen =
        "SELECT (SELECT string_agg(name, ' ' ORDER BY id) FROM event) || ' ' || count(*) FROM schema_version";
    let seen: String = sqlx::query_scalar(seen).fetch_one(&pool).await?;
    ensure!(seen == "start each end start kg each Stock each end 3", "{seen}");
    ensure!(sqlx::query("DELETE FROM schema_version").execute(&pool).await.is_err());
    app.expect("schema drift stock", 0, &["1 of 1 tenants checked, 0 drifted"])?;

    fs::write(other.path().join("V4__d.sql"), "ALTER TABLE event RENAME TO events;")?;
    push("--placeholder unit=kg", 8, "afterEachMigrate.sql:1")?;
    push("--placeholder unit=kg --no-trial", 0, "V4__d")?;
    app.expect("tenant migrate can-tho", 8, &["afterEachMigrate.sql:1", "is at version V3__c"]).map(drop)
}

pub async fn versions_go_by_name(fleet: &Fleet) -> Result<()> {
    let files = [
        ("V1__patient.sql", "CREATE TABLE patient (id int);"),
        ("V1.1__index.sql", "CREATE INDEX ON patient (id);"),
        ("V2__ward.sql", "CREATE TABLE ward (id int);"),
        ("V3__visit.sql", "CREATE TABLE visit (id int); INSERT INTO visit VALUES (1);"),
        ("U3__visit.sql", "DROP TABLE visit;"),
        ("V4__note.sql", "ALTER TABLE ward ADD note text;"),
        ("U4__note.sql", "ALTER TABLE ward DROP note;"),
    ];
    let app = Channel::new(fleet, "clinic", &files).await?;
    app.expect(
        "tenant create hue --region vn --channel clinic --domain hue.example --schema-version V4",
        0,
        &[],
    )?;
    app.expect("tenant get hue", 0, &["pinned at V4__note"])?;
    app.expect("tenant unpin hue", 0, &[])?;
    app.expect("tenant migrate hue --to V5", 2, &["has no version V5, its newest is V4__note"])?;
    app.expect(
        "tenant migrate hue --to V3 --accept-data-loss",
        0,
        &["from V4__note to V3__visit", "U4__note.sql drops column ward.note"],
    )?;
    app.expect_sql("hue", "SELECT count(*) FROM visit", "1").await?;
    app.expect("tenant get hue", 0, &["clinic at V3__visit"])?;
    app.expect("schema show clinic v1.1", 0, &["CREATE INDEX"])?;
    app.expect("schema show clinic 5", 0, &["note: version 5 is V4__note.sql"])?;
    let warning =
        "version 3 is V2__ward.sql, by its place in the channel; for V3__visit.sql, write V3__visit";
    app.expect("tenant migrate hue --to 3 --dry-run", 0, &[warning, "table visit"])?;

    on_terminal(&app, "tenant migrate hue --to 3", "\n", 2, "no version was chosen")?;
    on_terminal(&app, "tenant migrate hue --to 3", "a\nn\n", 4, "drops table visit")?;
    on_terminal(&app, "tenant migrate hue --to 3", "b\n", 0, "b) V3__visit.sql")?;
    app.expect_versions("hue=4")?;

    app.expect("rollout start clinic --to V4 --wait", 0, &["V3__visit to V4__note"])?;
    on_terminal(&app, "rollout rollback clinic", "n\n", 4, "drops column ward.note")?;
    app.expect("rollout status clinic", 0, &["state done"])?;
    on_terminal(&app, "rollout rollback clinic --wait", "y\n", 0, "V4__note back to V3__visit")?;
    on_terminal(&app, "tenant migrate hue --to V2 --yes", "", 0, "drops table visit")?;
    app.expect_versions("hue=3")
}

/// Runs a command on a terminal, types the answers, and checks its exit code and a part of the screen.
fn on_terminal(app: &Channel<'_>, words: &str, answers: &str, code: i32, text: &str) -> Result<()> {
    let command = app.admin.command(&format!("{words} --timeout 120s"));
    let all = [command.get_program()].into_iter().chain(command.get_args());
    let quoted: Vec<String> =
        all.map(|word| format!("'{}'", word.to_string_lossy().replace('\'', r"'\''"))).collect();
    let mut child = Command::new("script")
        .args(["--quiet", "--return", "--command", &quoted.join(" "), "/dev/null"])
        .envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    child.stdin.take().context("no standard input")?.write_all(answers.as_bytes())?;
    let output = child.wait_with_output()?;
    let screen = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.code() == Some(code) && screen.contains(text),
        "{words}: {}\n{screen}",
        output.status
    );
    Ok(())
}
