//! Finds damage in this member's databases, and reports it to the registry.
//!
//! ```text
//! PostgreSQL's count of checksum failures ─┐
//! the schedule ─► pages, then amcheck ─────┼─► Results (a file) ─► the registry's leader, /metrics
//! requests ─────► pages, then amcheck ─────┘
//! ```
//! Requested checks have their own worker, so that they do not wait for the scheduled check of a large database.

mod results;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_client::grpc::Api;
use reeve_convert::time;
use reeve_database::Error;
use reeve_domain::group::integrity::SERVER;
use reeve_host::integrity::check;
use reeve_host::{Host, disk};
use reeve_proto::v1;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use self::results::{Identity, Lane, Observed, Results};
use crate::hosting::Hosting;

const FILE: &str = "integrity.json";
/// How often the checksum failure counters are read. The interval is short because a crash of PostgreSQL resets the
/// counters, and any failure that was not read by then is lost.
const POLL_EVERY: Duration = Duration::from_secs(2);
const REPORT_EVERY: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(15);
const IDLE_PAUSE: Duration = Duration::from_millis(500);

/// Lists each database with the time of its last checksum failure, and whether the server is a standby. The row with
/// OID 0 is for the shared catalogs.
const FAILURES: &str = "SELECT coalesce(datname::text, ''), datid::bigint, \
    (extract(epoch FROM checksum_last_failure) * 1000000)::bigint, pg_is_in_recovery() FROM pg_stat_database";

/// How often databases are checked, and how fast they are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntegrityPlan {
    /// The time between checks of one database.
    pub every: Duration,
    /// How much a check reads in a second, on average.
    pub bytes_per_s: u64,
}

/// A cloneable handle on the results.
#[derive(Clone)]
pub struct IntegrityChecker(Option<Checker>);

impl IntegrityChecker {
    /// Starts the tasks, which run as long as the agent does.
    ///
    /// For an external server no task starts, because the agent cannot read the server's files. The registry then
    /// shows the databases as not checked.
    pub fn start(
        hosting: impl Into<Hosting>,
        api: Api,
        plan: IntegrityPlan,
        data_dir: &Path,
    ) -> IntegrityChecker {
        let host = hosting.into().own().cloned();
        IntegrityChecker(host.map(|host| Checker::start(host, api, plan, data_dir)))
    }

    /// Returns the latest results for each database.
    pub fn report(&self) -> v1::IntegrityReport {
        self.0.as_ref().map(Checker::report).unwrap_or_default()
    }
}

#[derive(Clone)]
struct Checker {
    host: Host,
    plan: IntegrityPlan,
    results: Arc<Mutex<Results>>,
    refreshing: Arc<tokio::sync::Mutex<()>>,
}

impl Checker {
    fn start(host: Host, api: Api, plan: IntegrityPlan, data_dir: &Path) -> Checker {
        let path = data_dir.join(FILE);
        let results = Arc::new(Mutex::new(Results::load(&path, plan.every, host.installation().has_data())));
        let checker = Checker { host, plan, results, refreshing: Arc::default() };
        let tasks = checker.host.tasks();
        tasks.spawn("checksum failures", checker.clone().watch(path.into()));
        tasks.spawn("integrity sync", checker.clone().sync(api));
        tasks.spawn("scheduled integrity checks", checker.clone().work(Lane::Scheduled));
        tasks.spawn("urgent integrity checks", checker.clone().work(Lane::Urgent));
        checker
    }

    fn report(&self) -> v1::IntegrityReport {
        self.results.lock().report(time::now().0)
    }

    /// Polls the list of databases and their checksum failures, and saves the results whenever they change.
    async fn watch(self, path: Arc<Path>) {
        let mut saved = None;
        loop {
            self.refresh().await;
            let (version, bytes) = {
                let results = self.results.lock();
                let is_new = saved != Some(results.version());
                (results.version(), is_new.then(|| results.to_bytes()))
            };
            if let Some(bytes) = bytes {
                let path = path.clone();
                let written = tokio::task::spawn_blocking(move || disk::write_durably(&path, &bytes)).await;
                if let Err(error) = written.unwrap_or_else(|error| Err(io::Error::other(error))) {
                    warn!(%error, "cannot save the results of integrity checks");
                }
                saved = Some(version);
            }
            sleep(POLL_EVERY).await;
        }
    }

