//! Creates tenants and waits for their operations. Tests and demos use these helpers.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use reeve_client::grpc::Api;
use reeve_client::v1::operation::State;
use reeve_client::v1::{
    Claim, CreateTenantRequest, Operation, RegionPolicy, SchemaPolicy, WatchOperationRequest, claim,
};
use reeve_client::{Fleet, Resolution, Selector};
use tonic::{Request, Status};

use crate::poll::until;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a write to the registry. It is the longest that the registry accepts, because on a slow machine a
/// write may have to wait for an election.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const REOPEN_PAUSE: Duration = Duration::from_millis(50);
/// If a watch stream delivers no message for this long, it is reopened, possibly on another node.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A request to create a tenant with one domain. Its request id makes it safe to retry.
pub fn order(slug: &str, domain: &str, region: &str, channel: &str) -> CreateTenantRequest {
    CreateTenantRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        slug: slug.to_owned(),
        display_name: slug.to_owned(),
        region_policy: Some(RegionPolicy { home: region.to_owned(), allowed: vec![region.to_owned()] }),
        claims: vec![Claim { kind: claim::Kind::Domain.into(), key: domain.to_owned() }],
        schema: Some(SchemaPolicy { channel: channel.to_owned(), ..Default::default() }),
        ..Default::default()
    }
}

/// Sends the request, and returns the operation that creates the tenant.
pub async fn create(api: &Api, order: CreateTenantRequest) -> Result<Operation> {
    let slug = order.slug.clone();
    let mut order = Request::new(order);
    order.set_timeout(WRITE_TIMEOUT);
    let answer = api.tenants().create_tenant(order).await.with_context(|| format!("creating {slug}"))?;
    answer.into_inner().operation.with_context(|| format!("creating {slug} returned no operation"))
}

/// Whether the operation has reached a state that it will not leave by itself.
pub fn has_ended(operation: &Operation) -> bool {
    matches!(operation.state(), State::Done | State::Undone | State::Stuck)
}

/// Watches an operation until it ends, even if the leader changes. Calls `on_change` with each update of the operation.
pub async fn follow(
    api: &Api,
    id: &str,
    timeout: Duration,
    mut on_change: impl FnMut(&Operation),
) -> Result<Operation> {
    let mut last = String::from("no answer");
    let watching = async {
        loop {
            match watch(api, id, &mut on_change).await {
                Ok(Some(ended)) => return ended,
                Ok(None) => {}
                Err(status) => last = status.to_string(),
            }
            tokio::time::sleep(REOPEN_PAUSE).await;
        }
    };
    let ended = tokio::time::timeout(timeout, watching).await.ok();
    ended.with_context(|| format!("operation {id} did not finish in {} s ({last})", timeout.as_secs()))
}

/// Reads one stream of the operation's updates. Returns `None` if the stream closed or went silent before the
/// operation ended.
async fn watch(
    api: &Api,
    id: &str,
    on_change: &mut impl FnMut(&Operation),
) -> Result<Option<Operation>, Status> {
    let request = WatchOperationRequest { operation: id.to_owned() };
    let mut stream = api.operations().watch_operation(request).await?.into_inner();
    while let Ok(message) = tokio::time::timeout(SILENCE_MAX, stream.message()).await {
        let Some(operation) = message?.and_then(|answer| answer.operation) else {
            return Ok(None);
        };
        on_change(&operation);
        if has_ended(&operation) {
            return Ok(Some(operation));
        }
    }
    Ok(None)
}

/// Waits until a new tenant resolves. The first attempts can fail, because the node that answers may not have applied
/// the tenant's creation yet.
pub async fn wait_resolved(service: &Fleet, domain: &str) -> Result<Arc<Resolution>> {
    let selector = Selector::domain(domain)?;
    until(&format!("{domain} to resolve"), RESOLVE_TIMEOUT, async || {
        Ok(Some(service.resolve(&selector).await?))
    })
    .await
}

/// Waits until an operation has ended, successfully or not.
pub async fn ended(api: &Api, id: &str, timeout: Duration) -> Result<Operation> {
    follow(api, id, timeout, |_| {}).await
}
