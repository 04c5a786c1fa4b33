//! Starts a web service that selects the hospital from each request's host name. The service keeps running during the
//! demo's later stages.

use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use reeve_local::Clinic;

use super::scenes::leader_kill::RequestStats;
use super::{Demo, Hospital};

/// The number of visits that are recorded for each hospital before any failure is injected.
const VISITS: usize = 5;

impl Demo {
    pub(super) async fn clinic(&mut self) -> Result<()> {
        let Some(program) = &self.program else {
            return Ok(());
        };
        self.show.stage("One web service for all hospitals: each request's host name selects the database");
        let clinic = Clinic::start(&self.fleet, program, &[]).await?;
        try_join_all(self.hospitals.iter().map(async |hospital| {
            for n in 0..VISITS {
                visit(&clinic, hospital, n).await?;
            }
            anyhow::Ok(())
        }))
        .await?;
        let message =
            format!("{} via {} hosts, none mixed up", VISITS * self.hospitals.len(), self.hospitals.len());
        self.show.row("visits through the web service", message);
        let (status, answer) = clinic.ask("GET /visits", "nobody.example", None, "").await?;
        ensure!(status == 404, "an unknown host got the response {status} {answer}");
        self.show.row("an unknown host", "404");
        self.clinic = Some(clinic);
        Ok(())
    }
}

/// Records patient visits for one hospital through the web service, until `seen.is_over` is set or a request fails.
pub(super) async fn serve(clinic: Option<&Clinic>, hospital: &Hospital, seen: &RequestStats) -> Result<()> {
    let Some(clinic) = clinic else {
        return Ok(());
    };
    for n in VISITS.. {
        if seen.is_over.load(Ordering::Relaxed) {
            break;
        }
        seen.request(visit(clinic, hospital, n)).await?;
    }
    Ok(())
}

/// Records a visit, then reads the hospital's latest visits. Checks that the list includes the new visit, and that
/// every visit in the list belongs to this hospital.
async fn visit(clinic: &Clinic, hospital: &Hospital, n: usize) -> Result<()> {
    let number = format!("{}-W{n:05}", hospital.mark());
    clinic.add_visit(&hospital.domain, &number).await?;
    let (answering, latest) = clinic.visits(&hospital.domain).await?;
    ensure!(answering == hospital.slug, "{answering} answers for {}", hospital.domain);
    // Other tasks also write to this database, so the exact list cannot be predicted. Check that every row has this
    // hospital's prefix.
    let foreign = latest.iter().find(|latest| !latest.starts_with(&hospital.mark()));
    ensure!(foreign.is_none(), "{} shows another hospital's visit: {foreign:?}", hospital.slug);
    ensure!(latest.contains(&number), "the latest visits of {} do not include {number}", hospital.slug);
    Ok(())
}
