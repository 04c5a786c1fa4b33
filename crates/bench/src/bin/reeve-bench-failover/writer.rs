//! The client that writes rows during a failover of either Reeve or Patroni. It keeps trying to write to every server
//! in the group. The measured gap between writes therefore includes no time for discovering the new primary.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use reeve_local::until;
use sqlx::Connection;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::TIMEOUT;

pub const CREATE_TABLE: &str = "CREATE SCHEMA bench; CREATE TABLE bench.write (id bigint PRIMARY KEY); \
                                GRANT USAGE ON SCHEMA bench TO PUBLIC; GRANT SELECT, INSERT ON bench.write TO PUBLIC";
const PAUSE: Duration = Duration::from_millis(20);
/// The writer waits for this many acknowledged rows twice: before a fault, and after the fault.
const ROWS_AROUND: usize = 100;

struct Row {
    id: i64,
    member: usize,
    /// When the session that wrote this row began. This time and `acknowledged` are relative to the writer's start.
    connected: Duration,
    acknowledged: Duration,
}

pub struct Writer {
    logins: Vec<PgConnectOptions>,
    began: Instant,
    rows: Arc<Mutex<Vec<Row>>>,
    tasks: JoinSet<()>,
}

impl Writer {
    /// Starts writing to every member, and returns once the primary has acknowledged some rows.
    pub async fn start(logins: Vec<PgConnectOptions>, primary: usize) -> Result<Writer> {
        let mut writer =
            Writer { logins, began: Instant::now(), rows: Arc::default(), tasks: JoinSet::new() };
        for (member, login) in writer.logins.iter().cloned().enumerate() {
            let (began, rows) = (writer.began, writer.rows.clone());
            writer.tasks.spawn(async move {
                loop {
                    // A member that is down or refuses the login is tried again.
                    write(member, &login, began, &rows).await.ok();
                    sleep(PAUSE).await;
                }
            });
        }
        writer.wait_for_rows(|row| row.member == primary).await?;
        Ok(writer)
    }

    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns the member that accepts writes after a fault. This may be the old primary after a restart.
    pub async fn wait_for_successor(&self, old: usize, fault: Duration) -> Result<usize> {
        self.wait_for_rows(|row| row.member != old || row.connected > fault).await
    }

    async fn wait_for_rows(&self, counts: impl Fn(&Row) -> bool) -> Result<usize> {
        until("acknowledged writes", TIMEOUT, async || {
            let rows = self.rows.lock();
            Ok(rows.iter().filter(|row| counts(row)).nth(ROWS_AROUND).map(|row| row.member))
        })
        .await
    }

    /// Stops writing. Returns the time at which each row was acknowledged, and the number of acknowledged rows that
    /// are missing on the primary.
    pub async fn finish(mut self, primary: usize) -> Result<(Vec<Duration>, usize)> {
        self.tasks.shutdown().await;
        let mut session = PgConnection::connect_with(&self.logins[primary]).await?;
        let ids = sqlx::query_scalar("SELECT id FROM bench.write").fetch_all(&mut session).await?;
        let present: BTreeSet<i64> = ids.into_iter().collect();
        let rows = self.rows.lock();
        let lost = rows.iter().filter(|row| !present.contains(&row.id)).count();
        Ok((rows.iter().map(|row| row.acknowledged).collect(), lost))
    }
}

/// Writes until the connection fails. SQL errors, such as a standby's read-only error, are ignored.
async fn write(
    member: usize,
    login: &PgConnectOptions,
    began: Instant,
    rows: &Mutex<Vec<Row>>,
) -> Result<()> {
    let mut session = PgConnection::connect_with(login).await?;
    let connected = began.elapsed();
    loop {
        let id: i64 = rand::random();
        let insert = sqlx::query("INSERT INTO bench.write VALUES ($1)").bind(id);
        match insert.execute(&mut session).await {
            Ok(_) => rows.lock().push(Row { id, member, connected, acknowledged: began.elapsed() }),
            Err(sqlx::Error::Database(_)) => {}
            Err(error) => return Err(error.into()),
        }
        sleep(PAUSE).await;
    }
}
