//! A thousand clients increment one counter by compare-and-set. The final value must match the acknowledged increments.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use reeve_client::v1::read_level::{Level, Linearizable};
use reeve_client::v1::{GetTenantRequest, ReadLevel, Tenant, UpdateTenantRequest};
use reeve_client::{Error, grpc::Api};
use reeve_local::{fake_agent, tenants};
use tonic::{Request, Status};

use crate::chaos_fleet::registry;

const CLIENTS: usize = 1_000;
const REGION: &str = "vn";
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
/// The longest deadline that the registry accepts.
const DEADLINE: std::time::Duration = std::time::Duration::from_secs(30);
/// The number of attempts per client. If many clients read the same value, only one client's compare-and-set succeeds,
/// so each client tries several times.
const TURNS: u64 = 3;

pub async fn play() -> Result<()> {
    let fleet = registry().start().await?;
    let _hands = fake_agent::region(&fleet, REGION, 1).await?;
    let order = tenants::order("hot", "hot.example", REGION, "ehr");
    let made = tenants::create(fleet.api(), order).await?;
    tenants::ended(fleet.api(), &made.id, TIMEOUT).await?;
    let tenant: Arc<str> = made.tenant_id.into();
    set(fleet.api(), &tenant, 0, "").await.context("setting the initial value")?;

    let apis: Vec<Api> = fleet.nodes().iter().map(|node| node.api()).collect();
    let clients = (0..CLIENTS).map(|n| tokio::spawn(raise(apis[n % apis.len()].clone(), tenant.clone())));
    let (mut acked, mut unknown) = (0, 0);
    for raised in join_all(clients).await {
        let raised = raised??;
        (acked, unknown) = (acked + raised.acked, unknown + raised.unknown);
    }
    let (value, _) = get(fleet.api(), &tenant).await?;
    println!("{CLIENTS} clients made {acked} acknowledged increments and {unknown} unknown ones");
    ensure!(
        (acked..=acked + unknown).contains(&value),
        "{acked} increments were acknowledged and {unknown} are unknown, but the value is {value}"
    );
    ensure!(acked >= TURNS, "the counter was incremented only {acked} times");
    fleet.shutdown().await
}

/// How many increments were acknowledged, and how many have an unknown outcome.
#[derive(Default)]
struct IncrementCounts {
    acked: u64,
    unknown: u64,
}

async fn raise(api: Api, tenant: Arc<str>) -> Result<IncrementCounts> {
    let mut raised = IncrementCounts::default();
    for _ in 0..TURNS {
        let (value, etag) = match get(&api, &tenant).await {
            Ok(seen) => seen,
            // With a thousand concurrent reads, some time out on a slow machine.
            Err(error) if is_transient(&error) => continue,
            Err(error) => return Err(error),
        };
        match set(&api, &tenant, value + 1, &etag).await {
            Ok(()) => raised.acked += 1,
            // Another client changed the value first.
            Err(Error::Conflict(_)) => {}
            Err(error) if error.is_transient() => raised.unknown += 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(raised)
}

fn is_transient(error: &anyhow::Error) -> bool {
    let status = error.downcast_ref::<Status>();
    status.is_some_and(|status| Error::from(status.clone()).is_transient())
}

fn patiently<T>(order: T) -> Request<T> {
    let mut request = Request::new(order);
    request.set_timeout(DEADLINE);
    request
}

async fn get(api: &Api, tenant: &str) -> Result<(u64, String)> {
    let level = Some(Level::Linearizable(Linearizable {}));
    let request = GetTenantRequest { tenant: tenant.to_owned(), read: Some(ReadLevel { level }) };
    let answer = api.tenants().get_tenant(patiently(request)).await?.into_inner();
    let found = answer.tenant.context("the response has no tenant")?;
    Ok((found.display_name.parse()?, found.etag))
}

async fn set(api: &Api, tenant: &str, value: u64, etag: &str) -> Result<(), Error> {
    let order = UpdateTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: Some(Tenant {
            id: tenant.to_owned(),
            display_name: value.to_string(),
            etag: etag.to_owned(),
            ..Default::default()
        }),
        update_mask: vec!["display_name".to_owned()],
        ..Default::default()
    };
    api.tenants().update_tenant(patiently(order)).await?;
    Ok(())
}
