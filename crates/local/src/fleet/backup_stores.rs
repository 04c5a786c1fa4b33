//! Gives each region of a fleet a backup store, as a folder inside the fleet's folder.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use reeve_client::v1::{AddStoreRequest, ListStoresRequest};

use super::Fleet;
use crate::poll::until;

const TIMEOUT: Duration = Duration::from_secs(60);

impl Fleet {
    /// The folder in which [`Fleet::add_backup_stores`] puts a region's store.
    pub fn backup_dir(&self, region: &str) -> PathBuf {
        self.dir.join(format!("backups-{region}"))
    }

    /// Adds a store to each region that has an agent but no store yet. If `pitr_days` is 0, no WAL is archived.
    pub async fn add_backup_stores(&self, pitr_days: u32) -> Result<()> {
        let regions: BTreeSet<&str> = self.agents.iter().map(|agent| agent.region()).collect();
        for region in regions {
            // Retry, because a registry that was just upgraded refuses to add a backup store until it has raised its
            // cluster version.
            until(&format!("a backup store in {region}"), TIMEOUT, async || {
                self.add_backup_store(region, pitr_days).await.map(Some)
            })
            .await?;
        }
        Ok(())
    }

    async fn add_backup_store(&self, region: &str, pitr_days: u32) -> Result<()> {
        let stores = self.api.backups().list_stores(ListStoresRequest::default()).await?;
        if stores.get_ref().stores.iter().any(|store| store.region == region) {
            return Ok(());
        }
        let dir = self.backup_dir(region);
        fs::create_dir_all(&dir)?;
        // Let other users enter the folder, because pgBackRest runs as PostgreSQL's user.
        fs::set_permissions(&dir, Permissions::from_mode(0o755))?;
        let request = AddStoreRequest {
            request_id: uuid::Uuid::new_v4().to_string(),
            region: region.to_owned(),
            url: format!("file://{}", dir.display()),
            pitr_days: Some(pitr_days),
            ..Default::default()
        };
        self.api.backups().add_store(request).await?;
        Ok(())
    }
}
