//! A former primary that lost its WAL is rebuilt as a standby.

use std::fs;

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};

use crate::backups::fixture::{GROUP, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_that_lost_its_wal_is_rebuilt_as_a_standby() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).members(2).start().await?;
    let former = fleet.wait_replicated(GROUP).await?;
    fleet.lose_host(former.name())?;
    for file in fs::read_dir(former.postgres().data_dir().join("pg_wal"))? {
        let path = file?.path();
        if path.is_file() && path.extension().is_none() {
            fs::remove_file(path)?;
        }
    }
    until("a failover", TIMEOUT, async || {
        Ok((fleet.primary(GROUP).await?.name() != former.name()).then_some(()))
    })
    .await?;
    fleet.restore_host(former.name())?;
    let primary = fleet.wait_replicated(GROUP).await?;
    ensure!(primary.name() != former.name());
    ensure!(former.postgres().ask("postgres", "SELECT pg_is_in_recovery()").await? == "t");
    fleet.shutdown().await
}
