//! Tests the process-wide connection budget and credential tracking against a real registry, without PostgreSQL.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::{
    Access, Fleet, Limits, Selector,
    v1::{ListCredentialsRequest, Role, operation},
};
use reeve_local::{fake_agent, tenants, until};
use sqlx::PgPool;

/// A client with `pools_max: 1` tracks the credentials of eight tenants. The test exceeds that limit by two.
const TENANTS: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(60);

async fn pool(fleet: &Fleet, slug: &str) -> Result<PgPool> {
    let tenant = fleet.resolve(&Selector::slug(slug)?).await?;
    Ok(fleet.pool(&tenant, Access::Write).await?)
}

/// The client processes that hold the tenant's credential. A credential rotation would wait for them.
async fn holders(registry: &reeve_local::Fleet, slug: &str) -> Result<Vec<String>> {
    let request =
        ListCredentialsRequest { tenant: slug.to_owned(), include_clients: true, ..Default::default() };
    let listed = registry.api().databases().list_credentials(request).await?.into_inner();
    let clients = listed.credentials.into_iter().flat_map(|one| one.clients);
    Ok(clients.map(|one| one.instance).collect())
}

async fn let_go(registry: &reeve_local::Fleet, slug: &str) -> Result<()> {
    until("a tenant to have no holder", TIMEOUT, async || {
        Ok(holders(registry, slug).await?.is_empty().then_some(()))
    })
    .await
}

/// This is the only test in its process, because the budget is process-wide.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_share_one_budget_and_release_the_credentials_of_idle_tenants() -> Result<()> {
    let registry = reeve_local::Fleet::builder().nodes(1).regions([""; 0]).start().await?;
    let _hands = fake_agent::region(&registry, "vn", 1).await?;
    let slugs: Vec<String> = (0..TENANTS).map(|number| format!("hospital-{number}")).collect();
    for slug in &slugs {
        let order = tenants::order(slug, &format!("{slug}.example"), "vn", "ehr");
        let operation = tenants::create(registry.api(), order).await?;
        let ended = tenants::ended(registry.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == operation::State::Done, "{slug}: {ended:?}");
    }
    let scope: Vec<&str> = slugs.iter().map(String::as_str).collect();
    let service = async |name| {
        let limits =
            Limits { pools_max: 1, connections_max: 8, connections_per_pool_max: 8, ..Limits::default() };
        let credentials = registry.enroll(Role::Service, name, &scope).await?;
        let builder = Fleet::builder().nodes(registry.addresses()).limits(limits);
        anyhow::Ok(builder.credentials(credentials).build()?)
    };
    let (ehr, lab) = (service("ehr").await?, service("lab").await?);

    for slug in &slugs {
        pool(&ehr, slug).await?;
    }
    let_go(&registry, &slugs[1]).await?;
    ensure!(holders(&registry, &slugs[0]).await?.is_empty());
    let remembered = holders(&registry, &slugs[2]).await?;
    ensure!(remembered.len() == 1, "{remembered:?}");
    let back = pool(&ehr, &slugs[0]).await?;
    let again = holders(&registry, &slugs[0]).await?;
    ensure!(again == [format!("{}.2", remembered[0])], "{again:?}");

    let other = pool(&lab, &slugs[5]).await?;
    ensure!(back.is_closed() && !other.is_closed(), "the clients do not share one budget");

    ehr.close().await;
    lab.close().await;
    for slug in &slugs {
        let_go(&registry, slug).await?;
    }
    Ok(())
}
