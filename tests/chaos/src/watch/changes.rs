//! Makes changes for the watchers to observe. Creates, suspends, resumes and deletes tenants, and fences and unfences
//! a group.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reeve_client::v1::{
    DeleteTenantRequest, FenceGroupRequest, ResumeTenantRequest, SuspendTenantRequest, UnfenceGroupRequest,
};
use reeve_client::{grpc::Api, request_id};
use reeve_local::{Fleet, fake_agent, tenants};
use tokio::task::JoinSet;
use tonic::{Request, Status};

const REGION: &str = "vn";
/// Fencing this group changes several tenants in one revision.
const GROUP: &str = "vn-1";
const TENANTS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(3);
const ONBOARD_TIMEOUT: Duration = Duration::from_secs(60);

/// Makes changes, and records the revisions of the acknowledged ones.
pub struct ChangeWorkload {
    api: Api,
    chance: StdRng,
    made: usize,
    pub acked: BTreeSet<u64>,
    _hands: JoinSet<()>,
}

impl ChangeWorkload {
    /// Creates a few initial tenants.
    pub async fn prepare(fleet: &Fleet, seed: u64) -> Result<ChangeWorkload> {
        let hands = fake_agent::region(fleet, REGION, 1).await?;
        for number in 0..TENANTS {
            let slug = slug(number);
            let order = tenants::order(&slug, &format!("{slug}.example"), REGION, "ehr");
            let made = tenants::create(fleet.api(), order).await?;
            tenants::ended(fleet.api(), &made.id, ONBOARD_TIMEOUT).await?;
        }
        Ok(ChangeWorkload {
            api: fleet.api().clone(),
            chance: StdRng::seed_from_u64(seed),
            made: TENANTS,
            acked: BTreeSet::new(),
            _hands: hands,
        })
    }

    /// Makes changes until `is_over` is set. A failed change has an unknown outcome, and is not recorded.
    pub async fn go_on(&mut self, is_over: &AtomicBool) {
        while !is_over.load(Ordering::Relaxed) {
            if let Ok(Some(revision)) = self.one().await {
                self.acked.insert(revision);
            }
        }
    }

    /// Retries until a change is acknowledged, and returns its revision.
    pub async fn last(&mut self) -> Result<u64> {
        let last = async {
            loop {
                if let Ok(Some(revision)) = self.one().await {
                    break revision;
                }
            }
        };
        let revision = tokio::time::timeout(ONBOARD_TIMEOUT, last)
            .await
            .context("no change is acknowledged any more")?;
        self.acked.insert(revision);
        Ok(revision)
    }

    /// Makes one random change. Returns the change's revision if the response reports it.
    async fn one(&mut self) -> Result<Option<u64>, Status> {
        let tenant = slug(self.chance.random_range(0..TENANTS));
        let mut api = self.api.tenants();
        match self.chance.random_range(0..10) {
            0 => self.fence().await,
            1 => self.unfence().await,
            2 => self.come().await,
            3 => self.go().await,
            4..7 => {
                let order = SuspendTenantRequest { request_id: request_id(), tenant, ..Default::default() };
                let answer = api.suspend_tenant(patiently(order)).await?.into_inner();
                Ok(answer.tenant.map(|tenant| tenant.mod_revision))
            }
            _ => {
                let order = ResumeTenantRequest { request_id: request_id(), tenant, ..Default::default() };
                let answer = api.resume_tenant(patiently(order)).await?.into_inner();
                Ok(answer.tenant.map(|tenant| tenant.mod_revision))
            }
        }
    }

    async fn fence(&self) -> Result<Option<u64>, Status> {
        let order = FenceGroupRequest {
            request_id: request_id(),
            group: GROUP.to_owned(),
            reason: "a test".to_owned(),
            confirm: GROUP.to_owned(),
            ..Default::default()
        };
        let answer = self.api.groups().fence_group(patiently(order)).await?;
        Ok(answer.into_inner().group.map(|group| group.mod_revision))
    }

    async fn unfence(&self) -> Result<Option<u64>, Status> {
        let order = UnfenceGroupRequest {
            request_id: request_id(),
            group: GROUP.to_owned(),
            reason: "a test".to_owned(),
            ..Default::default()
        };
        let answer = self.api.groups().unfence_group(patiently(order)).await?;
        Ok(answer.into_inner().group.map(|group| group.mod_revision))
    }

    async fn come(&mut self) -> Result<Option<u64>, Status> {
        let slug = slug(self.made);
        self.made += 1;
        let order = tenants::order(&slug, &format!("{slug}.example"), REGION, "ehr");
        // Return no revision. The tenant may have changed again before the response was built, so its `mod_revision`
        // may not be the revision that created it.
        let answer = self.api.tenants().create_tenant(patiently(order)).await;
        answer.map(|_| None)
    }

    async fn go(&mut self) -> Result<Option<u64>, Status> {
        let tenant = slug(self.chance.random_range(0..self.made - TENANTS + 1) + TENANTS);
        let order = DeleteTenantRequest {
            request_id: request_id(),
            confirm: tenant.clone(),
            tenant,
            skip_backup: true,
            ..Default::default()
        };
        let answer = self.api.tenants().delete_tenant(patiently(order)).await;
        answer.map(|_| None)
    }
}

fn slug(number: usize) -> String {
    format!("watched-{number}")
}

fn patiently<T>(order: T) -> Request<T> {
    let mut request = Request::new(order);
    request.set_timeout(TIMEOUT);
    request
}
