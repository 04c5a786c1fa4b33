//! Tests a backup store by running pgBackRest as PostgreSQL's OS user.

use std::path::PathBuf;

use reeve_database::Error;
use reeve_proto::v1::{StoreAccess, WalRepository};
use reeve_storage::backup::delete_folder;
use reeve_storage::backup::pgbackrest::ROOT;
use reeve_storage::store::{Store, StoreError};

use super::pgbackrest::{PgBackRest, summary};
use super::{Pitr, archive_error, config, writer};

impl Pitr {
    /// Creates, reads and deletes a test repository, but does not remove its folder. If the test is skipped, returns
    /// the reason.
    pub async fn test_repository(
        &self,
        store: &Store,
        access: StoreAccess,
        name: &str,
    ) -> Result<Option<&'static str>, Error> {
        let host = &self.host;
        if !host.settings().data_dir.join("global/pg_control").exists() {
            return Ok(Some("pgBackRest was not tried, because the member has no data directory yet"));
        }
        let repository = WalRepository {
            store: Some(access),
            folder: name.to_owned(),
            // The test repository holds no data, so any password will do.
            password: "test".to_owned(),
            ..Default::default()
        };
        // An earlier attempt may have left files behind, if the agent was restarted during it.
        self.remove_test_repository(store, name).await?;
        let pgbackrest = PgBackRest::configure(host, &repository, self.test_folder(name)).await?;
        writer::make_folders(host, store, &repository)?;
        pgbackrest.run(&["stanza-create", "--no-online"]).await?;
        pgbackrest.check().await?;
        if let Some(root) = store.folder() {
            // Test symbolic links, because each base backup ends by creating one.
            let link = root.join(config::folder_of(&repository)?).join("latest");
            let mut ln = host.installation().command("/usr/bin/env");
            let output = ln.args(["ln", "-s", "backup"]).arg(&link).output().await?;
            if !output.status.success() {
                let why = summary(&String::from_utf8_lossy(&output.stderr));
                return Err(archive_error(format!("pgBackRest needs symbolic links: {why}")));
            }
        }
        // pgBackRest requires `stop` before `stanza-delete`. This `stop` does not affect real archiving, because the
        // test has its own lock folder.
        pgbackrest.run(&["stop"]).await?;
        pgbackrest.run(&["stanza-delete", "--force"]).await?;
        Ok(None)
    }

    /// Whether PostgreSQL's user can write to another member's test repository. After a failover, this member must
    /// write to the repository that the former primary created.
    pub async fn can_take_over(&self, store: &Store, name: &str) -> bool {
        let folder = store.folder().map(|root| root.join(ROOT).join(name));
        let Some(folder) = folder.filter(|folder| folder.exists()) else {
            return true;
        };
        let mut test = self.host.installation().command("/usr/bin/env");
        let status = test.args(["test", "-w"]).arg(folder).status().await;
        status.is_ok_and(|status| status.success())
    }

    /// Removes the test repository, and also its configuration, which holds the store's keys.
    pub async fn remove_test_repository(&self, store: &Store, name: &str) -> Result<(), StoreError> {
        let _ = std::fs::remove_dir_all(self.test_folder(name));
        delete_folder(store, &format!("{ROOT}/{name}")).await
    }

    fn test_folder(&self, name: &str) -> PathBuf {
        self.host.installation().work_folder().join(name)
    }
}
