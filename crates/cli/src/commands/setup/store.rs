//! Checks and adds the new cluster's first backup store.

use std::path::Path;
use std::time::{Duration, Instant};

use reeve_domain::audit::store::layout::MARKER;
use reeve_domain::backup::registry;
use reeve_storage::store::{Location, StoreError};

use crate::commands::backup::store::{self, Bucket};
use crate::failure::{Exit, Failure};
use crate::session::Session;

const REGISTRY_BACKUP_WAIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(250);

pub(crate) struct FirstStore {
    pub url: String,
    location: Location,
    bucket: Bucket,
}

impl FirstStore {
    pub(crate) fn new(text: &str, bucket: Bucket) -> Result<FirstStore, Failure> {
        let url = store::url_of(text)?;
        Ok(FirstStore { location: store::location_of(&url, &bucket)?, url, bucket })
    }

    pub(super) fn folder(&self) -> Option<&Path> {
        match &self.location {
            Location::Folder(path) => Some(path),
            Location::Bucket { .. } => None,
        }
    }

    /// Checks that no other cluster uses the store. If the store is a bucket and `is_read_only` is false, also writes
    /// and deletes a test object.
    pub(crate) async fn check(&self, is_read_only: bool) -> Result<(), Failure> {
        let (options, keys) = match self.folder() {
            // Opening a missing folder would create it.
            Some(folder) if !folder.is_dir() => return Ok(()),
            Some(_) => Default::default(),
            None => self.bucket.to_wire(&self.location)?,
        };
        let unusable = |error: StoreError| {
            Failure::error(format!("{} cannot be used", self.url), error.what.replace("backup.s3.", ""))
        };
        let used = |what: &str| {
            Failure::new(Exit::Conflict, format!("{} holds another cluster's {what}", self.url), "")
        };
        let opened = store::open(&self.location, &options, keys.as_ref()).map_err(unusable)?;
        if !opened.list_below(registry::FOLDER).await.map_err(unusable)?.is_empty() {
            let fix =
                "to bring that cluster back, use `reeve recover`; for a new cluster, choose an empty store";
            return Err(used("registry backups").fix(fix));
        }
        if opened.read(MARKER).await.map_err(unusable)?.is_some() {
            return Err(used("audit records").fix("choose an empty store"));
        }
        if self.folder().is_none() && !is_read_only {
            opened.check(&format!("check-{}", reeve_client::request_id()), false).await.map_err(unusable)?;
        }
        Ok(())
    }

    /// Whether an earlier run added this store. Fails if the cluster has only other stores.
    pub(super) async fn is_added(&self, admin: &Session) -> Result<bool, Failure> {
        let stores = store::list(admin).await?.stores;
        if stores.iter().any(|known| known.url.trim_end_matches('/') == self.url.trim_end_matches('/')) {
            return Ok(true);
        }
        match stores.first() {
            Some(other) => {
                let why = format!("the cluster has the store {} already", other.url);
                let failure = Failure::new(Exit::Conflict, format!("{} was not added", self.url), why);
                Err(failure.fix("add further stores with `reeve backup store add`"))
            }
            None => Ok(false),
        }
    }

    pub(super) async fn add(self, region: &str, admin: &Session) -> Result<(), Failure> {
        let added = store::add_with_defaults(self.url, region, self.bucket, admin).await;
        // Replace the hint of `backup store add`, because it names flags that `reeve setup` does not have.
        added.map_err(|failure| failure.fix("correct that, and run the command again"))
    }
}

/// Waits briefly until a store holds a backup of the registry. Prints a warning if none appears.
pub(super) async fn wait_for_registry_backup(admin: &Session) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let stores = store::list(admin).await?.stores;
        let statuses: Vec<_> = stores.into_iter().filter_map(|store| store.registry_backups).collect();
        if statuses.iter().any(|status| status.newest_time.is_some()) {
            return Ok(());
        }
        if began.elapsed() > REGISTRY_BACKUP_WAIT {
            let error = statuses.iter().find(|status| !status.error.is_empty());
            let why = error.map(|status| format!(": {}", status.error)).unwrap_or_default();
            admin.print_warning(&format!(
                "warning: the store holds no backup of the registry yet{why}; see `reeve status`"
            ));
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn a_store_that_another_cluster_uses_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("store");
        let store = FirstStore::new(folder.to_str().unwrap(), Bucket::default()).unwrap();
        store.check(false).await.unwrap();
        assert!(!folder.exists());
        for (file, fix) in
            [("audit/marker", "choose an empty store"), ("registry/a.snapshot", "reeve recover")]
        {
            let file = folder.join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
            let failure = store.check(false).await.unwrap_err();
            assert!(failure.exit == Exit::Conflict && failure.fix.contains(fix), "{failure}");
        }
    }
}
