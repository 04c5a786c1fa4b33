//! Checks that a store accepts the requests that backups need.

use futures::TryStreamExt;
use object_store::ObjectStoreExt;

use super::{Store, StoreError};

impl Store {
    /// Writes, reads, lists and deletes a small object. `name` must be unique.
    pub async fn check(&self, name: &str) -> Result<(), StoreError> {
        let (folder, path) = (self.path(name), self.path(&format!("{name}/object")));
        let objects = self.objects();
        let requests = async {
            objects
                .put(&path, "written by `reeve backup store add`\n".into())
                .await?;
            let read = async {
                objects.get(&path).await?.bytes().await?;
                objects.list(Some(&folder)).try_next().await
            };
            let read = read.await;
            objects.delete(&path).await?;
            read.map(drop)
        };
        requests.await.map_err(|error| StoreError::of_store(&error))
    }
}
