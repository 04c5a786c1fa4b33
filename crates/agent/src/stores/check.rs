//! Tests whether this member of a group can use a backup store. The test makes the same requests that backups and
//! pgBackRest will make.
//!
//! ```text
//! check-ID-MEMBER/             Reeve's test objects, deleted at once
//! instances/check-ID-MEMBER/   pgBackRest's test repository, kept until every member has looked for it
//! check-ID/MEMBER              this member's marker, kept as long as the test repository
//! ```

use std::time::Duration;

use reeve_domain::machine::frozen_text::CANNOT_ARCHIVE_WAL;
use reeve_host::pitr::Pitr;
use reeve_host::store;
use reeve_proto::v1::{StoreAccess, StoreCheckOrder, StoreCheckReport};
use reeve_storage::backup::{read_key, tenants};
use reeve_storage::store::{Store, StoreError};
use rustix::fs::Access;
use tokio::time::timeout;
use tracing::warn;

/// The time limit for the test. It is well below the registry's timeout, so that the agent can still report a hanging
/// store as failed.
const TIMEOUT: Duration = Duration::from_secs(60);
const ORIGINAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Check {
    pub(super) order: StoreCheckOrder,
    pub(super) member: String,
    pub(super) pitr: Option<Pitr>,
}

impl Check {
    pub(super) async fn run(&self) -> StoreCheckReport {
        let mut report = StoreCheckReport { check_id: self.order.check_id.clone(), ..Default::default() };
        report.error = match timeout(TIMEOUT, self.test(&mut report)).await {
            Ok(tested) => tested.err().unwrap_or_default(),
            Err(_) => format!("the test did not finish in {} s", TIMEOUT.as_secs()),
        };
        report
    }

    pub(super) async fn clean_up(&self) {
        let Ok(store) = self.open() else {
            return;
        };
        let deleting = async {
            if let Some(pitr) = &self.pitr {
                pitr.remove_test_repository(&store, &self.name_of(&self.member)).await?;
            }
            store.delete(&self.marker()).await
        };
        if let Ok(Err(error)) = timeout(TIMEOUT, deleting).await {
            warn!(%error, "cannot delete the test objects from a store");
        }
        if let Some(folder) = store.folder() {
            // This fails until the last member's marker is gone.
            let _ = std::fs::remove_dir(folder.join(self.markers()));
        }
    }

    async fn test(&self, report: &mut StoreCheckReport) -> Result<(), String> {
        let (store, own) = (self.open()?, self.name_of(&self.member));
        let archiver = self.pitr.as_ref().filter(|_| self.order.pitr_days > 0);
        store.check(&own, archiver.is_some()).await.map_err(why)?;
        self.test_backups(&store).await?;
        if let Some(pitr) = archiver {
            let access = self.order.store.clone().unwrap_or_default();
            let tested = pitr.test_repository(&store, access, &own).await;
            let skipped = tested.map_err(|error| format!("{CANNOT_ARCHIVE_WAL} there: {error}"))?;
            report.skipped = skipped.unwrap_or_default().to_owned();
        }
        store.put_text(&self.marker(), "").await.map_err(why)?;
        let seen = store.list_below(&self.markers()).await.map_err(why)?;
        // Ignore files whose names are not valid member names, because a file server may add files of its own.
        let seen = seen.into_iter().filter(|name| reeve_domain::values::Name::parse(name).is_ok());
        report.seen = seen.collect();
        for other in &report.seen {
            if let Some(pitr) = &self.pitr
                && !pitr.can_take_over(&store, &self.name_of(other)).await
            {
                return Err(format!(
                    "PostgreSQL's user cannot write to the files that {other} created; give that user the same \
                     id on every host"
                ));
            }
        }
        match &self.order.original {
            Some(original) if self.shows_in(original).await => {
                Err(format!("it is the same place as store {}", original.name))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the store's existing backups are accessible. This matters when the store's access keys or endpoint
    /// have changed.
    async fn test_backups(&self, store: &Store) -> Result<(), String> {
        if let Some(folder) = store.folder().map(|folder| folder.join("tenants")).filter(|f| f.exists()) {
            let writable = rustix::fs::access(&folder, Access::WRITE_OK | Access::EXEC_OK);
            writable.map_err(|error| format!("the agent cannot write to {}: {error}", folder.display()))?;
        }
        if !self.order.has_backups {
            return Ok(());
        }
        let tenants = tenants(store).await.map_err(why)?;
        let first = tenants.first().ok_or("the store's backups are not there")?;
        read_key(store, first).await.map(drop).map_err(why)
    }

    /// Whether this check's marker also appears in `original`. The tested store is meant to hold a copy of the backups
    /// in `original`. If the marker appears in both stores, they point to the same location. Returns false if
    /// `original` cannot be read.
    async fn shows_in(&self, original: &StoreAccess) -> bool {
        let reading = async { store::open(original)?.read(&self.marker()).await };
        matches!(timeout(ORIGINAL_TIMEOUT, reading).await, Ok(Ok(Some(_))))
    }

    fn open(&self) -> Result<Store, String> {
        let id = &self.order.check_id;
        if !id.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
            return Err(format!("{id:?} is not the id of a check"));
        }
        store::open(&self.order.store.clone().unwrap_or_default()).map_err(why)
    }

    fn markers(&self) -> String {
        format!("check-{}", self.order.check_id)
    }

    fn marker(&self) -> String {
        format!("{}/{}", self.markers(), self.member)
    }

    fn name_of(&self, member: &str) -> String {
        format!("{}-{member}", self.markers())
    }
}

fn why(error: StoreError) -> String {
    error.what.replace("backup.s3.", "")
}
