//! Tests that a rollout with default options picks a busy canary, and pauses if the migration breaks its application.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::Fleet;
use serde_json::Value;
use sqlx::Executor;
use tokio::task::JoinSet;

use super::fixture::Channel;

const NOTE: &str = "CREATE TABLE note (id int PRIMARY KEY, body text); INSERT INTO note VALUES (1);";
const READ: &str = "SELECT body FROM note";
const DUPLICATE: &str = "INSERT INTO note VALUES (1)";

pub async fn is_watched_in_the_servers_log(fleet: &Fleet) -> Result<()> {
    let app = notes(fleet).await?;
    app.push(&[("2_tag.sql", "CREATE TABLE tag ();")])?;
    app.sql("notes-busy", READ).await?;
    let idle = roll_out(&app, "", 0)?;
    ensure!(idle["watch_seconds"].is_null(), "a channel without traffic was watched: {idle}");

    let _application = application(&app, &[READ, DUPLICATE]).await?;
    app.push(&[("3_page.sql", "CREATE TABLE page ();")])?;
    let healthy = roll_out(&app, " --soak 2s", 0)?;
    let canary = &healthy["errors"]["tenants"][0];
    ensure!(canary["slug"] == "notes-busy" && canary["since"].as_u64() > Some(0), "{healthy}");

    // The canary is the rollout's only tenant.
    app.expect("tenant pin notes-idle", 0, &[])?;
    breaks(&app, "4_rename.sql", "42703 missing column").await?;
    app.expect("tenant unpin notes-idle", 0, &[])?;
    app.expect_versions("notes-busy=4 notes-idle=3")
}

/// The application's session fails in every statement, so PostgreSQL does not even report its rollbacks.
pub async fn is_watched_in_the_servers_counters(fleet: &Fleet) -> Result<()> {
    let app = notes(fleet).await?;
    let _application = application(&app, &[READ]).await?;
    breaks(&app, "2_rename.sql", "new errors since its migration").await?;
    app.expect_versions("notes-busy=2 notes-idle=1")
}

async fn notes(fleet: &Fleet) -> Result<Channel<'_>> {
    let app = Channel::new(fleet, "notes", &[("1_note.sql", NOTE)]).await?;
    app.onboard("vn", &["notes-busy", "notes-idle"]).await?;
    Ok(app)
}

/// Repeats the statements in one session, whether they fail or not, until the result is dropped.
async fn application(app: &Channel<'_>, statements: &'static [&'static str]) -> Result<JoinSet<()>> {
    let mut session = app.pool("notes-busy").await?.acquire().await?.detach();
    session.execute(READ).await?;
    let mut running = JoinSet::new();
    running.spawn(async move {
        for statement in statements.iter().cycle() {
            drop(sqlx::query(*statement).execute(&mut session).await);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    Ok(running)
}

fn roll_out(app: &Channel<'_>, flags: &str, code: i32) -> Result<Value> {
    app.admin.json(&format!("rollout start notes --timeout 120s{flags}"), code)
}

/// Renames the column that the application reads, and checks that the rollout pauses and says why.
async fn breaks(app: &Channel<'_>, file: &str, why: &str) -> Result<()> {
    app.push(&[(file, "ALTER TABLE note RENAME body TO content;")])?;
    let paused = roll_out(app, "", 9)?;
    ensure!(paused["detail"].to_string().contains(why), "{paused}");
    app.expect("rollout ls notes", 0, &["paused", "notes-busy"])?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains(why)).await?;
    app.expect("rollout abort notes", 0, &[]).map(drop)
}
