//! Tests change streams, with a real PostgreSQL and real sinks. The tests simulate the registry.

mod delivery;
mod nats;
mod resend;
mod schema;
mod sinks;

use std::time::Duration;

use reeve_agent::cdc::Runner;
use reeve_agent::cdc::continuity::Continuity;
use reeve_host::Host;
use reeve_host::replication::Status;
use reeve_local::consumer::{Consumer, Replica};
use reeve_proto::v1::{MaskRules, StreamOrder, StreamReport, StreamRules, StreamState, SyncStreamsResponse};
use serde_json::Value;
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::fixture::{TestInstance, TestTenant};

const TIMEOUT: Duration = Duration::from_secs(120);
const SIGNING_KEY: &[u8] = b"a key for tests";

/// A test fixture that has one tenant with one stream.
struct Rig {
    runner: Runner,
    order: StreamOrder,
    /// Whether the simulated registry includes the stream in its response.
    is_ordered: bool,
    /// Whether `sync` pretends that the standbys have received all WAL.
    is_replicating: bool,
    consumer: Consumer,
    /// A session of the role that runs migrations.
    session: PgConnection,
    tenant: TestTenant,
    bench: TestInstance,
}

impl Rig {
    async fn new(schema: &str) -> Rig {
        let bench = TestInstance::set(|settings| {
            std::fs::create_dir_all(&settings.state_dir).unwrap();
            std::fs::write(settings.state_dir.join("logical-wal"), "").unwrap();
        })
        .await;
        let tenant = TestTenant::new(&bench, "ehr");
        tenant.forward("create_roles").await.unwrap();
        tenant.forward("create_database").await.unwrap();
        let consumer = Consumer::start().await.unwrap();
        let mut rig = Rig {
            runner: runner(&bench.host),
            order: StreamOrder {
                stream_id: "cdc_000000000001".into(),
                tenant_id: tenant.tenant.id.to_string(),
                tenant_slug: "cho-ray".into(),
                sink_url: consumer.url().into(),
                signing_secret: reeve_storage::webhook::secret_text(SIGNING_KEY).to_string(),
                generation: 1,
                ..StreamOrder::default()
            },
            is_ordered: true,
            is_replicating: true,
            consumer,
            session: bench.host.server().control(tenant.tenant.id.as_str()).await.unwrap(),
            tenant,
            bench,
        };
        let id = rig.order.tenant_id.clone();
        rig.sql(&format!("SET ROLE {id}_ddl; SET search_path = public; {schema}")).await;
        rig
    }

    async fn sql(&mut self, sql: &str) {
        let done = sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).execute(&mut self.session).await;
        done.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// Queries one number as the superuser, in the database `postgres`.
    async fn number(&self, sql: &str) -> u64 {
        let query = sqlx::query_scalar(AssertSqlSafe(format!("SELECT ({sql})::bigint")));
        let number: i64 = query.fetch_one(self.bench.host.server()).await.unwrap();
        number.unsigned_abs()
    }

    async fn end_of_wal(&self) -> u64 {
        self.number("pg_current_wal_flush_lsn() - '0/0'").await
    }

    /// Simulates one exchange with the registry: takes the agent's report, and gives the agent the current order.
    async fn sync(&mut self) -> StreamReport {
        if self.is_replicating {
            let end = self.end_of_wal().await;
            self.bench.host.streams().safe_lsn.send_replace(end);
        }
        let mut report = self.runner.reports().await.pop().unwrap_or_default();
        if report.generation != self.order.generation {
            report = StreamReport::default();
        } else if !report.gap.is_empty() {
            self.order.generation += 1;
            (self.order.gap, self.order.position) = (std::mem::take(&mut report).gap, 0);
        } else if self.order.position == 0 && report.position > 0 {
            (self.order.position, self.order.accepted) = (report.position, true);
        }
        if report.applied_edit == self.order.edit && !self.order.earlier_rules.is_empty() {
            (self.order.position, self.order.earlier_rules) = (report.position, Vec::new());
        }
        let response = SyncStreamsResponse {
            streams: self.is_ordered.then(|| self.order.clone()).into_iter().collect(),
            allowed_hosts: vec!["loopback".into()],
            arriving: Vec::new(),
        };
        self.runner.apply(response).await;
        report
    }

