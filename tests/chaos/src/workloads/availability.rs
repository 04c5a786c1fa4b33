//! Clients that write a value and read it back, through any node. Every call must succeed within its deadline, and
//! every read must return the value just written.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::grpc::Api;
use reeve_client::v1::read_level::{Level, Linearizable};
use reeve_client::v1::{GetTenantRequest, ReadLevel, Tenant, UpdateTenantRequest};
use reeve_local::{Fleet, fake_agent, tenants, until};
use tokio::task::JoinSet;
use tonic::Request;

const REGION: &str = "callers";
/// A generous deadline for one call.
const DEADLINE: Duration = Duration::from_secs(30);
const ONBOARD_TIMEOUT: Duration = Duration::from_secs(60);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(5);

/// A set of running clients. Each client writes to its own tenant.
pub struct AvailabilityWorkload {
    working: JoinSet<Result<()>>,
    stop: Arc<AtomicBool>,
    done: Vec<Arc<AtomicU64>>,
    _hands: JoinSet<()>,
}

impl AvailabilityWorkload {
    /// Starts one client for each list of addresses.
    pub async fn begin(fleet: &Fleet, lists: Vec<Vec<String>>) -> Result<AvailabilityWorkload> {
        let hands = fake_agent::region(fleet, REGION, 1).await?;
        let (mut working, mut done) = (JoinSet::new(), Vec::new());
        let stop = Arc::new(AtomicBool::new(false));
        for (number, addresses) in lists.into_iter().enumerate() {
            let slug = format!("caller-{number}");
            let order = tenants::order(&slug, &format!("{slug}.example"), REGION, "ehr");
            let made = tenants::create(fleet.api(), order).await?;
            tenants::ended(fleet.api(), &made.id, ONBOARD_TIMEOUT).await?;
            let written = Arc::new(AtomicU64::new(0));
            done.push(written.clone());
            let api = Api::connect(&addresses, fleet.admin())?;
            let (stop, tenant) = (stop.clone(), made.tenant_id);
            working.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let next = written.load(Ordering::Relaxed) + 1;
                    write(&api, &tenant, next).await.with_context(|| format!("{slug} could not write"))?;
                    written.store(next, Ordering::Relaxed);
                    let found =
                        read(&api, &tenant).await.with_context(|| format!("{slug} could not read"))?;
                    ensure!(found == next.to_string(), "{slug} wrote {next} but read {found:?}");
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(())
            });
        }
        Ok(AvailabilityWorkload { working, stop, done, _hands: hands })
    }

    /// Waits until each client has made a few more calls.
    pub async fn progress(&mut self) -> Result<()> {
        const MORE: u64 = 5;
        let read = |done: &[Arc<AtomicU64>]| -> Vec<u64> {
            done.iter().map(|done| done.load(Ordering::Relaxed)).collect()
        };
        let before = read(&self.done);
        until("every caller to make progress", PROGRESS_TIMEOUT, async || {
            if let Some(ended) = self.working.try_join_next() {
                return Ok(Some(ended?));
            }
            let now = read(&self.done);
            let went_on = before.iter().zip(&now).all(|(before, now)| now - before > MORE);
            Ok(went_on.then_some(Ok(())))
        })
        .await?
    }

    /// Stops the clients, and returns how many values were written and verified. Fails if any call failed.
    pub async fn end(mut self) -> Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.working.join_next().await {
            ended??;
        }
        Ok(self.done.iter().map(|done| done.load(Ordering::Relaxed)).sum())
    }
}

async fn write(api: &Api, tenant: &str, value: u64) -> Result<()> {
    let mut request = Request::new(UpdateTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: Some(Tenant { id: tenant.to_owned(), display_name: value.to_string(), ..Default::default() }),
        update_mask: vec!["display_name".to_owned()],
        ..Default::default()
    });
    request.set_timeout(DEADLINE);
    api.tenants().update_tenant(request).await?;
    Ok(())
}

async fn read(api: &Api, tenant: &str) -> Result<String> {
    let mut request = Request::new(GetTenantRequest {
        tenant: tenant.to_owned(),
        read: Some(ReadLevel { level: Some(Level::Linearizable(Linearizable {})) }),
    });
    request.set_timeout(DEADLINE);
    let answer = api.tenants().get_tenant(request).await?.into_inner();
    Ok(answer.tenant.context("the response has no tenant")?.display_name)
}
