//! In a real fleet with standbys, reads go to a standby and pools follow a switchover.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_client::v1::{ManageReplicationRequest, Role};
use reeve_client::{Access, Fleet, Limits, Selector, commit, request_id};
use reeve_local::{tenants, until};
use sqlx::{Executor, PgPool, Row};

const TIMEOUT: Duration = Duration::from_secs(120);

async fn pool(service: &Fleet, access: Access) -> Result<PgPool> {
    let tenant = service.resolve(&Selector::slug("cho-ray")?).await?;
    Ok(service.pool(&tenant, access).await?)
}

/// Commits a transaction that needs a primary, and returns that server's port.
async fn write(service: &Fleet) -> Result<u16> {
    let pool = pool(service, Access::Write).await?;
    let mut transaction = pool.begin().await?;
    transaction.execute("SELECT pg_current_xact_id()").await?;
    commit(transaction, TIMEOUT).await?;
    Ok(pool.connect_options().get_port())
}

/// Waits until reads go to a standby, and returns its port.
async fn standby(service: &Fleet) -> Result<u16> {
    until("a read from a standby", TIMEOUT, async || {
        let pool = pool(service, Access::Read).await?;
        let is_standby: bool = pool.fetch_one("SELECT pg_is_in_recovery()").await?.try_get(0)?;
        Ok(is_standby.then(|| pool.connect_options().get_port()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_use_a_standby_and_pools_follow_a_switchover() -> Result<()> {
    let builder = reeve_local::Fleet::builder().nodes(1).regions(["vn"]).members(2);
    let fleet = builder
        .schema("ehr", concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/interop/small-ehr"))
        .direct()
        .start()
        .await?;
    let operation =
        tenants::create(fleet.api(), tenants::order("cho-ray", "cho-ray.example", "vn", "ehr")).await?;
    tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    let credentials = fleet.enroll(Role::Service, "ehr", &[]).await?;
    let limits = Limits { patience: TIMEOUT, ..Limits::default() };
    let builder =
        || Fleet::builder().nodes(fleet.addresses()).credentials(credentials.clone()).limits(limits.clone());
    let service = builder().build()?;
    service.ready().await?;

    let (first, second) = (write(&service).await?, standby(&service).await?);
    ensure!(first != second);
    let old_pool = pool(&service, Access::Write).await?;
    let request = ManageReplicationRequest {
        request_id: request_id(),
        group: "vn-1".to_owned(),
        action: Some(Action::Switchover(Switchover::default())),
        ..Default::default()
    };
    fleet.api().groups().manage_replication(request).await?;

    // The client closes the old pool when its watch stream reports the election. From then on, writes must wait for
    // the new primary, even in a client that has no watch stream.
    tokio::time::timeout(TIMEOUT, old_pool.close_event()).await?;
    let unwatched = builder().watch(false).build()?;
    let ports = tokio::try_join!(write(&service), write(&unwatched))?;
    ensure!(ports == (second, second), "writes went to {ports:?}, not to {second}");
    ensure!(standby(&service).await? == first);
    tokio::join!(service.close(), unwatched.close());
    fleet.shutdown().await
}
