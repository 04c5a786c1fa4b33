//! `reeve rollout exec`, with psql scripts, Django and TypeORM as the migration tool.

mod long;
mod scripts;

use std::process::{Child, Command, Output, Stdio};

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};

use super::fixture::{Channel, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_external_tool_migrates_the_template_and_each_tenant() -> Result<()> {
    let builder = Fleet::builder().nodes(1).regions(["vn", "eu"]);
    let fleet = builder.direct().start().await?;
    scripts::all(&fleet).await?;
    fleet.shutdown().await
}

impl Channel<'_> {
    /// Builds a `rollout exec` command. `flags` must start with the version's name.
    fn exec_command(&self, flags: &str, program: &[&str]) -> Command {
        let words = format!("rollout exec {} --timeout 300s --soak 0s --name {flags}", self.name);
        let mut command = self.admin.command(&words);
        command.arg("--").args(program);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn exec_script(&self, flags: &str, script: &str, code: i32, texts: &[&str]) -> Result<String> {
        check(self.exec_command(flags, &["sh", "-ec", script]).output()?, code, texts)
    }

    /// Starts `rollout exec` with a script. Returns once the script is running `pg_sleep` in the database of the tenant
    /// `slug`.
    async fn exec_until_asleep(&self, flags: &str, script: &str, slug: &str) -> Result<Child> {
        let child = self.exec_command(flags, &["sh", "-ec", script]).spawn()?;
        self.wait_sleepers(slug, "1").await?;
        Ok(child)
    }

    async fn wait_sleepers(&self, slug: &str, count: &str) -> Result<()> {
        let asleep = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";
        until("sleeping sessions", TIMEOUT, async || self.expect_sql(slug, asleep, count).await.map(Some))
            .await
    }
}

/// Checks that the command exited with `code` and printed each of `texts`. Wrapped lines are joined before the search.
fn check(ran: Output, code: i32, texts: &[&str]) -> Result<String> {
    let output = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
    println!("$ reeve rollout exec\n{output}");
    let joined = output.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(
        ran.status.code() == Some(code) && texts.iter().all(|text| joined.contains(text)),
        "`rollout exec` exited with {}; expected {code} and {texts:?}:\n{output}",
        ran.status
    );
    Ok(joined)
}

/// Returns a script that adds a column in one transaction. The transaction sleeps if `patient` has a row named `slow`.
fn slow_change(column: &str) -> String {
    format!(
        "psql -Xq -v ON_ERROR_STOP=1 -1 -c 'ALTER TABLE app.ward ADD IF NOT EXISTS {column} text' \
         -c \"SELECT pg_sleep(600) FROM patient WHERE name = 'slow'\""
    )
}

const FIRST: &str = "psql -Xq -v ON_ERROR_STOP=1 \"$DATABASE_URL\" -c \"
    CREATE TABLE patient (id serial PRIMARY KEY, name text NOT NULL);
    CREATE SCHEMA app;
    CREATE TABLE app.ward (id serial PRIMARY KEY, name text);
    INSERT INTO app.ward (name) VALUES ('Chợ Rẫy')\"";
