//! Keeps a standby running with the right upstream, and reports how far its WAL goes.

mod diverged;
mod follow;
pub(super) mod history;
mod listening;
mod rebuild;
mod replay;
mod slot_sync;
pub(super) mod upstream;

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use reeve_database::Error;
use reeve_proto::v1::MemberRole;
use reeve_proto::v1::replication_report::Position;
use sqlx::PgConnection;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::listening::Listening;
use self::replay::ReplayCheck;
use self::slot_sync::SlotSync;
use super::member::Member;
use super::saved::Data;
use super::topology::{Phase, Topology};
use super::{slots, timeline};
use crate::disk;
use crate::mode::Mode;
use crate::supervisor::standby::Listener;

const POLL: Duration = Duration::from_millis(100);
/// The poll interval while waiting for replay to reach the end of the WAL.
const FAST_POLL: Duration = Duration::from_millis(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// A probe's timeout is twice the duration of the previous probe, up to this limit.
const PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(20);
/// After this long, PostgreSQL's startup process should have looked for new WAL again. The value is more than twice
/// `wal_retrieve_retry_interval`.
const RETRY_PASSED: Duration = Duration::from_millis(250);
/// If a standby without an upstream needs longer than this to finish its replay, a tenant's query may be blocking the
/// replay.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a demoted primary waits before it starts as a standby. The delay lets the other standbys finish the
/// election first, so that the demoted primary is elected again only if none of them can take over.
const OLD_PRIMARY_DELAY: Duration = Duration::from_millis(1_500);
/// The SQLSTATE with which a recovery function fails on a server that is not in recovery.
const NOT_IN_RECOVERY: &str = "55000";

const PROBE: &str = "SELECT current_setting('primary_conninfo') AS conninfo, \
    (pg_last_wal_receive_lsn() - '0/0')::int8, (pg_last_wal_replay_lsn() - '0/0')::int8, \
    EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE backend_type = 'walreceiver'), \
    (SELECT pid FROM pg_stat_get_activity(NULL) WHERE wait_event = 'RecoveryRetrieveRetryInterval'), \
    pg_get_wal_replay_pause_state() = 'paused', w.received_tli, (w.latest_end_lsn - '0/0')::int8, \
    (SELECT greatest(timeline_id, min_recovery_end_timeline) FROM pg_control_checkpoint(), pg_control_recovery()) \
    FROM (SELECT) AS one LEFT JOIN pg_stat_wal_receiver w ON w.status = 'streaming'";
const LIMITS: &str =
    "SELECT name, setting::int8 FROM pg_settings WHERE vartype = 'integer' AND name LIKE 'max%'";

type ProbeRow = (String, Option<i64>, i64, bool, Option<i32>, bool, Option<i32>, Option<i64>, i32);

/// The result of one status query to the standby.
struct Probe {
    conninfo: String,
    /// The last received LSN. `None` until the standby has replayed its local WAL and asked its upstream for more.
    received: Option<u64>,
    replayed: u64,
    has_receiver: bool,
    /// The pid of the startup process, if that process is waiting to look for WAL again.
    waiting: Option<i32>,
    is_paused: bool,
    /// While the standby streams, the end of the primary's WAL.
    upstream_lsn: Option<u64>,
    timeline: u32,
}

/// What the last probe showed.
#[derive(Clone, Copy, Default)]
pub(super) struct Observed {
    /// The end of the standby's WAL, once it has no upstream and has replayed everything.
    pub end: Option<u64>,
    /// The position from which the standby needs WAL. Known once the standby has replayed its local WAL.
    pub needs: Option<u64>,
    pub replayed: u64,
    pub quiet: Duration,
}

/// Supervises PostgreSQL as a standby, for as long as the future that `run` returns is polled.
pub(super) struct Supervisor<'a> {
    member: &'a Member,
    follows: bool,
    reports_position: bool,
    session: Option<PgConnection>,
    probe_timeout: Duration,
    is_verified: bool,
    may_be_promoted: bool,
    replay: ReplayCheck<'a>,
    listening: Listening<'a>,
    slot_sync: SlotSync<'a>,
    /// Set while the standby has no WAL receiver. Holds the time when this was first seen, the time when the replay
    /// position last changed, and the replay position.
    detached: Option<(Instant, Instant, u64)>,
    end: Option<u64>,
}