    async fn until(&mut self, what: &str, is_reached: impl Fn(&Rig, &StreamReport) -> bool) -> StreamReport {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let report = self.sync().await;
            if is_reached(self, &report) {
                return report;
            }
            assert!(Instant::now() < deadline, "waited for {what}: {report:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn until_error(&mut self, state: StreamState, text: &str) -> StreamReport {
        self.until(text, |_, report| report.state() == state && report.error.contains(text)).await
    }

    /// Waits until the sink has every change that has been committed so far.
    async fn catch_up(&mut self) {
        let end = self.end_of_wal().await;
        let is_there = |rig: &Rig, report: &StreamReport| {
            report.state() == StreamState::Streaming
                && report.position >= end
                && report.applied_edit == rig.order.edit
        };
        self.until("the stream to catch up", is_there).await;
    }

    fn replica(&self) -> Replica {
        self.consumer.replica(&self.order.tenant_id)
    }

    /// Waits for the stream to catch up, then asserts that the HTTP sink has the same rows as the database.
    async fn converge(&mut self, what: &str) -> Replica {
        self.catch_up().await;
        let replica = self.replica();
        self.compare(&replica, what).await;
        replica
    }

    /// Compares the replica with the database. Column values must match PostgreSQL's own JSON.
    /// Columns named `derived` are generated columns, and are left out of the comparison.
    async fn compare(&self, replica: &Replica, what: &str) {
        assert!(
            replica.is_complete && replica.outdated.is_empty() && replica.errors.is_empty(),
            "{what}: {:?}",
            replica.errors.first()
        );
        let mut session = self.connect().await;
        for table in replica.tables() {
            let query = format!("SELECT (to_jsonb(t) - 'derived')::text FROM ONLY {table} t");
            let rows: Vec<String> =
                sqlx::query_scalar(AssertSqlSafe(query)).fetch_all(&mut session).await.unwrap();
            let rows = sorted(rows.iter().map(|row| serde_json::from_str(row).unwrap()).collect());
            let streamed = sorted(replica.rows(&table));
            let difference = rows.iter().zip(&streamed).find(|(row, other)| row != other);
            assert_eq!((streamed.len(), difference), (rows.len(), None), "{what}: {table}");
        }
    }

    /// Changes the stream's tables and masking rules, as the registry does once it has accepted an edit to the stream.
    fn edit(&mut self, tables: &[&str], mask: Option<MaskRules>) {
        let tables = tables.iter().map(|table| format!("public.{table}")).collect();
        self.order.earlier_rules.push(StreamRules {
            tables: std::mem::replace(&mut self.order.tables, tables),
            mask: std::mem::replace(&mut self.order.mask, mask),
        });
        self.order.edit += 1;
    }

    /// Another session in the tenant's database, as the superuser.
    async fn connect(&self) -> PgConnection {
        self.bench.host.server().control(&self.order.tenant_id).await.unwrap()
    }

    /// Discards the agent's state, as a crash does.
    fn restart_agent(&mut self) {
        self.runner = runner(&self.bench.host);
    }
}

fn runner(host: &Host) -> Runner {
    let continuity = Continuity::new(host.clone(), watch::channel(Status::default()).1);
    Runner::new(host.clone(), continuity)
}

fn sorted(rows: Vec<Value>) -> Vec<String> {
    let text = |mut row: Value| {
        row.sort_all_objects();
        row.to_string()
    };
    let mut rows: Vec<String> = rows.into_iter().map(text).collect();
    rows.sort();
    rows
}
