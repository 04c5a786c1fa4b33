//! Streams one hospital's patient visits (`encounter` rows) to a billing service. While new visits are written, a
//! switchover replaces the primary.
//!
//! The service is a real HTTP endpoint. The stage compares the visits that the service received with the visits in the
//! hospital's database.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_client::request_id;
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_client::v1::{
    CreateStreamRequest, DeleteStreamRequest, GetStreamRequest, ManageReplicationRequest, StreamState,
};
use reeve_local::consumer::Consumer;
use reeve_local::until;

use super::failover::{GROUP, REGION};
use crate::commands::demo::report::say;
use crate::commands::demo::{Demo, Hospital, patients};

const TABLE: &str = "public.encounter";
/// The number of the first patient that this stage creates. Each stage of the demo uses its own range of numbers.
const FIRST_NUMBER: usize = 8_000_000;
/// The billing service must receive this many new visits before the switchover, and the same number afterwards.
const VISITS_AROUND: usize = 20;
const PAUSE: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(120);

impl Demo {
    pub(crate) async fn billing(&mut self) -> Result<()> {
        self.show.stage("A billing service receives a hospital's visits, also through a switchover");
        let index = self.hospitals.iter().position(|one| one.region == REGION);
        let index = index.context("no hospital")?;
        let billing = Consumer::start().await?;
        let stream = self.subscribe(&self.hospitals[index], &billing).await?;
        let earlier = visits(&billing, &self.hospitals[index]).len();
        self.show.row("snapshot sent to billing", format!("{earlier} visits"));
        self.add_standbys().await?;

        let (hospital, begun) = (&self.hospitals[index], Instant::now());
        tokio::select! {
            never = self.write_visits(hospital) => match never {},
            switched = self.switch_over(hospital, &billing) => switched?,
        }
        let all = until("billing to have every visit", TIMEOUT, async || {
            let pool = patients::pool(&self.service, hospital).await?;
            let ids = sqlx::query_scalar::<_, i64>("SELECT id FROM encounter");
            let ids: BTreeSet<i64> = ids.fetch_all(&pool).await?.into_iter().collect();
            Ok((ids == visits(&billing, hospital)).then_some(ids.len()))
        })
        .await?;
        let replica = billing.replica(&hospital.tenant);
        let gaps = replica.announced("gap");
        ensure!(gaps.is_empty(), "the stream had a gap: {gaps:?}");
        ensure!(replica.errors.is_empty(), "{:?}", replica.errors);
        let result = format!("{} new visits, 0 missing, 0 gaps", all - earlier);
        self.show.row_of("billing through a switchover", result, begun.elapsed());

        let request = DeleteStreamRequest { request_id: request_id(), stream, ..Default::default() };
        self.fleet.api().cdc().delete_stream(request).await?;
        Ok(())
    }

    /// Creates the stream, and waits for the snapshot. Returns the stream's id.
    async fn subscribe(&self, hospital: &Hospital, billing: &Consumer) -> Result<String> {
        let api = self.fleet.api();
        let request = CreateStreamRequest {
            request_id: request_id(),
            tenant: hospital.slug.clone(),
            sink_url: billing.url().to_owned(),
            region: REGION.to_owned(),
            tables: vec![TABLE.to_owned()],
            ..Default::default()
        };
        let created = api.cdc().create_stream(request).await?.into_inner();
        let id = created.stream.context("the response has no stream")?.id;
        self.wait_for_stream(&id, StreamState::Streaming).await?;
        Ok(id)
    }

    async fn wait_for_stream(&self, id: &str, state: StreamState) -> Result<()> {
        until(&format!("the stream to reach state {state:?}"), TIMEOUT, async || {
            let request = GetStreamRequest { stream: id.to_owned() };
            let response = self.fleet.api().cdc().get_stream(request).await?;
            let stream = response.into_inner().stream.unwrap_or_default();
            ensure!(stream.state() == state, "{:?}: {}", stream.state(), stream.detail);
            Ok(Some(()))
        })
        .await
    }

    async fn write_visits(&self, hospital: &Hospital) -> Infallible {
        let mut number = FIRST_NUMBER;
        loop {
            // Writes fail during the switchover. That is fine: only rows that reached the database are compared.
            if let Ok(pool) = patients::pool(&self.service, hospital).await {
                let _ = patients::write(&pool, hospital, number, 1).await;
            }
            number += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn switch_over(&self, hospital: &Hospital, billing: &Consumer) -> Result<()> {
        wait_for_visits(billing, hospital).await?;
        let old = self.fleet.wait_replicated(GROUP).await?.name();
        let request = ManageReplicationRequest {
            request_id: request_id(),
            group: GROUP.to_owned(),
            action: Some(Action::Switchover(Switchover::default())),
            ..Default::default()
        };
        self.fleet.api().groups().manage_replication(request).await?;
        let new = self.fleet.primary(GROUP).await?.name();
        ensure!(new != old, "{old} is still the primary");
        say(format!("{old} sent billing its last changes, and {new} took over"));
        wait_for_visits(billing, hospital).await
    }
}

/// The ids of the visits that the billing service has received.
fn visits(billing: &Consumer, hospital: &Hospital) -> BTreeSet<i64> {
    let received = billing.received();
    let rows = received.replicas.get(&hospital.tenant).map(|replica| replica.rows(TABLE));
    rows.iter().flatten().filter_map(|row| row["id"].as_i64()).collect()
}

async fn wait_for_visits(billing: &Consumer, hospital: &Hospital) -> Result<()> {
    let wanted = visits(billing, hospital).len() + VISITS_AROUND;
    until("new visits at the billing service", TIMEOUT, async || {
        Ok((visits(billing, hospital).len() >= wanted).then_some(()))
    })
    .await
}
