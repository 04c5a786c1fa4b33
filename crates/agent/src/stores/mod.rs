//! Tests backup stores and copies backups to a second store, as the registry orders. Reports the results to the
//! registry.

pub(crate) mod access;
mod check;
mod copy;
mod keys;

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_host::pitr::Pitr;
use reeve_host::tasks::Tasks;
use reeve_proto::v1::{StoreCheckOrder, StoreCheckReport, SyncStoresRequest, SyncStoresResponse};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tonic::Code;
use tracing::{debug, warn};

use self::copy::Copier;

use crate::hosting::Hosting;

const SYNC_EVERY: Duration = Duration::from_secs(2);
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// Tracks the checks of backup stores that the registry has ordered. `open` holds a sender for each check that the
/// registry still lists. When that sender is dropped, the check deletes its test objects.
#[derive(Default)]
struct Checks {
    open: BTreeMap<String, oneshot::Sender<()>>,
    running: JoinSet<StoreCheckReport>,
}

/// Starts the tasks, which run as long as the agent does.
pub(crate) fn start(name: String, hosting: &Hosting, api: Api, pitr: Option<Pitr>) {
    hosting.tasks().spawn("store keys", keys::run(api.clone()));
    hosting.tasks().spawn("stores", run(name, hosting.clone(), api, pitr));
}

async fn run(name: String, hosting: Hosting, api: Api, pitr: Option<Pitr>) {
    let tasks = hosting.tasks().clone();
    let mut request = SyncStoresRequest::default();
    let (mut checks, mut copier) = (Checks::default(), Copier::new(hosting, api.clone(), pitr.clone()));
    loop {
        request.copies.extend(copier.reports());
        request.wants_copy_orders = copier.wants_orders();
        match sync(&api, request.clone()).await {
            Ok(response) => {
                checks.follow(response.checks, &name, &pitr, &tasks);
                if std::mem::take(&mut request).wants_copy_orders {
                    copier.start(response.copies).await;
                }
            }
            Err(status) if status.code() == Code::InvalidArgument => {
                warn!(error = status.message(), "the registry refused a report about a store");
                request = SyncStoresRequest::default();
            }
            Err(status) => debug!(error = status.message(), "SyncStores failed"),
        }
        tokio::select! {
            () = tokio::time::sleep(SYNC_EVERY) => {}
            Some(Ok(report)) = checks.running.join_next() => request.checks.push(report),
        }
    }
}

async fn sync(api: &Api, request: SyncStoresRequest) -> Result<SyncStoresResponse, tonic::Status> {
    let mut agents = api.agents();
    let response = tokio::time::timeout(SYNC_TIMEOUT, agents.sync_stores(request)).await;
    let response = response.map_err(|_| tonic::Status::deadline_exceeded("no response"))?;
    Ok(response?.into_inner())
}

impl Checks {
    fn follow(&mut self, orders: Vec<StoreCheckOrder>, member: &str, pitr: &Option<Pitr>, tasks: &Tasks) {
        self.open.retain(|id, _| orders.iter().any(|order| order.check_id == *id));
        for order in orders {
            if self.open.contains_key(&order.check_id) {
                continue;
            }
            let (is_open, ended) = oneshot::channel();
            self.open.insert(order.check_id.clone(), is_open);
            let check = check::Check { order, member: member.to_owned(), pitr: pitr.clone() };
            let tasks = tasks.clone();
            self.running.spawn(async move {
                let report = check.run().await;
                tasks.spawn_job(async move {
                    let _ = ended.await;
                    check.clean_up().await;
                });
                report
            });
        }
    }
}
