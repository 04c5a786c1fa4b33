//! Runs this member as the primary of a group with standbys. Promotes PostgreSQL, applies the quorum, admits tenants,
//! and finally stops PostgreSQL.

mod handover;
mod heartbeat;
mod in_place;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use reeve_proto::v1::MemberRole;
use sqlx::PgConnection;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use self::heartbeat::Heartbeat;
use super::member::Member;
use super::saved::{Data, Saved, Stage};
use super::slots;
use super::topology::{Phase, Topology};
use crate::failpoint::{self, Failpoint};
use crate::installation::unlogged;
use crate::members::{MemberSettings, standbys};
use crate::mode::Mode;
use crate::pitr;
use crate::postmaster::activity::Activity;
use crate::supervisor::standby::Listener;

/// A promotion or a shutdown fails when it has made no progress for this long.
const PROMOTION_IDLE_MAX: Duration = Duration::from_secs(60);
const SHUTDOWN_IDLE_MAX: Duration = Duration::from_secs(30);
const FAST_POLL: Duration = Duration::from_millis(5);
const WATCH_PERIOD: Duration = Duration::from_millis(25);
/// A primary that commits nothing for this long is frozen or hung. A long lease extends this time.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// After a promotion, the agent postpones the checkpoint until tenants are admitted, but by at most this long. An
/// earlier checkpoint would delay their admission.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(2);
pub(super) const WAIT_LOGGED_AFTER: Duration = Duration::from_secs(2);

const NEEDS_CHECKPOINT: &str = "SELECT upper(lpad(to_hex(timeline_id), 8, '0')) <> left(pg_walfile_name(pg_current_wal_lsn()), 8) \
     FROM pg_control_checkpoint()";

impl Member {
    pub(super) async fn lead(self: &Arc<Member>) -> Infallible {
        let saved = self.store.get();
        let is_candidate = saved.topology.phase == Phase::Promoting && !self.may_be_primary();
        let mut is_ready = self.may_be_primary();
        let init_forks = (saved.stage != Stage::Open).then(|| self.host.installation().find_init_forks());
        if is_candidate && saved.wal_epoch != saved.topology.epoch {
            let timed_out = Error::retry("PROMOTE", "PostgreSQL did not finish its promotion in time");
            let promoted = tokio::select! {
                promoted = self.promote() => promoted,
                never = log_wait("PostgreSQL to end its recovery") => match never {},
                () = self.host.postmaster().wait_until_idle_for(PROMOTION_IDLE_MAX) => Err(timed_out),
            };
            is_ready = self.note("promote", promoted).is_some();
        }
        if is_ready && self.host.postmaster().exists() {
            self.set_role(MemberRole::Primary);
            if let Some(forks) = init_forks {
                let repaired = unlogged::repair_unlogged_sequences(self.host.server(), forks).await;
                let repaired = repaired.map_err(|error| error.of("unlogged sequences may be unreadable"));
                self.note("sequences", repaired);
            }
            let why = self.serve_across_restarts(is_candidate).await;
            warn!(why, "PostgreSQL is no longer the primary");
        }
        if self.may_be_primary() {
            self.report_end().await;
            self.demote().await;
        } else if !self.host.postmaster().exists() {
            self.report_stopped().await;
        }
        self.edit_report(|report| report.promotion_failed = true);
        // The registry begins an election next. A member can be elected only while its PostgreSQL runs as a standby.
        // So if the group has no other member, start PostgreSQL as a standby.
        if !self.host.postmaster().exists() {
            let _ = self.store.watch().wait_for(|saved| saved.topology.peers.is_empty()).await;
        }
        self.stand_by(false).await
    }

