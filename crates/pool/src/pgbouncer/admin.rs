//! A client of PgBouncer's admin console.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use sqlx::postgres::{PgConnectOptions, PgRow};
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection, Row};
use tokio::time::timeout;

pub(super) const USER: &str = "reeve_pool";
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the reply to `PAUSE`. The pause takes effect at once, but the reply comes only when the
/// database's transactions have ended.
const PAUSE_WAIT: Duration = Duration::from_millis(20);

pub(super) struct Console {
    options: PgConnectOptions,
    connection: Option<PgConnection>,
}

impl Console {
    pub fn new(listen: SocketAddr, password: &str) -> Console {
        let host = match listen.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            address => address,
        };
        let options = PgConnectOptions::new_without_pgpass()
            .host(&host.to_string())
            .port(listen.port())
            .database("pgbouncer")
            .username(USER)
            .password(password)
            .extra_float_digits(None)
            .disable_statement_logging();
        Console { options, connection: None }
    }

    pub async fn reload(&mut self) -> Result<()> {
        self.query("RELOAD".to_owned()).await.map(drop)
    }

    /// Pauses a database in PgBouncer, so that new transactions on it wait.
    pub async fn pause(&mut self, database: &str) -> Result<()> {
        self.connection = Some(self.connection().await?);
        timeout(PAUSE_WAIT, self.command("PAUSE", database)).await.unwrap_or(Ok(()))
    }

    /// Runs a command on one database. The database's name is a tenant's slug, so it needs no escaping.
    pub async fn command(&mut self, verb: &str, database: &str) -> Result<()> {
        self.query(format!("{verb} \"{database}\"")).await.map(drop)
    }

    /// The databases that PgBouncer has loaded, by name.
    pub async fn databases(&mut self) -> Result<BTreeMap<String, Database>> {
        let rows = self.query("SHOW DATABASES".to_owned()).await?;
        let read = |row: &PgRow| {
            let database = Database {
                target: Target {
                    host: text(row, "host")?,
                    port: text(row, "port")?.parse()?,
                    database: text(row, "database")?,
                    role: text(row, "force_user")?,
                },
                is_paused: text(row, "paused")? == "1",
            };
            Ok((text(row, "name")?, database))
        };
        rows.iter().map(read).collect()
    }

    /// The databases that still have server connections with the settings from before a reload.
    pub async fn with_old_connections(&mut self) -> Result<Vec<String>> {
        self.with_servers("close_needed", "1").await
    }

    /// The databases for which a login from PgBouncer to PostgreSQL is in progress.
    pub async fn with_logins(&mut self) -> Result<Vec<String>> {
        self.with_servers("state", "new").await
    }

    async fn with_servers(&mut self, column: &str, value: &str) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for row in self.query("SHOW SERVERS".to_owned()).await? {
            if text(&row, column)? == value {
                names.push(text(&row, "database")?);
            }
        }
        Ok(names)
    }

    /// Runs a query. After an error the connection is dropped, and the next query opens a new one.
    async fn query(&mut self, sql: String) -> Result<Vec<PgRow>> {
        let mut connection = self.connection().await?;
        let rows = timeout(TIMEOUT, sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(&mut connection)).await;
        let rows = rows.context("it does not answer")??;
        self.connection = Some(connection);
        Ok(rows)
    }

    async fn connection(&mut self) -> Result<PgConnection> {
        match self.connection.take() {
            Some(connection) => Ok(connection),
            None => Ok(timeout(TIMEOUT, self.options.connect()).await.context("it does not answer")??),
        }
    }
}

pub(super) struct Database {
    pub target: Target,
    pub is_paused: bool,
}

/// The server, database and role that PgBouncer uses for one of its database entries.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub host: String,
    pub port: u32,
    pub database: String,
    pub role: String,
}

fn text(row: &PgRow, column: &str) -> Result<String> {
    Ok(row.try_get_unchecked::<Option<String>, _>(column)?.unwrap_or_default())
}