impl Member {
    pub(super) async fn take_part_in_election(&self) -> Infallible {
        self.yield_to_standbys().await;
        self.stand_by(true).await
    }

    /// Briefly delays the start of a demoted primary, unless the election needs this member.
    pub(super) async fn yield_to_standbys(&self) {
        let Some(demoted_at) = self.memory.lock().demoted_at else {
            return;
        };
        let mut saved = self.store.watch();
        let is_needed = saved.wait_for(|saved| {
            let Topology { phase, quorum, .. } = &saved.topology;
            *phase == Phase::Steady || quorum.standbys.is_empty() || quorum.standbys.contains(&self.name)
        });
        let _ = timeout_at(demoted_at + OLD_PRIMARY_DELAY, is_needed).await;
    }

    /// Runs as a standby without an upstream.
    pub(super) async fn stand_by(&self, reports_position: bool) -> Infallible {
        let mut supervisor = Supervisor::new(self, false);
        supervisor.reports_position = reports_position;
        supervisor.run(&watch::Sender::default()).await
    }

    /// Rejects tenants and stops PostgreSQL, cleanly if possible.
    pub(super) async fn stop_standby(&self) -> Result<(), Error> {
        self.host.set_mode(Mode::Closed).await?;
        if self.host.postmaster().shut_down().await.is_err() {
            tracing::warn!("PostgreSQL did not shut down; killing it");
        }
        self.host.postmaster().kill().await
    }

    /// Refuses a data directory that is not a copy of the group's PostgreSQL instance.
    pub(super) async fn check_system_identifier(&self, expected: &str) -> Result<(), Error> {
        let control = self.host.installation().control_file().await?;
        let found = control.system_identifier();
        if expected.is_empty() || found == expected {
            return Ok(());
        }
        let message = format!(
            "{} holds a PostgreSQL instance that is not this group's (system identifier {found}, not {expected}). \
             The agent will not replace it. Move the directory away, and the agent will clone the primary",
            self.host.settings().data_dir.display()
        );
        Err(Error::permanent("DATA_DIR", message))
    }
}

fn repair_wal(data_dir: &Path) {
    if let Err(error) = disk::blocking(|| timeline::remove_incomplete_first_segments(data_dir)) {
        tracing::warn!(%error, "the first WAL segments of the timelines could not be checked");
    }
}

