//! Copies backups and WAL archives from each store to a second store, called its copy. This runs on the primary, in
//! rounds.
//!
//! Backups and archives are copied in separate rounds, so that a large backup does not hold up WAL.

use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_host::pitr::Pitr;
use reeve_host::{Mode, store};
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::{BackupRef, StoreCopyOrder, StoreCopyReport};
use reeve_storage::backup::{check_mounted, create_key, deletion, holds, missing_key, read_key, start_copy};
use reeve_storage::store::{Store, StoreError};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::access;
use crate::hosting::Hosting;

/// A round stops starting new backup copies after this long, because progress is reported only when the round ends.
const ROUND_MAX: Duration = Duration::from_secs(60);
/// The agent asks the registry what to copy at most this often. Each request makes the registry read the group's entire
/// catalog.
const ASK_EVERY: Duration = Duration::from_secs(3);
/// The interval between rounds while there is nothing new.
const IDLE_EVERY: Duration = Duration::from_secs(300);
const RETRY_MIN: Duration = Duration::from_secs(3);
const RETRY_MAX: Duration = Duration::from_secs(60);

pub(super) struct Copier {
    hosting: Hosting,
    api: Api,
    pitr: Option<Pitr>,
    backups: Rounds,
    archives: Rounds,
    requested_at: Option<Instant>,
}

/// Schedules the rounds of one kind, either backups or archives. At most one of these rounds runs at a time.
struct Rounds {
    running: JoinSet<Round>,
    retry: Backoff,
    /// A summary of the state that triggered the last round, and the time at which that round began. `None` if the
    /// round left work unfinished.
    settled: Option<(String, Instant)>,
}

#[derive(Default)]
struct Round {
    reports: Vec<StoreCopyReport>,
    has_more: bool,
}

impl Copier {
    pub(super) fn new(hosting: Hosting, api: Api, pitr: Option<Pitr>) -> Copier {
        Copier { hosting, api, pitr, backups: Rounds::new(), archives: Rounds::new(), requested_at: None }
    }

    /// The reports of the rounds that have ended.
    pub(super) fn reports(&mut self) -> Vec<StoreCopyReport> {
        [self.backups.collect(), self.archives.collect()].concat()
    }

    pub(super) fn wants_orders(&self) -> bool {
        self.hosting.mode() == Mode::Primary
            && self.requested_at.is_none_or(|at| at.elapsed() >= ASK_EVERY)
            && (self.backups.is_free() || self.archives.is_free())
    }

    pub(super) async fn start(&mut self, orders: Vec<StoreCopyOrder>) {
        self.requested_at = Some(Instant::now());
        if orders.is_empty() {
            return;
        }
        // A new round starts whenever this list changes.
        let stores: Vec<_> = orders.iter().map(|order| (name_of(order), order.started)).collect();
        if orders.iter().any(|order| !order.backups.is_empty()) {
            self.backups.settled = None;
        }
        self.backups.start_if_due(format!("{stores:?}"), copy_backups(self.api.clone(), orders.clone()));

        let Some(pitr) = self.pitr.clone() else {
            return;
        };
        let archives = orders.iter().flat_map(|order| &order.archives);
        let folders: Vec<_> = archives.map(|archive| &archive.folder).collect();
        let news = format!("{stores:?} {folders:?} {:?}", self.archived_segments().await);
        self.archives.start_if_due(news, copy_archives(pitr, orders));
    }

    async fn archived_segments(&self) -> Option<i64> {
        let count = sqlx::query_scalar("SELECT archived_count FROM pg_stat_archiver")
            .fetch_one(self.hosting.server());
        tokio::time::timeout(ASK_EVERY, count).await.ok()?.ok()
    }
}

impl Rounds {
    fn new() -> Rounds {
        Rounds { running: JoinSet::new(), retry: Backoff::between(RETRY_MIN, RETRY_MAX), settled: None }
    }

    fn is_free(&self) -> bool {
        self.running.is_empty() && self.retry.is_due(Instant::now())
    }

    fn start_if_due(&mut self, news: String, round: impl Future<Output = Round> + Send + 'static) {
        let is_known = |(known, at): &(String, Instant)| *known == news && at.elapsed() < IDLE_EVERY;
        if self.is_free() && !self.settled.as_ref().is_some_and(is_known) {
            self.settled = Some((news, Instant::now()));
            self.running.spawn(round);
        }
    }

