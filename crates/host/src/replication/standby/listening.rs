//! Turns a standby's TCP listener off while the standby refuses tenants and another member is the primary. Each change
//! of the listener needs a restart.
//!
//! libpq tries a URL's next host when the connection is refused, but gives up when `pg_hba.conf` rejects the login. The
//! HBA rules still enforce the fence; closing the port only makes clients move on to the next host.

use std::time::Duration;

use reeve_database::Error;
use sqlx::PgConnection;
use tokio::time::{Instant, timeout};
use tracing::info;

use crate::mode::Mode;
use crate::replication::member::Member;
use crate::replication::topology::Phase;
use crate::supervisor::standby::Listener;

/// A member refuses tenants while it rejoins its group, but keeps its listener for this long. A rejoin is normally
/// faster than the restart that would turn the listener off.
const REJOIN_TIME: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

const REPLAY: &str = "SELECT pg_is_wal_replay_paused(), current_setting('recovery_min_apply_delay') <> '0'";

/// Decides whether a supervised standby listens on the network.
pub(super) struct Listening<'a> {
    member: &'a Member,
    since: Instant,
    /// An operator had paused replay, and a restart cancelled the pause. Replay must be paused again.
    is_pause_due: bool,
}

impl<'a> Listening<'a> {
    pub(super) fn new(member: &'a Member) -> Listening<'a> {
        Listening { member, since: Instant::now(), is_pause_due: false }
    }

    pub(super) fn is_pause_due(&self) -> bool {
        self.is_pause_due
    }

    /// Returns the listener setting for the next start. If the standby will admit tenants, first writes their HBA
    /// rules.
    pub(super) async fn prepare_start(&self, follows: bool) -> Listener {
        let host = &self.member.host;
        let refuses = self.is_pause_due || self.refuses_tenants(follows);
        if follows && !refuses && host.mode() != Mode::Standby && !host.postmaster().exists() {
            // If this fails, for example on a full disk, the HBA rules are written later.
            let _ = host.set_mode(Mode::Standby).await;
        }
        match self.may_stop_listening() && refuses {
            true if self.is_pause_due => Listener::OffAndReplayHeld,
            true => Listener::Off,
            false => Listener::On,
        }
    }

    /// Stops PostgreSQL if its listener setting must change, and then returns the former setting. Call this after each
    /// probe of the standby.
    pub(super) async fn stop_if_wrong(
        &mut self,
        session: &mut PgConnection,
        follows: bool,
    ) -> Result<Option<Listener>, Error> {
        let running = self.member.host.supervisor().listener();
        let is_lasting = self.member.is_unhealthy() || self.since.elapsed() >= REJOIN_TIME;
        let (may_stop, refuses) = (self.may_stop_listening(), self.refuses_tenants(follows));
        if running == Listener::On && !(may_stop && refuses && is_lasting) {
            self.is_pause_due = false;
            return Ok(None);
        }
        let is_held = running == Listener::OffAndReplayHeld;
        let ask = async {
            if is_held && self.is_pause_due {
                sqlx::query("SELECT pg_wal_replay_pause()").execute(&mut *session).await?;
            }
            sqlx::query_as::<_, (bool, bool)>(REPLAY).fetch_one(session).await
        };
        let silent = |_| Error::retry("SILENT", "PostgreSQL does not answer");
        let (is_paused, is_delayed) = timeout(QUERY_TIMEOUT, ask).await.map_err(silent)??;
        // A paused or delayed replay makes the member unhealthy, but a newly started agent has not noticed that yet.
        // So also use the result of the query above.
        let wanted = match may_stop {
            true if is_paused && follows => Listener::OffAndReplayHeld,
            true if refuses || (is_delayed && !is_held) => Listener::Off,
            _ => Listener::On,
        };
        self.is_pause_due = wanted == Listener::OffAndReplayHeld && !is_held;
        if wanted == running {
            return Ok(None);
        }
        info!(listener = ?wanted, "restarting PostgreSQL to change whether it listens on the network");
        self.member.host.postmaster().shut_down().await?;
        Ok(Some(running))
    }

    fn refuses_tenants(&self, follows: bool) -> bool {
        self.member.is_unhealthy() || (!follows && self.member.host.mode() == Mode::Closed)
    }

    /// Whether it is safe to restart this standby without a listener. The restart is unsafe while there is no primary,
    /// since this member may be promoted. It is also unsafe for a quorum member, because the primary's commits would
    /// wait until the restarted standby has replayed its WAL.
    fn may_stop_listening(&self) -> bool {
        let saved = self.member.store.get();
        let topology = &saved.topology;
        matches!(topology.phase, Phase::Steady | Phase::Switchover)
            && topology.upstream.is_some()
            && !topology.quorum.standbys.contains(&self.member.name)
    }
}
