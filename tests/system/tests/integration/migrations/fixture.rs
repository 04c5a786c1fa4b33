//! The test fixture [`Channel`]. It owns a folder of migrations and pushes it as a schema channel. It also has helpers
//! that create tenants and run the CLI.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use reeve_client::v1::operation::State;
use reeve_client::{Access, Selector};
use reeve_local::{Fleet, tenants, until};
use serde_json::Value;
use sqlx::{PgPool, Postgres, Transaction};
use tempfile::TempDir;

use crate::fixtures::admin::Admin;

pub const TIMEOUT: Duration = Duration::from_secs(120);
/// The first migration of most test channels.
pub const PATIENT: &str = "CREATE TABLE patient (id serial PRIMARY KEY, name text NOT NULL);";

pub struct Channel<'a> {
    pub fleet: &'a Fleet,
    pub admin: Admin<'a>,
    pub name: &'static str,
    dir: TempDir,
    pub service: reeve_client::Fleet,
}

impl<'a> Channel<'a> {
    /// Creates a channel by pushing these migration files.
    pub async fn new(fleet: &'a Fleet, name: &'static str, files: &[(&str, &str)]) -> Result<Channel<'a>> {
        let channel = Channel::unpushed(fleet, name).await?;
        channel.push(files)?;
        Ok(channel)
    }

    pub async fn unpushed(fleet: &'a Fleet, name: &'static str) -> Result<Channel<'a>> {
        Ok(Channel {
            fleet,
            admin: Admin::of(fleet)?,
            name,
            dir: tempfile::tempdir()?,
            service: fleet.service_client(name, &[]).await?,
        })
    }

    /// Adds or replaces files, pushes the folder, and returns the output.
    /// The push skips the trial run (`--no-trial`), so it accepts a migration that will fail.
    pub fn push(&self, files: &[(&str, &str)]) -> Result<String> {
        self.push_expecting(files, 0, &[])
    }

    pub fn write(&self, files: &[(&str, &str)]) -> Result<()> {
        for (name, sql) in files {
            let path = self.dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap())?;
            fs::write(path, sql)?;
        }
        Ok(())
    }

    pub fn push_expecting(&self, files: &[(&str, &str)], code: i32, texts: &[&str]) -> Result<String> {
        self.write(files)?;
        let push = format!("schema push {} {} --replace --no-trial", self.name, self.dir.path().display());
        self.expect(&push, code, texts)
    }

    /// Writes files, and pushes the folder with only these flags. [`Channel::push`] adds `--replace --no-trial`.
    pub fn push_with(
        &self,
        files: &[(&str, &str)],
        flags: &str,
        code: i32,
        texts: &[&str],
    ) -> Result<String> {
        self.write(files)?;
        self.expect(format!("schema push {} {} {flags}", self.name, self.folder()).trim_end(), code, texts)
    }

    /// Runs SQL in a tenant's database, with the privileges of the tenant's application.
    pub async fn as_application(&self, slug: &str, sql: &str) -> Result<String> {
        let switch = "DO $$ BEGIN EXECUTE 'SET ROLE ' || current_database(); END $$";
        self.sql(slug, &format!("{switch}; {sql}")).await
    }

    /// Exports a tenant, and returns the flags that `tenant import` needs to import the dump.
    pub fn export(&self, slug: &str) -> Result<String> {
        let dump = format!("{}/.{}.dump", self.folder(), reeve_client::request_id());
        self.expect(&format!("tenant export {slug} {dump}"), 0, &[])?;
        Ok(format!("--region vn --channel {} --from {dump}", self.name))
    }

    /// Restores a tenant from a backup, and moves it to `eu`. Then exports the tenant, and imports the dump as
    /// `SLUG-copy`. Calls `check` after the restore, the move and the import.
    pub async fn through_copies(&self, slug: &str, check: impl AsyncFn(&str) -> Result<()>) -> Result<()> {
        self.expect("backup policy --every off", 0, &[])?;
        self.fleet.add_backup_stores(0).await?;
        self.expect(&format!("backup create {slug}"), 0, &[])?;
        for command in [
            format!("restore {slug} --backup latest --confirm {slug}"),
            format!("tenant move {slug} --to eu-1 --accept-backup-loss"),
        ] {
            self.expect(&command, 0, &[])?;
            check(slug).await.context(command)?;
        }
        self.expect(&format!("tenant import {slug}-copy {}", self.export(slug)?), 0, &[])?;
        check(&format!("{slug}-copy")).await.context("after the import")?;
        self.expect(&format!("schema drift {}", self.name), 0, &[]).map(drop)
    }

    /// Creates a tenant in `vn` that may move to `eu`.
    pub fn create(&self, slug: &str) -> Result<String> {
        self.expect(
            &format!("tenant create {slug} --region vn --allow-region eu --channel {}", self.name),
            0,
            &[],
        )
    }

    /// Pushes `files`, passing `flags` to `schema push`. Then runs a rollout, and checks its exit code and output.
    pub fn roll_out(&self, files: &[(&str, &str)], flags: &str, code: i32, texts: &[&str]) -> Result<String> {
        self.push_with(files, flags, 0, &[])?;
        self.expect(&format!("rollout start {} --wait", self.name), code, texts)
    }

    /// The path of the folder that holds the channel's migration files.
    pub fn folder(&self) -> String {
        self.dir.path().display().to_string()
    }

    pub async fn onboard(&self, region: &str, slugs: &[&str]) -> Result<()> {
        let api = self.fleet.api();
        let onboard = async |slug: &&str| {
            let order = tenants::order(slug, &domain(slug), region, self.name);
            let ended = tenants::ended(api, &tenants::create(api, order).await?.id, TIMEOUT).await?;
            ensure!(ended.state() == State::Done, "{ended:?}");
            Ok(())
        };
        try_join_all(slugs.iter().map(onboard)).await.map(drop)
    }

    /// Runs a command, and checks that it exits with `code` and prints each of `texts`. Wrapped lines are joined
    /// before the search. A rollout without `--soak` gets `--soak 0s`, because a test's own sessions count as traffic.
    pub fn expect(&self, command: &str, code: i32, texts: &[&str]) -> Result<String> {
        let has_default_soak = command.starts_with("rollout start ") && !command.contains("--soak");
        let soak = if has_default_soak { " --soak 0s" } else { "" };
        let (got, output) = self.admin.code_and_output(&format!("{command}{soak} --timeout 120s"))?;
        println!("$ reeve {command}\n{output}");
        let joined = output.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(
            got == Some(code) && texts.iter().all(|text| joined.contains(text)),
            "{command} exited with {got:?}; expected {code} and {texts:?}:\n{output}"
        );
        Ok(joined)
    }

    /// Repeats a read-only command until its JSON output satisfies `holds`.
    pub async fn eventually(&self, command: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
        until(command, TIMEOUT, async || {
            let output = self.admin.run(&format!("{command} -o json"))?;
            let found: Value = serde_json::from_slice(&output.stdout)?;
            ensure!(holds(&found), "{found}");
            Ok(Some(()))
        })
        .await
    }

    /// Checks the schema version that the registry has for each tenant. `expected` looks like `hue=1 vinh=2`.
    pub fn expect_versions(&self, expected: &str) -> Result<()> {
        let status = self.admin.json(&format!("schema status {} --tenants", self.name), 0)?;
        let pair = |one: &Value| format!("{}={}", one["slug"].as_str().unwrap(), one["version"]);
        let found: Vec<String> = status["tenants"].as_array().unwrap().iter().map(pair).collect();
        ensure!(found.join(" ") == expected, "{found:?}, expected {expected}");
        Ok(())
    }

    /// Returns a connection pool that logs in as the tenant's application.
    pub async fn pool(&self, slug: &str) -> Result<PgPool> {
        tenants::wait_resolved(&self.service, &domain(slug)).await?;
        pool(&self.service, slug).await
    }

    /// Runs SQL as the superuser, as an operator on the database host would.
    pub async fn sql(&self, slug: &str, sql: &str) -> Result<String> {
        let tenant = self.admin.json(&format!("tenant get {slug}"), 0)?;
        let primary = self.fleet.primary(tenant["group"].as_str().unwrap()).await?;
        primary.postgres().ask(tenant["id"].as_str().unwrap(), sql).await
    }

    pub async fn expect_sql(&self, slug: &str, sql: &str, expected: &str) -> Result<()> {
        let found = self.sql(slug, sql).await?;
        ensure!(found == expected, "{slug}: {sql} returned {found:?}, expected {expected:?}");
        Ok(())
    }

    /// Begins a transaction with the tenant's login, inserts a row into `patient`, and leaves the transaction open.
    pub async fn long_transaction(&self, slug: &str) -> Result<Transaction<'static, Postgres>> {
        let mut transaction = self.pool(slug).await?.begin().await?;
        let insert = sqlx::query("INSERT INTO patient (name) VALUES ('slow')");
        insert.execute(&mut *transaction).await?;
        Ok(transaction)
    }

    /// Waits until the tenant's migration is blocked on a lock.
    pub async fn wait_blocked(&self, slug: &str) -> Result<()> {
        let blocked = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
                       AND application_name = 'reeve-migrate' AND wait_event_type = 'Lock'";
        until("a blocked migration", TIMEOUT, async || self.expect_sql(slug, blocked, "1").await.map(Some))
            .await
    }
}