    async fn promote(&self) -> Result<(), Error> {
        failpoint::at("promote", false, Failpoint::Before).await;
        if matches!(self.store.get().data, Data::Incomplete | Data::Rewound) {
            return Err(Error::retry("PROMOTE", "its data directory is incomplete"));
        }
        if self.host.supervisor().listener() != Listener::On {
            return Err(Error::retry("PROMOTE", "its PostgreSQL does not listen on the network yet"));
        }
        // End the standby's read sessions, which could otherwise write after the promotion.
        self.host.set_mode(Mode::Closed).await?;
        self.host.streams().safe_lsn.send_replace(0);
        self.lease.reset();
        let topology = self.topology();
        self.host.config_files().set_member_settings(primary_settings(&topology)).await?;
        let mut session = self.host.server().control("postgres").await?;
        slots::maintain(&self.host, &mut session, &topology.peer_names()).await?;
        let promoted = move |saved: &mut Saved| {
            (saved.stage, saved.wal_epoch) = (Stage::Promoted, topology.epoch);
            // From now on, the other members must follow this member's WAL history.
            saved.data = Data::Intact;
        };
        self.store.update(promoted).await?;
        self.set_role(MemberRole::Primary);
        // With `wait = true`, `pg_promote` would poll in steps of 100 ms.
        sqlx::query("SELECT pg_promote(false)").execute(&mut session).await?;
        while ask(&mut session, "SELECT pg_is_in_recovery()").await? {
            sleep(FAST_POLL).await;
        }
        info!(epoch = topology.epoch, "promoted PostgreSQL");
        // After a forced failover, drop the streams' slots before any standby can copy them. If this fails, it is
        // retried before tenants are admitted.
        self.note("streams", self.drop_slots_if_forced().await);
        failpoint::at("promote", false, Failpoint::After).await;
        Ok(())
    }

