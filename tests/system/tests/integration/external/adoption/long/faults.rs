//! Tests an adoption that waits for a busy table, and is then cancelled or loses its agent.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_local::until;
use tokio::process::{Child, Command};

use crate::external::adoption::ADOPT_SHOPS;
use crate::external::adoption::team::{APP, Team};
use crate::external::life_cycle::expect_names;
use crate::external::{AGENT, Channel, External, Options, PATIENT, TIMEOUT};

const DATABASE: &str = "shop_hue";
/// With a table on each side of `patient`, the adoption is half done while it waits.
const MORE_TABLES: [&str; 2] = ["CREATE TABLE admission (id int);", "CREATE TABLE ward (id int);"];

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_table_delays_only_the_adoption_which_can_be_cancelled_and_survives_a_kill() -> Result<()> {
    let external = External::start(Options::default()).await?;
    let team = Team(&external.provider);
    team.create_owner(APP).await?;
    let schema = [MORE_TABLES[0], PATIENT, MORE_TABLES[1]].concat();
    team.create_database(DATABASE, APP, &schema).await?;
    let app = Channel::new(&external.fleet, "app", &[("1_init.sql", schema.as_str())]).await?;
    app.expect("backup policy --every off", 0, &[])?;
    let before = team.everything().await?;
    let mut long = team.connect(APP, DATABASE).await?;
    sqlx::raw_sql("BEGIN; INSERT INTO patient (name) VALUES ('An')").execute(&mut long).await?;

    let (adopting, operation) = adopt_until_it_waits(&app).await?;
    other_queries_stay_fast(team).await?;
    app.expect(&format!("op cancel {operation}"), 0, &[])?;
    expect_exit(adopting, 8, "1 failed").await?;
    app.expect("tenant get hue", 3, &[])?;
    team.expect_unchanged(&before).await.context("after the cancellation")?;

    let (adopting, _) = adopt_until_it_waits(&app).await?;
    let agent = external.fleet.agent(AGENT)?;
    agent.kill9()?;
    other_queries_stay_fast(team).await.context("without an agent")?;
    agent.start()?;
    sqlx::raw_sql("COMMIT").execute(&mut long).await.context("the long transaction")?;
    expect_exit(adopting, 0, "1 adopted").await?;
    expect_names(&app, "hue", "An").await?;

    // The agent was killed after it had recorded the former owners. A release shows that it kept that record.
    app.expect("tenant release hue", 0, &[])?;
    team.expect_unchanged(&before).await.context("after the release")?;
    drop(app);
    external.fleet.shutdown().await
}

/// Starts the command, and returns it and its operation's id once the operation says that it waits for `patient`.
async fn adopt_until_it_waits(app: &Channel<'_>) -> Result<(Child, String)> {
    let mut command = Command::from(app.admin.command(&format!("{ADOPT_SHOPS} --timeout 300s")));
    let adopting = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let waiting = until("the adoption to wait", TIMEOUT, async || {
        let tenant = app.admin.json("tenant get hue", 0)?;
        let id = tenant["current_operation"].as_str().context("no operation")?;
        let operation = app.admin.json(&format!("op get {id}"), 0)?;
        ensure!(
            operation["progress"]["note"].as_str().is_some_and(|note| note.contains("patient")),
            "{operation}"
        );
        Ok(Some(id.to_owned()))
    });
    match waiting.await {
        Ok(operation) => Ok((adopting, operation)),
        Err(error) => Err(error.context(format!("{:?}", stopped(adopting).await?))),
    }
}

async fn stopped(mut child: Child) -> Result<std::process::Output> {
    child.kill().await?;
    Ok(child.wait_with_output().await?)
}

/// Uses every table for a few seconds. PostgreSQL fails a statement that waits a second for a lock.
async fn other_queries_stay_fast(team: Team<'_>) -> Result<()> {
    let mut session = team.connect(APP, DATABASE).await?;
    sqlx::raw_sql("SET lock_timeout = '1s'").execute(&mut session).await?;
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(5) {
        let queries = "TABLE patient; INSERT INTO admission VALUES (1); INSERT INTO ward VALUES (1)";
        sqlx::raw_sql(queries).execute(&mut session).await.context("a query during the adoption")?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn expect_exit(child: Child, code: i32, text: &str) -> Result<()> {
    let ran = child.wait_with_output().await?;
    let output = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
    ensure!(
        ran.status.code() == Some(code) && output.contains(text),
        "{}; expected {code} and {text:?}:\n{output}",
        ran.status
    );
    Ok(())
}