/// Returns the tenant's connection pool. Every call resolves the tenant again, as an application does for each request.
pub async fn pool(service: &reeve_client::Fleet, slug: &str) -> Result<PgPool> {
    let resolution = service.resolve(&Selector::domain(&domain(slug))?).await?;
    Ok(service.pool(&resolution, Access::Write).await?)
}

fn domain(slug: &str) -> String {
    format!("{slug}.example")
}

/// Installs packages from conda-forge into an environment, and returns the environment's `bin` folder. Returns `None`
/// if the packages cannot be installed on this machine.
pub fn conda(name_and_packages: &[&str]) -> Result<Option<String>> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/tools/conda_package.sh");
    let found = std::process::Command::new(script).args(name_and_packages).output()?;
    ensure!(matches!(found.status.code(), Some(0 | 3)), "{found:?}");
    Ok(found.status.success().then_some(String::from_utf8(found.stdout)?.trim().to_owned()))
}

/// Returns the folder with the Python and Node libraries that `tests/interop` pins, and installs them on first use.
pub fn interop_libraries() -> Result<String> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/tools/interop.sh");
    let ran = std::process::Command::new(script).stdin(std::process::Stdio::null()).output()?;
    ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    Ok(String::from_utf8(ran.stdout)?.trim().to_owned())
}

/// Combines the errors of several test cases into one error, so that the first failure does not hide later failures.
pub fn all_of(results: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let failures: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    ensure!(failures.is_empty(), "{failures:?}");
    Ok(())
}
