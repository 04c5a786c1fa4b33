//! Logs statements that take longer than the group's threshold, with their values redacted. Also keeps each tenant's
//! latest slow statements in memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_convert::time;
use reeve_database::usage::QUERY_TIMEOUT;
use reeve_database::usage::slow::{self, Run, Tracker};
use reeve_database::{Error, Server, redact};
use reeve_domain::TenantId;
use reeve_proto::v1::{ActivityQuestion, MemberActivity, SlowStatement, SlowStatementLog};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::LatestOrders;
use crate::hosting::Hosting;

/// The most statements to keep for each tenant.
const KEPT_MAX: usize = 20;
const KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);
/// The maximum number of statements that may wait to be logged. Logging can be slow, because the agent may have to
/// read a database's object names before it can redact a statement.
const QUEUE_MAX: usize = 4_096;
const NAMES_EVERY: Duration = Duration::from_secs(60);
const NAMES_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause while nothing can be sampled.
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// A handle to the latest slow statements of each tenant.
#[derive(Clone, Default)]
pub(super) struct SlowLog(Arc<Mutex<Latest>>);

#[derive(Default)]
struct Latest {
    /// 0 if the slow log is off.
    threshold_ms: u32,
    /// Why the last sample failed.
    error: String,
    /// Newest first, each with the time at which it was logged.
    statements: BTreeMap<TenantId, VecDeque<(Instant, SlowStatement)>>,
}

impl SlowLog {
    /// Runs as long as the agent does.
    pub(super) async fn run(self, hosting: Hosting, orders: LatestOrders) {
        let (queue, ended) = mpsc::channel(QUEUE_MAX);
        tokio::join!(self.sample(&hosting, orders, queue), self.write(&hosting, ended));
    }

    /// Adds the tenant's slow statements to an answer about its sessions.
    pub(super) fn add_to(&self, answer: &mut MemberActivity, question: &ActivityQuestion) {
        let is_about_sessions = question.cancel_pid == 0
            && !question.errors
            && answer.error_counts.is_none()
            && answer.error.is_empty();
        let tenant = TenantId::parse(&question.tenant_id).ok();
        answer.slow_log = tenant
            .filter(|_| is_about_sessions)
            .and_then(|tenant| self.0.lock().of_tenant(&tenant, Instant::now()));
    }

    async fn sample(&self, hosting: &Hosting, orders: LatestOrders, queue: mpsc::Sender<Run>) {
        let mut tracker = Tracker::default();
        loop {
            let threshold_ms = orders.borrow().as_ref().map_or(0, |orders| orders.slow_statement_ms);
            // If an external server has several agents, only the active agent samples. The spare agents would log the
            // same statements again.
            let is_on = threshold_ms > 0 && (hosting.own().is_some() || hosting.is_ready());
            let sampled = match is_on {
                true => match timeout(QUERY_TIMEOUT, slow::sample(hosting.server(), threshold_ms)).await {
                    Ok(sampled) => sampled.map_err(|error| error.to_string()),
                    Err(_) => Err("PostgreSQL did not answer in time".to_owned()),
                },
                false => Ok(Vec::new()),
            };
            self.note(threshold_ms, sampled.as_ref().err());
            let pause = match is_on && sampled.is_ok() {
                true => slow::sample_interval(threshold_ms),
                false => IDLE_PAUSE,
            };
            // If sampling failed, the tracker cannot tell which statements have ended, so none is logged in this pass.
            let ended = sampled.map(|runs| tracker.advance(runs)).unwrap_or_default();
            let dropped = ended.into_iter().filter_map(|run| queue.try_send(run).err()).count();
            if dropped > 0 {
                warn!(dropped, "too many slow statements; some were not logged");
            }
            sleep(pause).await;
        }
    }

    fn note(&self, threshold_ms: u32, error: Option<&String>) {
        let mut latest = self.0.lock();
        if let Some(error) = error.filter(|_| latest.error.is_empty()) {
            warn!(%error, "cannot sample slow statements");
        }
        latest.error = error.cloned().unwrap_or_default();
        latest.threshold_ms = threshold_ms;
        if threshold_ms == 0 {
            latest.statements.clear();
        }
    }

    async fn write(&self, hosting: &Hosting, mut ended: mpsc::Receiver<Run>) {
        let mut names_read: BTreeMap<TenantId, Instant> = BTreeMap::new();
        while let Some(run) = ended.recv().await {
            let server = hosting.server();
            names_read.retain(|_, at| at.elapsed() < NAMES_EVERY);
            if !names_read.contains_key(&run.tenant) {
                // If this fails, unknown names are shown as `?`.
                let _ = timeout(NAMES_TIMEOUT, read_names(server, &run.tenant)).await;
                names_read.insert(run.tenant.clone(), Instant::now());
            }
            let statement = server
                .names()
                .with(|known| reeve_schema::redact(&run.text, |token| known.allows_token(token)));
            info!(
                tenant = %run.tenant,
                pid = run.pid,
                duration_ms = run.duration_ms,
                waited_for_lock = run.waited_for_lock,
                statement,
                "slow statement"
            );
            let statement = SlowStatement {
                start_time: Some(time::from_micros(run.start_micros)),
                duration_ms: run.duration_ms,
                statement,
                waited_for_lock: run.waited_for_lock,
            };
            self.0.lock().keep(run.tenant, statement, Instant::now());
        }
    }
}

pub(super) async fn read_names(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let mut session = server.control(&server.database(tenant)).await?;
    let names = redact::catalog_names(&mut session).await?;
    server.names().add(names);
    Ok(sqlx::Connection::close(session).await?)
}

impl Latest {
    fn keep(&mut self, tenant: TenantId, statement: SlowStatement, now: Instant) {
        self.statements.retain(|_, kept| kept.front().is_some_and(|(at, _)| now - *at < KEPT_FOR));
        let kept = self.statements.entry(tenant).or_default();
        kept.push_front((now, statement));
        kept.truncate(KEPT_MAX);
    }

    fn of_tenant(&self, tenant: &TenantId, now: Instant) -> Option<SlowStatementLog> {
        let kept = self.statements.get(tenant).into_iter().flatten();
        let recent = kept.filter(|(at, _)| now - *at < KEPT_FOR);
        (self.threshold_ms > 0).then(|| SlowStatementLog {
            threshold_ms: self.threshold_ms,
            statements: recent.map(|(_, statement)| statement.clone()).collect(),
            not_checked: self.error.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_capped_per_tenant_and_expire_with_age() {
        let [busy, quiet] = ["t_00000000000a", "t_00000000000b"].map(|id| TenantId::parse(id).unwrap());
        let (mut latest, now) = (Latest::default(), Instant::now());
        assert_eq!(latest.of_tenant(&busy, now), None);
        latest.threshold_ms = 100;
        let statement = |duration_ms| SlowStatement { duration_ms, ..Default::default() };
        latest.keep(quiet.clone(), statement(7), now);
        for duration_ms in 1..=30 {
            latest.keep(busy.clone(), statement(duration_ms), now);
        }
        let durations = |tenant: &TenantId, at: Instant| -> Vec<u64> {
            let statements = latest.of_tenant(tenant, at).unwrap().statements;
            statements.iter().map(|one| one.duration_ms).collect()
        };
        assert_eq!(durations(&busy, now), (11..=30).rev().collect::<Vec<u64>>());
        assert_eq!(durations(&quiet, now), [7]);
        assert!(durations(&quiet, now + KEPT_FOR).is_empty());
        latest.keep(busy, statement(1), now + KEPT_FOR);
        assert_eq!(latest.statements.len(), 1);
    }
}
