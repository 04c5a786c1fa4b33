//! Tests two tools for DBAs: running psql as superuser on the host, and the log of slow statements.

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use anyhow::{Context, Result, ensure};
use reeve_database::freeze::FROZEN;
use reeve_database::online::closing;
use reeve_local::console::Console;
use reeve_local::{Agent, Binaries, until};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use crate::backups::fixture::{GROUP, TIMEOUT, small_fleet};
use crate::external::{self, External};
use crate::migrations::fixture::{Channel, PATIENT};

/// A value that only the tenant may see.
const VALUE: &str = "Nguyen-Thi-Canary";

/// Builds a `reeve-agent psql` command that looks as if the user `ann` had started it with sudo.
fn psql(agent: &Agent, arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(Binaries::find()?.agent);
    command
        .arg("--config")
        .arg(agent.config())
        .arg("psql")
        .args(arguments)
        .env("SUDO_USER", "ann")
        // `reeve-agent psql` must not pass this variable to psql. If it did, psql could not connect.
        .env("PGSERVICE", "no-such-service")
        .current_dir("/")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    Ok(command)
}

fn texts(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

async fn expect_psql(agent: &Agent, arguments: &[&str], code: i32, expected: &str) -> Result<()> {
    let output = psql(agent, arguments)?.output().await?;
    let printed = texts(&output);
    ensure!(
        output.status.code() == Some(code) && printed.contains(expected),
        "{arguments:?}: {}: {printed}",
        output.status
    );
    Ok(())
}

fn has_event(found: &Value, field: &str, value: &str) -> bool {
    let mut events = found["events"].as_array().into_iter().flatten();
    events.any(|event| event[field] == value)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_superuser_session_is_audited_and_needs_neither_the_agent_nor_the_registry() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    fleet.add_backup_stores(0).await?;
    app.onboard("vn", &["hue"]).await?;
    let agent = fleet.agent(GROUP)?;

    expect_psql(agent, &["hue"], 2, "--reason").await?;
    expect_psql(agent, &["--reason", " ", "hue"], 2, "say why").await?;
    expect_psql(agent, &["--reason", "typo", "heu"], 1, "no record of a tenant").await?;
    expect_psql(agent, &["--reason", "typo", "t_00000000000f"], 1, "does not exist").await?;
    until("the tenant's record", TIMEOUT, async || {
        let arguments = ["--reason", "first look", "hue", "-c", "SELECT 1 / 0"];
        expect_psql(agent, &arguments, 1, "division by zero").await.map(Some)
    })
    .await?;

    app.expect(&format!("group fence {GROUP} --confirm {GROUP} --reason test"), 0, &[])?;
    let is_super = ["--reason", "fenced", "hue", "-c", "SHOW is_superuser", "--", "-Ax"];
    expect_psql(agent, &is_super, 0, "is_superuser|on").await?;
    app.expect(&format!("group unfence {GROUP}"), 0, &[])?;

    agent.kill9_and_keep_down()?;
    fleet.node(1)?.pause();
    let mut session = psql(agent, &["--reason", "sự cố 4411: it's down", "hue", "--", "-Atq"])?
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = session.stdin.take().context("no stdin")?;
    let mut lines = BufReader::new(session.stdout.take().context("no stdout")?).lines();
    let insert = format!("INSERT INTO public.patient (name) VALUES ('{VALUE}') RETURNING name;\n");
    input.write_all(insert.as_bytes()).await?;
    ensure!(lines.next_line().await?.as_deref() == Some(VALUE));
    fleet.node(1)?.resume();
    agent.start()?;

    app.eventually("audit search --tenant hue --person ann", |found| {
        ensure_without_value(found);
        has_event(found, "detail", "sự cố 4411: it's down")
            && has_event(found, "statement", "INSERT INTO public.patient (name) VALUES (?) RETURNING name")
    })
    .await?;
    app.eventually("alert ls", |alerts| {
        let alerts = alerts.to_string();
        alerts.contains("EmergencyAccess") && alerts.contains("the latest use was by os:ann")
    })
    .await?;
    app.expect("isolation scan hue", 0, &[])?;

    // A restarted agent ends the PostgreSQL sessions that the previous agent process left behind, but it must not
    // have ended this psql session. Also check that the audit log still attributes statements to `ann` after
    // `\connect`.
    input.write_all(b"SELECT 'alive';\n\\connect postgres\nSHOW work_mem;\n").await?;
    drop(input);
    ensure!(lines.next_line().await?.as_deref() == Some("alive"));
    ensure!(session.wait().await?.success());
    app.eventually("audit search --person ann --action show", |found| {
        has_event(found, "database", "postgres")
    })
    .await?;
    app.expect("audit search --action emergency", 0, &["os:ann"])?;
    app.expect("audit search --action tampering", 0, &["No record matches"])?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_loses_no_write_of_a_superuser_session() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    fleet.add_backup_stores(0).await?;
    app.create("hue")?;
    let id = app.sql("hue", "SELECT current_database()::text").await?;
    let agent = fleet.agent(GROUP)?;
    let insert = "INSERT INTO public.patient (name) VALUES ('An') RETURNING name;\n";

    let mut session = psql(agent, &["--reason", "repair", &id, "--", "-Atq"])?
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = session.stdin.take().context("no stdin")?;
    let mut lines = BufReader::new(session.stdout.take().context("no stdout")?).lines();
    input.write_all(b"SET application_name = 'fix';\n").await?;
    for flag in ["--online-only", "--offline"] {
        input.write_all(insert.as_bytes()).await?;
        ensure!(lines.next_line().await?.as_deref() == Some("An"));
        let command = format!("tenant move hue --to eu-1 {flag}");
        app.expect(&command, 8, &["EMERGENCY_SESSION"])?;
    }
    drop(input);
    ensure!(session.wait().await?.success());
    app.expect_sql("hue", "SELECT count(*)::text FROM patient", "2").await?;

    for (role, mark) in [("mig", closing::MARK), ("a", FROZEN)] {
        let comment = |text: &str| format!("COMMENT ON ROLE {id}_{role} IS '{text}'");
        expect_psql(agent, &["--reason", "mark", "-c", &comment(mark)], 0, "COMMENT").await?;
        let write = ["--reason", "late", &id, "-c", insert];
        expect_psql(agent, &write, 1, "would lose your writes").await?;
        let connect = format!("\\connect {id}");
        let read = ["--reason", "late", "-c", &connect, "-c", "TABLE public.patient"];
        expect_psql(agent, &read, 0, "(2 rows)").await?;
        expect_psql(agent, &["--reason", "mark", "-c", &comment("")], 0, "COMMENT").await?;
    }

    let select = ["--reason", "look", &id, "-c", "SELECT 1"];
    let on_source = texts(&psql(agent, &select)?.output().await?);
    ensure!(!on_source.contains("no record"), "{on_source}");
    app.expect("tenant move hue --to eu-1 --switch manual", 0, &[])?;
    expect_psql(fleet.agent("eu-1")?, &select, 0, "dropped at the switch").await?;

    // A monitoring tool may keep a session in every database, even in the copy that the move is building on the
    // target server. Such a session must not block the switch.
    let target = fleet.agent("eu-1")?;
    let find = format!("SELECT datname FROM pg_database WHERE datname ~ '^{id}_new_'");
    let mut find = psql(target, &["--reason", "find", "-c", &find, "--", "-At"])?;
    let copy = String::from_utf8(find.output().await?.stdout)?;
    let mut monitor = psql(target, &["--reason", "watch", &copy, "--", "-At"])?
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = monitor.stdin.take().context("no stdin")?;
    let mut lines = BufReader::new(monitor.stdout.take().context("no stdout")?).lines();
    input.write_all(b"SELECT current_database();\n").await?;
    ensure!(lines.next_line().await?.as_deref() == Some(copy.trim()));
    app.expect("tenant switch hue", 0, &[])?;
    until("the target's record of the tenant", TIMEOUT, async || {
        let output = psql(fleet.agent("eu-1")?, &select)?.output().await?;
        Ok((output.status.success() && !texts(&output).contains("no record")).then_some(()))
    })
    .await?;
    drop(app);
    fleet.shutdown().await
}

fn ensure_without_value(found: &Value) {
    assert!(!found.to_string().contains(VALUE), "{found}");
}

/// Turns the slow-statement log on, and runs a slow and a quick statement as the tenant `hue`. Then checks the output
/// of `tenant activity` and the agent's log.
async fn check_slow_log(app: &Channel<'_>, group: &str, agent: &Agent) -> Result<()> {
    let activity = "tenant activity hue";
    app.expect(&format!("group slow-statements {group} 200ms"), 0, &["statements over 200 ms"])?;
    app.eventually(activity, |shown| {
        shown["slow_log"]["threshold_ms"] == 200
            && shown["slow_log"]["not_checked"] == Value::Array(Vec::new())
    })
    .await?;
    let pool = app.pool("hue").await?;
    sqlx::query("SELECT id FROM patient").execute(&pool).await?;
    sqlx::query(
        "SELECT pg_sleep(2), (SELECT max(id) FROM patient WHERE name IN ('Nguyen-Thi-Canary', $1)) -- Nguyen-Thi-Canary",
    )
    .bind(VALUE)
    .execute(&pool)
    .await?;
    let redacted = "SELECT pg_sleep(?), (SELECT max(id) FROM patient WHERE name IN (?, $1))";
    app.eventually(activity, |shown| {
        ensure_without_value(shown);
        let mut logged = shown["slow_log"]["statements"].as_array().into_iter().flatten();
        logged.any(|one| one["statement"] == redacted && one["duration_ms"].as_u64() >= Some(200))
    })
    .await?;
    app.expect(activity, 0, &["Latest statements over 200 ms"])?;
    let log = fs::read_to_string(agent.log())?;
    ensure!(log.matches(redacted).count() == 1 && !log.contains(VALUE), "{log}");
    ensure!(!log.contains("SELECT id FROM patient"), "{log}");
    Ok(())
}

fn has_value(folder: &Path) -> Result<bool> {
    let mut all = Vec::new();
    for file in fs::read_dir(folder)? {
        all.extend(fs::read(file?.path())?);
    }
    ensure!(!all.is_empty(), "{} has no log", folder.display());
    Ok(String::from_utf8_lossy(&all).contains(VALUE))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_statement_is_logged_once_and_without_its_values() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["hue", "vinh"]).await?;
    let agent = fleet.agent(GROUP)?;
    app.expect(
        &format!("group config set {GROUP} log_min_duration_statement=200"),
        2,
        &["reeve group slow-statements"],
    )?;
    app.expect(&format!("group slow-statements {GROUP} 1s --dry-run"), 0, &["would be changed"])?;
    ensure!(fleet.group(GROUP).await?.slow_statement_threshold.is_none());

    check_slow_log(&app, GROUP, agent).await?;
    ensure!(!has_value(&agent.postgres().data_dir().join("log"))?);
    let other = app.admin.json("tenant activity vinh", 0)?;
    ensure!(other["slow_log"]["statements"] == Value::Array(Vec::new()), "{other}");
    let console = Console::sign_in(fleet.node(1)?, fleet.admin()).await?;
    let page = console.get("/tenants/hue?tab=performance").await?;
    let body = page.body();
    ensure!(body.contains("Latest statements over 200 ms") && !body.contains(VALUE), "{body}");

    app.expect(&format!("group slow-statements {GROUP} off"), 0, &[])?;
    app.eventually("tenant activity hue", |shown| shown["slow_log"].is_null()).await?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_external_group_logs_slow_statements_and_has_no_superuser() -> Result<()> {
    let server = External::start(external::Options::default()).await?;
    let app = server.app(&["hue"]).await?;
    let agent = server.fleet.agent(external::AGENT)?;
    check_slow_log(&app, external::GROUP, agent).await?;
    expect_psql(agent, &["--reason", "test"], 1, "the provider's administrator account").await?;
    drop(app);
    server.fleet.shutdown().await
}
