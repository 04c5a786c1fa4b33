//! Opens a tenant's database of an earlier time on the scratch server, for read-only sessions.

use std::pin::pin;
use std::time::Duration;

use reeve_database::logins::past::Login;
use reeve_database::progress::Progress;
use reeve_database::tenant::TenantSpec;
use reeve_database::usage::limits;
use reeve_database::{Error, Server};
use reeve_domain::backup::past::WAITING_NOTE;
use reeve_proto::v1::PointInTime;
use tokio::sync::OwnedMutexGuard;

use super::recover::{Recovered, watch_disk};
use super::{Pitr, scratch};

const NOTE_EVERY: Duration = Duration::from_secs(1);

/// A scratch server that admits one login. The server is removed after this value is dropped.
pub struct Past {
    pitr: Pitr,
    recovered: Recovered,
    _only_past: OwnedMutexGuard<()>,
}

impl Pitr {
    pub async fn open_past(
        &self,
        point: &PointInTime,
        tenant: &TenantSpec,
        login: &Login,
        progress: &Progress,
    ) -> Result<Past, Error> {
        let mut lock = pin!(self.past.clone().lock_owned());
        let only_past = loop {
            match tokio::time::timeout(NOTE_EVERY, &mut lock).await {
                Ok(guard) => break guard,
                Err(_) => progress.begin(WAITING_NOTE, 0, ""),
            }
        };
        let host = &self.host;
        let mut recovered = self.recover(point, login.database.as_str(), progress).await?;
        let database = recovered.server.database(&login.database);
        // The server is about to be changed, so no restore may reuse it.
        recovered.slot.complete = None;
        progress.begin("creating the login", 0, "");
        Box::pin(limits::reopen(&recovered.server, tenant, &database)).await?;
        let path = scratch::data_dir(host).join("pg_hba.conf");
        let rules = std::fs::read_to_string(&path)? + &login.hba_rule(&recovered.server);
        host.installation().write_owned(&path, rules.as_bytes())?;
        let warnings = Box::pin(login.admit(&recovered.server, host.server())).await?;
        recovered.reached.warnings.extend(warnings);
        Ok(Past { pitr: self.clone(), recovered, _only_past: only_past })
    }
}

impl Past {
    pub fn server(&self) -> &Server {
        &self.recovered.server
    }

    /// The time of the last replayed transaction, in microseconds since the Unix epoch.
    pub fn time(&self) -> i64 {
        self.recovered.reached.time
    }

    pub fn warnings(&self) -> &[String] {
        &self.recovered.reached.warnings
    }

    /// Waits until the scratch server must be given up, and returns the reason.
    pub async fn must_close(&self) -> &'static str {
        tokio::select! {
            () = self.pitr.scratch_wanted.notified() => "a restore or a drill needed the host's scratch server",
            // A query's temporary files share the disk with the live server.
            _ = watch_disk(&self.pitr.host) => "PostgreSQL's disk was nearly full",
        }
    }
}