impl<'a> Supervisor<'a> {
    /// `follows` is whether the standby streams from the topology's leader.
    pub(super) fn new(member: &'a Member, follows: bool) -> Supervisor<'a> {
        Supervisor {
            member,
            follows,
            reports_position: false,
            session: None,
            probe_timeout: QUERY_TIMEOUT,
            is_verified: false,
            may_be_promoted: false,
            replay: ReplayCheck::new(member),
            listening: Listening::new(member),
            slot_sync: SlotSync::new(member),
            detached: None,
            end: None,
        }
    }

    pub(super) async fn run(mut self, observed: &watch::Sender<Observed>) -> Infallible {
        let (member, began) = (self.member, Instant::now());
        loop {
            let stepped = self.step().await;
            self.may_be_promoted = stepped.as_ref().is_err_and(|error| error.code() == NOT_IN_RECOVERY);
            let seen = member.note("standby", stepped).flatten();
            if seen.is_none() {
                (self.session, self.detached, self.end) = (None, None, None);
                member.edit_report(|report| (report.position, report.quiet_ms) = (None, 0));
                member.status.send_modify(|status| status.streaming = false);
            }
            observed.send_replace(seen.unwrap_or_default());
            let is_awaited = seen.is_none() || (!self.follows && self.end.is_none());
            let is_recent = began.elapsed() < QUERY_TIMEOUT || self.listening.is_pause_due();
            sleep(if is_awaited && is_recent { FAST_POLL } else { POLL }).await;
        }
    }

    /// Starts and probes the standby. Returns `None` while PostgreSQL is stopped or starting.
    async fn step(&mut self) -> Result<Option<Observed>, Error> {
        let (member, host) = (self.member, &self.member.host);
        let saved = member.store.get();
        if !host.postmaster().exists() && (!self.is_verified || host.postmaster().is_stopping()) {
            member.set_role(MemberRole::Stopped);
        }
        if !host.installation().has_data()
            || saved.data == Data::Incomplete
            || host.postmaster().is_stopping()
        {
            return Ok(None);
        }
        member.fence_if_promoted(self.may_be_promoted).await?;
        self.follows &= member.left_history_at().is_none();
        if !self.is_verified && !host.postmaster().exists() {
            member.check_system_identifier(&saved.topology.system_identifier).await?;
        }
        self.is_verified = true;
        let settings = match self.follows {
            true => member.following_settings()?,
            false => member.passive_settings(),
        };
        let conninfo = settings.primary_conninfo.clone();
        host.config_files().set_member_settings(settings).await?;
        let listener = self.listening.prepare_start(self.follows).await;
        host.supervisor().keep_standby_running(listener, repair_wal).await?;
        member.set_role(MemberRole::Standby);
        if !host.postmaster().is_ready() {
            return host.postmaster().start_error().map_or(Ok(None), Err);
        }

        let probed_at = Instant::now();
        let silent = Error::retry("SILENT", "PostgreSQL does not answer");
        let probe = timeout(self.probe_timeout, self.probe()).await;
        self.probe_timeout = (probed_at.elapsed() * 2).clamp(QUERY_TIMEOUT, PROBE_TIMEOUT_MAX);
        let probe = probe.unwrap_or(Err(silent))?;
        if probe.conninfo != conninfo {
            host.postmaster().signal_reload()?;
        }
        let quiet = self.quiet_time(&probe, probed_at);
        self.find_end(&probe, probed_at);
        self.publish(&probe, quiet, saved.wal_epoch);
        if member.store.get().data == Data::Rewound {
            member.store.update(|saved| saved.data = Data::Intact).await?;
        }
        if probe.is_paused && self.runs_below_limits().await? {
            // Replay pauses when the primary raises a limit, such as `max_connections`. The standby's next start uses
            // the higher value.
            tracing::info!(
                "restarting PostgreSQL, because the primary raised a limit such as max_connections"
            );
            host.postmaster().shut_down().await?;
            return Ok(None);
        }
        if let Some(session) = &mut self.session {
            if let Some(former) = self.listening.stop_if_wrong(session, self.follows).await? {
                if former == Listener::OffAndReplayHeld {
                    // The pause has ended. Clear its fault, so that it does not affect the next start.
                    self.replay = ReplayCheck::new(member);
                }
                return Ok(None);
            }
            self.replay.run(session, self.follows, probe.conninfo == conninfo).await;
            self.slot_sync.run(session, self.follows).await;
        }
        if self.follows
            && probe.upstream_lsn.is_none()
            && quiet > QUERY_TIMEOUT
            && host.postmaster().has_new_programs(host.leads_standbys()).await
        {
            // New PostgreSQL binaries are installed, and the old postmaster may be unable to load the new WAL
            // receiver library. Restart PostgreSQL, because a promotion may be waiting for this standby to stream.
            host.postmaster().shut_down().await?;
        }
        let is_slow = |(since, ..): (Instant, _, _)| self.end.is_none() && since.elapsed() > REPLAY_TIMEOUT;
        if member.is_unhealthy() {
            if host.mode() != Mode::Closed {
                // Ignore a failure, such as a full disk, because the standby must go on reporting. The HBA rules are
                // then written later.
                let _ = host.set_mode(Mode::Closed).await;
            }
        } else if self.follows && host.mode() != Mode::Standby {
            host.set_mode(Mode::Standby).await?;
        } else if self.detached.is_some_and(is_slow) {
            host.set_mode(Mode::Closed).await?;
        }
        Ok(Some(Observed {
            end: self.end,
            needs: probe.received.map(|received| received.max(probe.replayed)),
            replayed: probe.replayed,
            quiet,
        }))
    }

    async fn probe(&mut self) -> Result<Probe, Error> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.connect().await?,
        };
        let row: ProbeRow = sqlx::query_as(PROBE).fetch_one(&mut session).await?;
        self.session = Some(session);
        Ok(Probe {
            conninfo: row.0,
            received: row.1.map(i64::cast_unsigned),
            replayed: row.2.cast_unsigned(),
            has_receiver: row.3,
            waiting: row.4,
            is_paused: row.5,
            upstream_lsn: row.6.and(row.7).map(i64::cast_unsigned),
            timeline: row.6.unwrap_or(row.8).cast_unsigned(),
        })
    }

    /// Whether the standby runs with lower limits, such as `max_connections`, than its primary. This queries the
    /// running values, because the configuration files may already have the higher values.
    async fn runs_below_limits(&mut self) -> Result<bool, Error> {
        let control = self.member.host.installation().control_file().await?;
        let Some(session) = &mut self.session else {
            return Ok(false);
        };
        let limits = timeout(QUERY_TIMEOUT, sqlx::query_as(LIMITS).fetch_all(session)).await;
        let limits: Vec<(String, i64)> =
            limits.map_err(|_| Error::retry("SILENT", "PostgreSQL does not answer"))??;
        Ok(limits.iter().any(|(name, running)| control.needs_more(name, running.cast_unsigned())))
    }

    async fn connect(&self) -> Result<PgConnection, Error> {
        let (member, host) = (self.member, &self.member.host);
        let mut session = host.server().control("postgres").await?;
        if self.follows {
            // Drop any slots left from this member's time as the primary. They would retain WAL for ever.
            slots::maintain(host, &mut session, &[]).await?;
            let mut raised = host.tuning().limits_to_raise(&host.installation().control_file().await?);
            // Report no error for `max_wal_senders`, because the agent itself may have lowered the setting. That
            // happens in a group that an earlier release created, when its last change stream is removed. The primary
            // keeps the higher value until its next restart.
            raised.retain(|limit| limit.name != "max_wal_senders");
            let errors = raised.iter().map(|limit| {
                let why = format!(
                    "{} is set to {}, but this standby uses {} to match its primary. Set it to {2} or more",
                    limit.name, limit.configured, limit.needed
                );
                Err(Error::retry("SETTINGS", why))
            });
            member.note("limits", errors.collect::<Result<(), Error>>());
        }
        Ok(session)
    }

    /// The time since WAL last arrived. The measurement starts when a probe first returned the current received
    /// position, and ends when the latest probe began. So the result is never an overestimate.
    fn quiet_time(&self, probe: &Probe, probed_at: Instant) -> Duration {
        let key = (probe.received, self.member.host.postmaster().starts());
        let received = &mut self.member.memory.lock().received;
        let known = received.filter(|(known, _)| *known == key);
        let (_, since) = *received.insert(known.unwrap_or((key, Instant::now())));
        probed_at.saturating_duration_since(since)
    }

    /// Finds the end of the WAL. It is known once two probes show no WAL receiver and nothing left to replay.
    fn find_end(&mut self, probe: &Probe, probed_at: Instant) {
        if self.follows || probe.has_receiver || !probe.conninfo.is_empty() {
            (self.detached, self.end) = (None, None);
            return;
        }
        let Some((detached_at, unchanged_since, replayed)) = self.detached else {
            self.detached = Some((probed_at, Instant::now(), probe.replayed));
            return;
        };
        if replayed != probe.replayed {
            (self.detached, self.end) = (Some((detached_at, Instant::now(), probe.replayed)), None);
            return;
        }
        let is_complete = match probe.received {
            Some(received) if received <= replayed => true,
            // The standby has received more WAL than it has replayed. Either the remaining WAL is an incomplete
            // record, or the startup process has not read it yet. That process looks for more WAL once per retry
            // interval. So if a full interval has passed and the process is asleep again, it has read everything. A
            // process that is frozen or waiting for a CPU does not count as asleep.
            Some(_) => probed_at > unchanged_since + RETRY_PASSED && probe.waiting.is_some_and(is_asleep),
            None => probe.waiting.is_some(),
        };
        if is_complete {
            self.end = Some(replayed);
        }
    }

    fn publish(&self, probe: &Probe, quiet: Duration, wal_epoch: u64) {
        let mut was_streaming = false;
        self.member.status.send_modify(|status| {
            was_streaming = std::mem::replace(&mut status.streaming, probe.upstream_lsn.is_some());
            let newest = probe.upstream_lsn.max(probe.received).unwrap_or_default();
            status.lag_bytes = newest.saturating_sub(probe.replayed);
        });
        self.member.edit_report(|report| {
            let end = self.end.filter(|_| self.reports_position);
            report.position = end.map(|lsn| Position { wal_epoch, lsn });
            report.quiet_ms = quiet.as_millis() as u64;
            report.lsn = probe.received.unwrap_or_default().max(probe.replayed);
            report.replay_lsn = probe.replayed;
            report.timeline = probe.timeline;
        });
        if was_streaming && probe.upstream_lsn.is_none() {
            self.member.report_changed.notify_one();
        }
    }
}

fn is_asleep(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| rest.starts_with(" S"))
}
