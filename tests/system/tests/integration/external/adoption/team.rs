//! The fixture [`Team`]: creates logins and databases as a team did before it used Reeve, and dumps their schemas.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use reeve_database::identifiers::quoted;
use reeve_local::provider::{ACCOUNT, Provider, SUPERUSER};
use reeve_local::until;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, PgConnection};
use tokio::process::Command;

use crate::external::TIMEOUT;

/// The login that owns the databases in most tests.
pub const APP: &str = "app";
pub const PASSWORD: &str = "old-password";

#[derive(Clone, Copy)]
pub struct Team<'a>(pub &'a Provider);

impl Team<'_> {
    pub async fn create_login(self, role: &str) -> Result<()> {
        let create = format!("CREATE ROLE {} LOGIN PASSWORD '{PASSWORD}'", quoted(role));
        self.0.sql("postgres", &create).await.map(drop)
    }

    /// Creates a login whose databases the agent's account may adopt.
    pub async fn create_owner(self, role: &str) -> Result<()> {
        self.create_login(role).await?;
        self.0.sql("postgres", &format!("GRANT {} TO {ACCOUNT}", quoted(role))).await.map(drop)
    }

    /// Creates a database, and runs `sql` in it as its owner.
    pub async fn create_database(self, name: &str, owner: &str, sql: &str) -> Result<()> {
        self.0.sql("postgres", &format!("CREATE DATABASE {} OWNER {}", quoted(name), quoted(owner))).await?;
        self.run(owner, name, sql).await
    }

    pub fn login(self, role: &str, database: &str) -> PgConnectOptions {
        let server = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(self.0.postgres().port());
        server.ssl_mode(PgSslMode::Prefer).username(role).password(PASSWORD).database(database)
    }

    pub async fn connect(self, role: &str, database: &str) -> Result<PgConnection> {
        self.login(role, database).connect().await.with_context(|| format!("{role} logs in to {database}"))
    }

    pub async fn run(self, role: &str, database: &str, sql: &str) -> Result<()> {
        let mut session = self.connect(role, database).await?;
        let ran = sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).execute(&mut session).await;
        ran.with_context(|| format!("{role} in {database}: {sql}"))?;
        Ok(session.close().await?)
    }

    /// Checks the single value that a query returns to a login.
    pub async fn expect(self, role: &str, database: &str, query: &str, expected: &str) -> Result<()> {
        let mut session = self.connect(role, database).await?;
        let found =
            sqlx::query_scalar(AssertSqlSafe(format!("SELECT ({query})::text"))).fetch_one(&mut session);
        let found: String = found.await.with_context(|| format!("{role} in {database}: {query}"))?;
        ensure!(found == expected, "{role} in {database}: {query} returned {found:?}, expected {expected:?}");
        Ok(session.close().await?)
    }

    /// Checks that `pg_dump --schema-only` prints the same for both databases.
    pub async fn expect_same_schema(self, database: &str, reference: &str) -> Result<()> {
        let found = self.dump("pg_dump", &["--dbname", database]).await?;
        let expected = self.dump("pg_dump", &["--dbname", reference]).await?;
        ensure!(
            found == expected,
            "{database} has:\n{}\n\n{reference} has:\n{}",
            found.join("\n"),
            expected.join("\n")
        );
        Ok(())
    }

    /// The lines of `pg_dumpall --schema-only`, each with its database. The agent's control roles and its canary
    /// database are left out.
    pub async fn everything(self) -> Result<BTreeSet<String>> {
        let control = ["CREATE ROLE ctl_", "ALTER ROLE ctl_", "COMMENT ON ROLE ctl_", "GRANT ctl_"];
        let (mut lines, mut section) = (BTreeSet::new(), String::new());
        for line in self.dump("pg_dumpall", &["--exclude-database", "ctl_*"]).await? {
            if line.starts_with("-- Database ") {
                section.clone_from(&line);
            }
            if !control.iter().any(|start| line.starts_with(start)) {
                lines.insert(format!("{section}: {line}"));
            }
        }
        Ok(lines)
    }

    /// Waits until [`Team::everything`] is as it was. The agent drops its scratch databases in the background.
    pub async fn expect_unchanged(self, before: &BTreeSet<String>) -> Result<()> {
        until("the server to be as before", TIMEOUT / 4, async || {
            let now = self.everything().await?;
            let (lost, added): (Vec<_>, Vec<_>) =
                (before.difference(&now).collect(), now.difference(before).collect());
            ensure!(lost.is_empty() && added.is_empty(), "lost: {lost:#?}\nadded: {added:#?}");
            Ok(Some(()))
        })
        .await
    }

    async fn dump(self, program: &str, args: &[&str]) -> Result<Vec<String>> {
        let postgres = self.0.postgres();
        let mut command = Command::new(self.0.bin_dir().join(program));
        command.args(["--schema-only", "--username", SUPERUSER, "--port", &postgres.port().to_string()]);
        let ran = command.arg("--host").arg(postgres.socket_dir()).args(args).output().await?;
        ensure!(ran.status.success(), "{program}: {}", String::from_utf8_lossy(&ran.stderr));
        let text = String::from_utf8(ran.stdout)?;
        // Each dump has its own random key in these two commands.
        let lines =
            text.lines().filter(|line| !line.starts_with("\\restrict") && !line.starts_with("\\unrestrict"));
        Ok(lines.map(str::to_owned).collect())
    }
}