    fn collect(&mut self) -> Vec<StoreCopyReport> {
        let Some(Ok(round)) = self.running.try_join_next() else {
            return Vec::new();
        };
        let failed = round.reports.iter().find(|report| !report.error.is_empty());
        match failed {
            Some(StoreCopyReport { store, error, .. }) => {
                let pause = self.retry.note(Instant::now());
                warn!(store, error, retry_in = ?pause, "cannot copy to a store");
            }
            None => self.retry.reset(),
        }
        if round.has_more || failed.is_some() {
            self.settled = None;
        }
        round.reports
    }
}

async fn copy_backups(api: Api, orders: Vec<StoreCopyOrder>) -> Round {
    let mut round = Round::default();
    for order in &orders {
        let mut report = StoreCopyReport { store: name_of(order).to_owned(), ..Default::default() };
        if let Err(error) = copy_backups_of(&api, order, &mut report).await {
            report.error = error.what.replace("backup.s3.", "");
        }
        round.reports.push(report);
    }
    round
}

/// Copies the backups of one order, and the markers of deleted tenants. If a backup cannot be copied, continues with the next.
async fn copy_backups_of(
    api: &Api,
    order: &StoreCopyOrder,
    report: &mut StoreCopyReport,
) -> Result<(), StoreError> {
    let (copy, began) = (open_copy(order).await?, Instant::now());
    for sample in &order.samples {
        if !holds(&copy, &sample.tenant_id, &sample.backup_id).await? {
            report.lost_backups.push(sample.backup_id.clone());
        }
    }
    let mut outcome = Ok(());
    for backup in order.backups.iter().take_while(|_| began.elapsed() < ROUND_MAX) {
        let id = &backup.backup_id;
        match copy_backup(api, order, &copy, backup).await {
            Ok(()) => report.copied_backups.push(id.clone()),
            Err(error) => {
                let what = format!("backup {id} of {}: {}", backup.tenant_id, error.what);
                outcome = outcome.and(Err(StoreError::new(error.reason, what)));
            }
        }
    }
    let original = store::open(&order.original.clone().unwrap_or_default());
    outcome.and(async { deletion::copy_missing(&original?, &copy).await }.await)
}

async fn copy_backup(
    api: &Api,
    order: &StoreCopyOrder,
    copy: &Store,
    backup: &BackupRef,
) -> Result<(), StoreError> {
    let (tenant, id) = (&backup.tenant_id, &backup.backup_id);
    if holds(copy, tenant, id).await? {
        return access::unlock_stored(api, copy.clone(), tenant, id).await?.manifest(id).await.map(drop);
    }
    let original = store::open(&order.original.clone().unwrap_or_default())?;
    let Some(wrapped) = read_key(&original, tenant).await? else {
        return Err(missing_key(&original, tenant, id).await);
    };
    // Decrypt the key first, so that a damaged key is never copied. If the second store already has a key for the
    // tenant, that key is kept.
    let from = access::unlock(api, original, tenant, wrapped.clone()).await?;
    let wrapped = create_key(copy, tenant, &wrapped).await?;
    let to = access::unlock(api, copy.clone(), tenant, wrapped).await?;
    from.copy_to(id, &to).await
}

async fn copy_archives(pitr: Pitr, orders: Vec<StoreCopyOrder>) -> Round {
    let mut round = Round::default();
    for order in orders.iter().filter(|order| order.started) {
        let mut report = StoreCopyReport {
            store: name_of(order).to_owned(),
            order_time: order.order_time,
            ..Default::default()
        };
        for archive in &order.archives {
            let copying = async { pitr.copy_archive(archive, &open_copy(order).await?).await };
            match copying.await {
                Ok(copied) => {
                    round.has_more |= copied.has_more;
                    report.copied_archives.extend(copied.is_current.then(|| archive.folder.clone()));
                }
                Err(error) => report.error = format!("WAL archive {}: {error}", archive.folder),
            }
        }
        round.reports.push(report);
    }
    round
}

async fn open_copy(order: &StoreCopyOrder) -> Result<Store, StoreError> {
    let copy = store::open(&order.copy.clone().unwrap_or_default())?;
    match order.started {
        true => check_mounted(&copy)?,
        false => start_copy(&copy).await?,
    }
    Ok(copy)
}

fn name_of(order: &StoreCopyOrder) -> &str {
    order.copy.as_ref().map_or("", |copy| &copy.name)
}
