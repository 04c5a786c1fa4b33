//! With a superuser account, checks and repairs touch only this cluster's objects.

use anyhow::Result;

use crate::external::isolation::checks_and_repairs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_and_repairs_as_a_superuser_touch_only_this_clusters_objects() -> Result<()> {
    checks_and_repairs(true).await
}
