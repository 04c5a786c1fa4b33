//! Runs a group's only member. Such a member needs no lease, and always restarts PostgreSQL as a primary.

use std::convert::Infallible;
use std::time::Duration;

use reeve_database::Error;
use reeve_proto::v1::MemberRole;
use tokio::time::sleep;
use tracing::warn;

use super::member::Member;
use super::slots;
use crate::members::MemberSettings;

const WATCH_PERIOD: Duration = Duration::from_secs(1);

impl Member {
    pub(super) async fn run_standalone(&self) -> Infallible {
        let is_open = !self.is_reverted();
        self.status.send_modify(|status| status.is_open = is_open);
        self.edit_report(|report| report.standbys.clear());
        self.host.streams().safe_lsn.send_replace(u64::MAX);
        let mut has_slots = self.store.get().has_had_standbys;
        loop {
            self.note("settings", self.shed_standbys(&mut has_slots).await);
            // `is_running` opens no connection. A check that connected would make PostgreSQL log a new connection
            // every second.
            if !self.host.postmaster().is_running() {
                self.set_role(MemberRole::Stopped);
                if let Err(error) = self.host.supervisor().ensure_running().await {
                    warn!(%error, "PostgreSQL is still down");
                }
            }
            if self.host.postmaster().is_running() {
                self.set_role(MemberRole::Primary);
                let revision = self.topology().quorum.revision;
                self.edit_report(|report| report.quorum_revision = Some(revision));
            }
            sleep(WATCH_PERIOD).await;
        }
    }

    /// Removes the replication setup that is left over from when the group had standbys.
    async fn shed_standbys(&self, has_slots: &mut bool) -> Result<(), Error> {
        self.lease.release()?;
        let keeps_certificate = self.topology().keeps_certificate;
        let settings = MemberSettings { keeps_certificate, ..MemberSettings::default() };
        self.host.config_files().set_member_settings(settings).await?;
        if *has_slots {
            let mut session = self.host.server().control("postgres").await?;
            *has_slots = !slots::maintain(&self.host, &mut session, &[]).await?.is_settled;
        }
        Ok(())
    }
}
