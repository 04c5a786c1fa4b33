//! Starts the tasks that turn PostgreSQL's log into audit records, and the task that checks the log settings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_domain::TenantId;
use reeve_host::Host;
use reeve_host::audit_log::collector::Collector;
use reeve_host::audit_log::sync;
use reeve_host::audit_watch::{TenantLocks, Watcher, Work};
use reeve_pki::Credentials;
use tokio::time::Instant;

use crate::executor::StepExecutor;

const READ_EVERY: Duration = Duration::from_millis(500);
/// How long the collector waits at startup for the registry to report which person owns each personal login.
const OWNERS_WAIT: Duration = Duration::from_secs(3);

/// Starts the tasks, which run as long as the agent does. Does nothing for an external server, because the agent
/// cannot read that server's log.
pub fn start(member: &str, executor: Arc<StepExecutor>, api: Api, credentials: Credentials) {
    let Some(host) = executor.hosting.own().cloned() else {
        return;
    };
    let Some(collector) = Collector::open(member, host.installation(), host.auditing()) else {
        return;
    };
    let tasks = host.tasks().clone();
    tasks.spawn("audit sync", sync::run(host.auditing().clone(), collector.spool(), api, credentials));
    tasks.spawn("audit collector", collect(host.clone(), collector));
    tasks.spawn("audit watcher", Watcher::new(host, executor).run());
}

async fn collect(host: Host, mut collector: Collector) {
    let began = Instant::now();
    while !host.auditing().has_owners() && began.elapsed() < OWNERS_WAIT {
        tokio::time::sleep(READ_EVERY / 10).await;
    }
    loop {
        let host = host.clone();
        let round = tokio::task::spawn_blocking(move || {
            (collector.round(host.installation(), host.server(), host.auditing()), collector)
        });
        let Ok((has_more, returned)) = round.await else {
            return;
        };
        collector = returned;
        if !has_more {
            tokio::time::sleep(READ_EVERY).await;
        }
    }
}

impl TenantLocks for StepExecutor {
    fn touched_since(&self, since: Instant) -> BTreeSet<TenantId> {
        StepExecutor::touched_since(self, since)
    }

    fn while_no_step_runs<'a>(&'a self, tenant: &'a TenantId, work: Work<'a>) -> Work<'a> {
        Box::pin(self.with_tenant_lock_read_only(tenant, work))
    }
}
