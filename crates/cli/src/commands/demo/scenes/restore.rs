//! Deletes one hospital's patients, and then restores its database to one second before the deletion. The other
//! hospitals keep writing meanwhile.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use jiff::Timestamp;
use reeve_client::request_id;
use reeve_client::v1::operation::State;
use reeve_client::v1::{ListBackupsRequest, RestoreSource, RestoreTenantRequest, restore_source};
use reeve_convert::time;
use reeve_local::{tenants, until};

use crate::commands::demo::report::say;
use crate::commands::demo::{Demo, Hospital, patients};

const MISTAKE: &str = "DELETE FROM encounter; DELETE FROM patient";
const DIGEST: &str =
    "SELECT count(*), md5(coalesce(string_agg(p::text, ',' ORDER BY id), '')) FROM patient p";
/// The number of the first patient that this stage creates. Each stage of the demo uses its own range of numbers.
const FIRST_NUMBER: usize = 9_000_000;
const PAUSE: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(180);

impl Demo {
    pub(crate) async fn restore(&mut self) -> Result<()> {
        self.show.stage(
            "A hospital's patients are deleted by mistake, and its database is restored to just before that",
        );
        let (hospital, others) = self.hospitals.split_first().context("no hospital")?;
        self.wait_for_window(hospital).await?;

        let written = Cell::new(0);
        let writers = others.iter().map(|other| self.keep_writing(other, &written));
        let (count, took) = tokio::select! {
            failed = try_join_all(writers) => return failed.map(drop),
            restored = self.delete_and_restore(hospital) => restored?,
        };
        self.show.row_of("point-in-time restore", format!("{count} patients are back"), took);
        let result = format!("{} writes, none failed", written.get());
        self.show.row("the other hospitals meanwhile", result);
        Ok(())
    }

    /// Waits until a point-in-time restore is possible, which requires the group's first base backup to be complete.
    async fn wait_for_window(&self, hospital: &Hospital) -> Result<()> {
        until("the first base backup", TIMEOUT, async || {
            let request = ListBackupsRequest { tenant: hospital.slug.clone(), ..Default::default() };
            let list = self.fleet.api().backups().list_backups(request).await?.into_inner();
            let window = list.summary.and_then(|summary| summary.window).unwrap_or_default();
            if window.ranges.is_empty() || !window.closed_reason.is_empty() {
                bail!("{}", window.closed_reason);
            }
            Ok(Some(()))
        })
        .await
    }

    /// Returns the number of patients that came back, and how long the restore took.
    async fn delete_and_restore(&self, hospital: &Hospital) -> Result<(i64, Duration)> {
        let pool = patients::pool(&self.service, hospital).await?;
        patients::write(&pool, hospital, FIRST_NUMBER, 1).await?;
        let (before, target) = (self.digest(hospital).await?, Timestamp::now());
        tokio::time::sleep(Duration::from_secs(1)).await;
        sqlx::raw_sql(MISTAKE).execute(&pool).await?;
        let (slug, left) = (&hospital.slug, self.digest(hospital).await?.0);
        say(format!("{slug}: {MISTAKE}; {left} of {} patients are left", before.0));

        say(format!("reeve restore {slug} --time {target:.6} --confirm {slug}"));
        let begun = Instant::now();
        let request = RestoreTenantRequest {
            request_id: request_id(),
            tenant: slug.clone(),
            source: Some(RestoreSource {
                source: Some(restore_source::Source::Time(time::from_micros(target.as_microsecond()))),
            }),
            confirm: slug.clone(),
            ..Default::default()
        };
        let response = self.fleet.api().backups().restore_tenant(request).await?;
        let operation = response.into_inner().operation.context("no operation")?;
        let ended = tenants::ended(self.fleet.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == State::Done, "{}: {}", ended.reason, ended.detail);
        let took = begun.elapsed();
        ended.steps.iter().flat_map(|step| &step.proof).for_each(say);

        // The restore has replaced the database and closed the pool's connections, so retry.
        let after = until("a new session", TIMEOUT, async || self.digest(hospital).await.map(Some)).await?;
        ensure!(after == before, "the restored patients differ: got {after:?}, expected {before:?}");
        Ok((after.0, took))
    }

    async fn digest(&self, hospital: &Hospital) -> Result<(i64, String)> {
        let pool = patients::pool(&self.service, hospital).await?;
        Ok(sqlx::query_as(DIGEST).fetch_one(&pool).await?)
    }

    /// Keeps writing patients to the hospital's database. Returns only if a write fails.
    async fn keep_writing(&self, hospital: &Hospital, written: &Cell<usize>) -> Result<()> {
        let pool = patients::pool(&self.service, hospital).await?;
        for number in FIRST_NUMBER.. {
            let write = patients::write(&pool, hospital, number, 1).await;
            write.with_context(|| format!("a write to {} failed", hospital.slug))?;
            written.set(written.get() + 1);
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}