    /// Runs the primary, and returns why PostgreSQL has exited or must be killed.
    pub(super) async fn serve(self: &Arc<Member>, is_new: bool) -> &'static str {
        let (applied, applied_revision) = watch::channel(None);
        let (beat, last_beat) = watch::channel(Instant::now());
        // Dropping the set stops the heartbeat.
        let mut tasks = JoinSet::new();
        let heartbeat = Heartbeat::new(self.clone(), applied_revision, beat);
        tasks.spawn_on(heartbeat.run(), &self.lease_thread);
        let duties = async {
            tokio::join!(self.open(), self.checkpoint_after_promotion(), self.switch_over());
            pending::<Infallible>().await
        };
        tokio::select! {
            why = self.wait_for_end(last_beat) => why,
            never = self.apply_quorums(applied, is_new) => match never {},
            never = duties => match never {},
            never = self.drain_on_request() => match never {},
        }
    }

    async fn wait_for_end(&self, last_beat: watch::Receiver<Instant>) -> &'static str {
        let (mut needed_since, mut shutdown) = (Instant::now(), None);
        loop {
            // Check the lease first: if it has expired, that is why the guard has stopped PostgreSQL.
            if self.lease.has_run_out() {
                return "neither the registry nor the standbys have renewed its lease";
            }
            if !self.host.postmaster().exists() {
                self.host.supervisor().count_exit();
                return "it has exited";
            }
            self.host.postmaster().note_if_ready();
            let is_replaceable = !self.store.get().topology.quorum.standbys.is_empty();
            if self.host.postmaster().is_shutting_down() {
                self.status.send_modify(|status| status.is_open = false);
                // If the whole fleet stops at once, nothing renews the lease. Only a shutdown that completes puts the
                // last commits into the WAL archive.
                if self.host.postmaster().is_stopping() && !self.host.postmaster().has_client_sessions() {
                    self.note("guard", self.lease.exempt_shutdown());
                }
                if self.shutdown_lsn().await.is_some() {
                    return "it has shut down";
                }
                let idle = shutdown.get_or_insert_with(Activity::begin).idle_for(self.host.postmaster());
                if is_replaceable && idle > SHUTDOWN_IDLE_MAX {
                    return "its shutdown makes no progress";
                }
            } else if !is_replaceable {
                needed_since = Instant::now();
            } else if needed_since.max(*last_beat.borrow()).elapsed() > HEARTBEAT_TIMEOUT + self.lease.extra()
            {
                return "it has stopped committing: PostgreSQL is frozen or hung, or its disk has stalled";
            }
            sleep(WATCH_PERIOD).await;
        }
    }

    pub(super) async fn shutdown_lsn(&self) -> Option<u64> {
        self.host.installation().control_file().await.ok()?.shutdown_lsn()
    }

    /// Stops the primary's remaining processes, and reports the stop to the registry. Writes nothing to disk before
    /// the report.
    async fn report_end(&self) {
        if self.host.postmaster().is_shutting_down() && self.shutdown_lsn().await.is_some() {
            self.wait_for_last_wal().await;
        }
        self.persist("stop", async || self.host.postmaster().kill().await).await;
        self.report_stopped().await;
    }

    async fn report_stopped(&self) {
        let shutdown_lsn = self.shutdown_lsn().await;
        // Change all fields in one edit: the registry acts on the first report that shows no primary.
        self.edit_report(|report| {
            report.set_role(MemberRole::Stopped);
            report.standbys.clear();
            (report.shutdown_lsn, report.quorum_revision) = (shutdown_lsn, None);
        });
    }

    /// Applies each new topology to the lease and the settings, and publishes the applied quorum's revision.
    async fn apply_quorums(&self, applied: watch::Sender<Option<u64>>, is_new: bool) -> Infallible {
        let mut changes = self.store.watch();
        // Whether the checkpointer is known to have seen a non-empty `synchronous_standby_names`.
        let mut commits_wait = is_new;
        loop {
            let topology = changes.borrow_and_update().topology.clone();
            let is_synchronous = !topology.quorum.setting().is_empty();
            commits_wait &=
                is_synchronous && !self.host.members().current().synchronous_standby_names.is_empty();
            let apply = async {
                self.persist("quorum", async || self.apply_quorum(&topology, commits_wait).await).await;
                applied.send_replace(Some(topology.quorum.revision));
                pending::<Infallible>().await
            };
            tokio::select! {
                never = apply => match never {},
                _ = changes.wait_for(|saved| saved.topology != topology) => {}
            }
            commits_wait |= is_synchronous && *applied.borrow() == Some(topology.quorum.revision);
        }
    }

    async fn apply_quorum(&self, topology: &Topology, commits_wait: bool) -> Result<(), Error> {
        failpoint::at("quorum", false, Failpoint::Before).await;
        self.apply_lease(topology).await?;
        let settings = primary_settings(topology);
        let names = settings.synchronous_standby_names.clone();
        self.host.config_files().set_member_settings(settings).await?;
        if !names.is_empty() && !commits_wait {
            // Commits wait for standbys only once the checkpointer has reloaded the settings. The checkpointer
            // handles a pending reload before it starts a checkpoint. So run a checkpoint to be sure that it has
            // reloaded.
            let mut session = self.host.server().control("postgres").await?;
            let show = sqlx::query_scalar::<_, String>("SHOW synchronous_standby_names");
            if show.fetch_one(&mut session).await? != names {
                self.host.postmaster().signal_reload()?;
                let why =
                    "synchronous_standby_names is not in effect yet; if this lasts, see pg_file_settings";
                return Err(Error::retry("QUORUM", why));
            }
            checkpoint(&mut session).await?;
        }
        failpoint::at("quorum", false, Failpoint::After).await;
        if self.store.get().wal_epoch != topology.epoch {
            let epoch = topology.epoch;
            self.store.update(move |saved| saved.wal_epoch = epoch).await?;
        }
        Ok(())
    }

    /// Enforces the lease if this member is the primary and its quorum has standbys. A member that is still being
    /// promoted admits no tenant, and so needs no lease yet.
    async fn apply_lease(&self, topology: &Topology) -> Result<(), Error> {
        self.lease.guard().await?;
        match topology.is_primary_here() && !topology.quorum.standbys.is_empty() {
            true => self.lease.enforce().await,
            false => self.lease.release(),
        }
    }

    /// Admits tenants once the registry has made this member the primary.
    async fn open(&self) {
        if self.host.mode() != Mode::Primary {
            let (mut saved, mut answers) = (self.store.watch(), self.answers.subscribe());
            // The waits cannot fail, because the `watch` senders live as long as `self`.
            let _ = saved.wait_for(|saved| saved.topology.is_primary_here()).await;
            let granted = answers.wait_for(|answer| answer.as_ref().is_some_and(|a| a.has_lease));
            let version = async { granted.await.ok().and_then(|a| Some(a.as_ref()?.admission_version)) };
            let version = tokio::select! {
                version = version => version,
                never = log_wait("a lease from the registry") => match never {},
            };
            tokio::select! {
                () = self.admission.wait_for(version.unwrap_or_default()) => {}
                never = log_wait("the registry's list of tenants to admit") => match never {},
            }
            tokio::select! {
                () = self.persist("streams", async || self.take_over_streams().await) => {}
                never = log_wait("the change streams' slots") => match never {},
            }
            self.persist("open", async || {
                if self.is_reverted() {
                    return Err(Error::retry(
                        "PROMOTE",
                        "the server stays closed, because it went back in time",
                    ));
                }
                self.apply_lease(&self.topology()).await?;
                if self.lease.has_run_out() {
                    return Err(Error::retry("LEASE", "the lease has expired"));
                }
                self.host.set_mode(Mode::Primary).await
            })
            .await;
            info!("the new primary admits tenants");
        }
        self.status.send_modify(|status| status.is_open = true);
        self.persist("open", async || {
            self.store.update(|saved| saved.stage = Stage::Open).await?;
            self.host.refresh_adopted().await?;
            self.host.desired_logins().adopt(self.host.server(), self.host.hba()).await?;
            standbys::create_role(self.host.server(), &self.host.settings().standbys).await
        })
        .await;
    }

    /// Runs a checkpoint on the new timeline. Before that checkpoint, `pg_rewind` treats this server as still being on
    /// its former timeline.
    async fn checkpoint_after_promotion(&self) {
        let _ = timeout(CHECKPOINT_DELAY, self.host.wait_until_primary()).await;
        self.persist("checkpoint", async || {
            let mut session = self.host.server().control("postgres").await?;
            match ask(&mut session, NEEDS_CHECKPOINT).await? {
                true => checkpoint(&mut session).await,
                false => Ok(()),
            }
        })
        .await;
    }

    /// Begins a fast shutdown when the registry asks for a switchover. The shutdown also rejects tenants' logins.
    async fn switch_over(&self) {
        let is_requested = |saved: &Arc<Saved>| saved.topology.phase == Phase::Switchover;
        loop {
            let _ = self.store.watch().wait_for(is_requested).await;
            let (target, mut changes) = (self.topology().switchover_target, self.store.watch());
            let is_current =
                |saved: &Arc<Saved>| is_requested(saved) && saved.topology.switchover_target == target;
            let cancelled = async { changes.wait_for(|saved| !is_current(saved)).await.is_ok() };
            let prepared = async {
                failpoint::at("switchover", false, Failpoint::Before).await;
                let streams = self.catch_up_streams().await;
                self.prepare_shutdown(&target).await;
                streams
            };
            let streams = tokio::select! {
                streams = prepared => streams,
                _ = cancelled => continue,
            };
            if is_current(&self.store.get()) {
                self.drain_streams(streams).await;
                info!("shutting down for a switchover");
                // Stop archiving, or the shutdown would wait for the backup store. The next primary archives the last
                // segment.
                pitr::stop_archiving(&self.host);
                return self.persist("stop", async || self.host.postmaster().begin_shutdown()).await;
            }
        }
    }
}

/// Logs that the promotion waits for `what`, if the wait is long. Run this concurrently with the wait.
async fn log_wait(what: &'static str) -> Infallible {
    sleep(WAIT_LOGGED_AFTER).await;
    info!("the promotion waits for {what}");
    pending().await
}

fn primary_settings(topology: &Topology) -> MemberSettings {
    MemberSettings {
        peers: topology.peer_names(),
        synchronous_standby_names: topology.quorum.setting(),
        keeps_certificate: topology.keeps_certificate,
        ..MemberSettings::default()
    }
}

async fn ask(session: &mut PgConnection, question: &'static str) -> Result<bool, Error> {
    Ok(sqlx::query_scalar(question).fetch_one(session).await?)
}

pub(super) async fn checkpoint(session: &mut PgConnection) -> Result<(), Error> {
    sqlx::query("SET statement_timeout = 0").execute(&mut *session).await?;
    sqlx::query("CHECKPOINT").execute(session).await?;
    Ok(())
}
