//! Writers that insert rows through `reeve-client`, and record every id that PostgreSQL acknowledged.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use reeve_client::{Access, Fleet, Resolution, Selector};
use tokio::task::JoinSet;

const WRITERS: usize = 3;
const PAUSE: Duration = Duration::from_millis(25);
/// An SQL expression that returns the server's current timeline.
pub(super) const TIMELINE: &str = "('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int";

/// One acknowledged row.
#[derive(Clone, Debug)]
pub struct AckedRow {
    /// The row's id, which is stored in the column `note.text`.
    pub id: String,
    pub timeline: i32,
    pub began: Instant,
    pub ended: Instant,
}

#[derive(Default)]
struct Record {
    acked: Vec<AckedRow>,
    errors: Vec<String>,
}

/// Running writers. They stop when `stop` is called or this struct is dropped.
pub struct RowWriters {
    record: Arc<Mutex<Record>>,
    tasks: JoinSet<()>,
}

impl RowWriters {
    /// Starts writing to the tenant with this domain.
    pub fn start(service: &Fleet, domain: &str) -> Result<RowWriters> {
        let record = Arc::<Mutex<Record>>::default();
        let mut tasks = JoinSet::new();
        for _ in 0..WRITERS {
            tasks.spawn(run(service.clone(), Selector::domain(domain)?, record.clone()));
        }
        Ok(RowWriters { record, tasks })
    }

    /// The acknowledged rows, in the order of their acknowledgement.
    pub fn acked(&self) -> Vec<AckedRow> {
        self.record.lock().acked.clone()
    }

    pub fn last_acked(&self) -> Option<AckedRow> {
        self.record.lock().acked.last().cloned()
    }

    /// The longest time between two acknowledgements.
    pub fn longest_gap(&self) -> Duration {
        let acked = &self.record.lock().acked;
        let gaps = acked.windows(2).map(|rows| rows[1].ended - rows[0].ended);
        gaps.max().unwrap_or_default()
    }

    /// The errors of the failed writes. The row of a failed write may or may not exist.
    pub fn errors(&self) -> Vec<String> {
        self.record.lock().errors.clone()
    }

    pub async fn stop(&mut self) {
        self.tasks.shutdown().await;
    }
}

async fn run(service: Fleet, tenant: Selector, record: Arc<Mutex<Record>>) {
    loop {
        let (id, began) = (uuid::Uuid::new_v4().to_string(), Instant::now());
        match write(&service, &tenant, &id).await {
            Ok(timeline) => record.lock().acked.push(AckedRow { id, timeline, began, ended: Instant::now() }),
            Err(error) => record.lock().errors.push(format!("{error:#}")),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Inserts one row, and returns the server's timeline. The write has no timeout, so that it cannot fail just because
/// the machine is slow. Instead, the write is abandoned when the tenant's primary changes.
async fn write(service: &Fleet, tenant: &Selector, id: &str) -> Result<i32> {
    let resolution = service.resolve(tenant).await?;
    let insert = async {
        let pool = service.pool(&resolution, Access::Write).await?;
        let sql = format!("INSERT INTO note (hospital, text) VALUES ('writer', $1) RETURNING {TIMELINE}");
        // PostgreSQL can send the row before the insert commits. Use `fetch_all`, which waits for the statement to
        // finish.
        let rows: Vec<i32> = sqlx::query_scalar(sqlx::AssertSqlSafe(sql)).bind(id).fetch_all(&pool).await?;
        rows.first().copied().context("no row was inserted")
    };
    tokio::select! {
        inserted = insert => inserted,
        () = moved(service, tenant, &resolution) => anyhow::bail!("the primary changed during the write"),
    }
}

async fn moved(service: &Fleet, tenant: &Selector, from: &Resolution) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if service.resolve(tenant).await.is_ok_and(|now| now.write() != from.write()) {
            return;
        }
    }
}