    async fn refresh(&self) {
        // An older observation must not overwrite a newer one.
        let _guard = self.refreshing.lock().await;
        match timeout(TIMEOUT, observe(&self.host)).await {
            Ok(Ok((databases, others))) => self.results.lock().observe(databases, others, time::now().0),
            failed => debug!(error = ?failed.map(Result::err), "cannot read the checksum failures"),
        }
    }

    async fn sync(self, api: Api) {
        let mut reported: Option<(u64, Instant)> = None;
        loop {
            sleep(POLL_EVERY).await;
            let version = self.results.lock().version();
            let is_known =
                reported.is_some_and(|(known, at)| known == version && at.elapsed() < REPORT_EVERY);
            let is_due = !is_known && !self.results.lock().is_incomplete();
            let report = is_due.then(|| self.report());
            let mut client = api.integrity();
            match timeout(TIMEOUT, client.sync_integrity(v1::SyncIntegrityRequest { report })).await {
                Ok(Ok(response)) => {
                    if is_due {
                        reported = Some((version, Instant::now()));
                    }
                    let v1::SyncIntegrityResponse { requested, damage } = response.into_inner();
                    self.results.lock().recall(damage);
                    if !requested.is_empty() {
                        // Refresh the list of databases first. A requested database may be new, or may have just been
                        // replaced.
                        self.refresh().await;
                        self.results.lock().request(&requested);
                    }
                }
                failed => {
                    debug!(error = ?failed.map(Result::err), "SyncIntegrity failed");
                    reported = None;
                }
            }
        }
    }

    async fn work(self, lane: Lane) {
        loop {
            // While PostgreSQL is down, the check of every database that is due would fail, one after the other.
            let may_begin = lane == Lane::Urgent || self.host.postmaster().is_ready();
            let next = may_begin.then(|| self.results.lock().begin(lane, time::now().0)).flatten();
            let Some(job) = next else {
                sleep(IDLE_PAUSE).await;
                continue;
            };
            let outcome = check(&self.host, &job.database, self.plan.bytes_per_s).await;
            if let Some(damage) = outcome.damage() {
                warn!(database = job.database, damage, "a database is damaged");
            }
            if let Some(error) = &outcome.error {
                warn!(database = job.database, %error, "an integrity check did not finish");
            }
            self.results.lock().finish(&job, &outcome, time::now().0);
        }
    }
}

/// Reads the state of all databases, and returns two maps. The first has an entry for each tenant, by its id. It also
/// has the entry [`SERVER`], which covers the shared catalogs and all other databases. The second map gives the name
/// of each of those other databases.
async fn observe(host: &Host) -> Result<(BTreeMap<String, Observed>, BTreeMap<Identity, String>), Error> {
    let rows: Vec<(String, i64, Option<i64>, bool)> =
        sqlx::query_as(FAILURES).fetch_all(host.server()).await?;
    let (data_dir, handle) = (host.settings().data_dir.clone(), host.server().clone());
    let observing = tokio::task::spawn_blocking(move || {
        let inode = |folder: String| std::fs::metadata(data_dir.join(folder)).map_or(0, |found| found.ino());
        let mut server =
            Observed { identity: (0, inode("global".to_owned())), last_failure: None, can_amcheck: false };
        let (mut databases, mut others) = (BTreeMap::new(), BTreeMap::new());
        for (name, oid, last_failure, is_standby) in rows {
            let identity = (oid, inode(format!("base/{oid}")));
            if let Some(tenant) = handle.tenant_served_from(&name) {
                databases.insert(
                    tenant.to_string(),
                    Observed { identity, last_failure, can_amcheck: !is_standby },
                );
            } else {
                server.last_failure = server.last_failure.max(last_failure);
                // The row of the shared catalogs has no name.
                others.extend((!name.is_empty()).then_some((identity, name)));
            }
        }
        databases.insert(SERVER.to_owned(), server);
        (databases, others)
    });
    Ok(observing.await.map_err(io::Error::other)?)
}
