//! Moves a hospital to another server while writers keep sending requests, and checks that no request fails.
//!
//! The demo does not rely on Reeve's own reports. It finds failures, lost rows and the slowest request from its own
//! record of the requests.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use reeve_client::request_id;
use reeve_client::v1::{self, operation::State};
use reeve_local::{tenants, until};

use super::failover::REGION;
use crate::args::scheduling::SchedulingArgs;
use crate::commands::demo::report::say;
use crate::commands::demo::{Demo, Hospital, patients};
use crate::output::moving::{progress_line, short_time};

const TARGET_REGION: &str = "eu";
const WRITERS: usize = 4;
/// The number of the first patient that this stage creates. Each stage of the demo uses its own range of numbers.
const FIRST_NUMBER: usize = 20_000_000;
/// This many requests must complete before the move begins, and the same number after the move has ended.
const REQUESTS_AROUND: usize = 20;
const PAUSE: Duration = Duration::from_millis(40);
const TIMEOUT: Duration = Duration::from_secs(300);

/// The writers' statistics about their requests.
#[derive(Default)]
struct Requests {
    begun: Cell<usize>,
    acknowledged: Cell<usize>,
    slowest: Cell<Duration>,
    is_over: Cell<bool>,
}

impl Demo {
    pub(crate) async fn move_hospital(&mut self) -> Result<()> {
        self.show.stage("A hospital moves to another server while its requests go on");
        let index = self.hospitals.iter().rposition(|one| one.region == REGION);
        let index = index.context("no hospital")?;
        let hospital = &self.hospitals[index];
        self.allow_target_region(hospital).await?;

        let (before, requests) = (self.count_patients(hospital).await?, Requests::default());
        let writers = try_join_all((0..WRITERS).map(|_| self.send_requests(hospital, &requests)));
        let moving = async {
            requests.wait_for_more().await?;
            let status = self.move_online(hospital).await?;
            requests.wait_for_more().await?;
            requests.is_over.set(true);
            anyhow::Ok(status)
        };
        let (_, status) = tokio::try_join!(writers, moving)?;

        let (sent, arrived) = (requests.acknowledged.get(), self.count_patients(hospital).await? - before);
        ensure!(arrived == sent, "{sent} new patients were acknowledged, but {arrived} were stored");
        let paused = short_time(status.paused_ms.context("no pause was recorded")?);
        self.show
            .row("online move", format!("{} to {}, paused {paused}", status.from_group, status.to_group));
        self.show.row_of(
            "its slowest request",
            format!("{sent} requests, 0 failed, 0 rows lost"),
            requests.slowest.get(),
        );
        TARGET_REGION.clone_into(&mut self.hospitals[index].region);
        Ok(())
    }

    async fn allow_target_region(&self, hospital: &Hospital) -> Result<()> {
        say(format!("reeve tenant set {} --allow-region {TARGET_REGION}", hospital.slug));
        let request = v1::UpdateTenantRequest {
            request_id: request_id(),
            tenant: Some(v1::Tenant {
                id: hospital.tenant.clone(),
                region_policy: Some(v1::RegionPolicy {
                    home: REGION.to_owned(),
                    allowed: vec![REGION.to_owned(), TARGET_REGION.to_owned()],
                }),
                ..Default::default()
            }),
            update_mask: vec!["region_policy".to_owned()],
            ..Default::default()
        };
        self.fleet.api().tenants().update_tenant(request).await?;
        Ok(())
    }

    async fn move_online(&self, hospital: &Hospital) -> Result<v1::MoveStatus> {
        say(format!("reeve tenant move {} --to {TARGET_REGION} --queue", hospital.slug));
        let request = v1::MoveTenantRequest {
            request_id: request_id(),
            tenant: hospital.slug.clone(),
            to: TARGET_REGION.to_owned(),
            // Queue the move, because a scheduled backup may have locked the tenant.
            turn: SchedulingArgs::queued().wire(),
            ..Default::default()
        };
        let response = self.fleet.api().backups().move_tenant(request).await?;
        let operation = response.into_inner().operation.context("no operation")?;
        let mut phase = v1::MovePhase::Unspecified;
        let show_phase = |now: &v1::Operation| {
            let progress = now.move_status.as_ref().and_then(|status| status.progress.as_ref());
            if let Some(progress) = progress.filter(|progress| progress.phase() != phase) {
                phase = progress.phase();
                say(progress_line(progress));
            }
        };
        let ended = tenants::follow(self.fleet.api(), &operation.id, TIMEOUT, show_phase).await?;
        ensure!(ended.state() == State::Done, "{}: {}", ended.reason, ended.detail);
        let status = ended.move_status.unwrap_or_default();
        ensure!(status.online, "the move was offline: {:?}", status.plan);
        Ok(status)
    }

    /// Sends requests until the stage ends. Each request resolves the hospital by its domain and inserts a patient. A
    /// failed request is not retried, and ends the demo.
    async fn send_requests(&self, hospital: &Hospital, requests: &Requests) -> Result<()> {
        while !requests.is_over.get() {
            let number = FIRST_NUMBER + requests.begun.replace(requests.begun.get() + 1);
            let begun = Instant::now();
            let pool = patients::pool(&self.service, hospital).await?;
            let written = patients::write(&pool, hospital, number, 1).await;
            written.with_context(|| format!("a request to {} failed", hospital.slug))?;
            requests.acknowledged.set(requests.acknowledged.get() + 1);
            requests.slowest.set(requests.slowest.get().max(begun.elapsed()));
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Counts the patients. Retries on errors, because a switchover in the demo's previous stage has closed the pool's
    /// connections.
    async fn count_patients(&self, hospital: &Hospital) -> Result<usize> {
        let count: i64 = until("a session", TIMEOUT, async || {
            let pool = patients::pool(&self.service, hospital).await?;
            Ok(Some(sqlx::query_scalar("SELECT count(*) FROM patient").fetch_one(&pool).await?))
        })
        .await?;
        Ok(usize::try_from(count)?)
    }
}

impl Requests {
    async fn wait_for_more(&self) -> Result<()> {
        let wanted = self.acknowledged.get() + REQUESTS_AROUND;
        until(
            "acknowledged requests",
            TIMEOUT,
            async || Ok((self.acknowledged.get() >= wanted).then_some(())),
        )
        .await
    }
}
