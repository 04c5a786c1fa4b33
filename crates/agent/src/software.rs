//! Reads the versions of PostgreSQL's collation libraries and extensions, and checks that pgBackRest is usable.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::{Error, profile};
use reeve_host::pitr;
use reeve_proto::v1::MemberSoftware;
use reeve_proto::v1::member_software::Extension;
use sqlx::Connection;
use tokio::time::Instant;
use tracing::debug;

use crate::executor::StepExecutor;
use crate::hosting::{self, Hosting};

const PERIOD: Duration = Duration::from_secs(30);
/// The pause before the next reading if PostgreSQL did not answer.
const RETRY: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the collation versions of libc and ICU. All libc collations have the same version, so the query reads any one
/// of them. It skips `C` and its variants, which have no version.
const COLLATION_VERSIONS: &str = "SELECT \
    (SELECT pg_collation_actual_version(oid) FROM pg_collation WHERE collprovider = 'c' AND collversion IS NOT NULL LIMIT 1), \
    (SELECT pg_collation_actual_version(oid) FROM pg_collation WHERE collname = 'und-x-icu' LIMIT 1)";
const EXTENSIONS: &str = "SELECT name::text, coalesce(default_version, '') FROM pg_available_extensions \
    WHERE name::text = ANY ($1) ORDER BY 1";

/// The latest reading of the installed software. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SoftwareReport(Arc<Mutex<Reading>>);

#[derive(Default)]
struct Reading {
    software: Option<MemberSoftware>,
    /// When the next reading is due. `None` while a reading is in progress.
    next: Option<Instant>,
}

impl SoftwareReport {
    /// Returns the latest reading. If a new reading is due, starts it in the background. This function never waits,
    /// because every heartbeat calls it.
    pub(crate) fn current(&self, executor: &Arc<StepExecutor>) -> Option<MemberSoftware> {
        let mut reading = self.0.lock();
        if reading.next.take_if(|next| *next <= Instant::now()).is_some() {
            let tasks = executor.hosting.tasks();
            let (report, executor) = (self.clone(), executor.clone());
            tasks.spawn_job(async move { report.refresh(&executor).await });
        }
        reading.software.clone()
    }

    /// Takes a new reading. If that fails, the previous reading is kept. Call this function once before the first call
    /// of [`SoftwareReport::current`].
    pub(crate) async fn refresh(&self, executor: &StepExecutor) {
        let read = tokio::time::timeout(TIMEOUT, read(&executor.hosting, &executor.allowed.extensions)).await;
        let mut reading = self.0.lock();
        reading.next = Some(Instant::now() + RETRY);
        match read {
            Ok(Ok(software)) => {
                (reading.software, reading.next) = (Some(software), Some(Instant::now() + PERIOD))
            }
            Ok(Err(error)) => debug!(%error, "the installed software was not read"),
            Err(_) => debug!("reading the installed software timed out"),
        }
    }
}

async fn read(hosting: &Hosting, allowed: &[String]) -> Result<MemberSoftware, Error> {
    let mut session = match hosting {
        Hosting::Own(host) if host.postmaster().is_running() => host.server().acquire("postgres").await?,
        Hosting::External(external) if hosting.is_up().await => {
            external.observer().control("postgres").await?
        }
        _ => return Err(Error::retry("CONNECTION", "PostgreSQL is not running")),
    };
    let (libc, icu): (Option<String>, Option<String>) =
        sqlx::query_as(COLLATION_VERSIONS).fetch_one(&mut session).await?;
    let extensions: Vec<(String, String)> =
        sqlx::query_as(EXTENSIONS).bind(allowed).fetch_all(&mut session).await?;
    let extension = |(name, default_version): (String, String)| Extension { name, default_version };
    let mut libc_collation = libc.unwrap_or_default();
    let pgbackrest_error = match hosting.own() {
        Some(host) => {
            host.server().release("postgres", session).await;
            // The registry raises an alert if the members' texts differ.
            let missing = profile::missing_locales(host.server()).await?;
            if !missing.is_empty() {
                libc_collation = format!("{libc_collation} without {}", missing.join(", "));
            }
            pitr::check_pgbackrest(host).await.err().map(|error| error.to_string())
        }
        None => {
            // The queries have finished, so a failure to close the session does not matter.
            let _ = session.close().await;
            Some(hosting::no_wal_archive().to_string())
        }
    };
    Ok(MemberSoftware {
        libc_collation,
        icu_collation: icu.unwrap_or_default(),
        extensions: extensions.into_iter().map(extension).collect(),
        pgbackrest_error: pgbackrest_error.unwrap_or_default(),
    })
}
