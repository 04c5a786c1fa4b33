//! Writes a small WAL record on the primary for each renewal of its lease, and watches the standbys flush it.
//!
//! The standbys' acknowledgements renew the lease, even if the registry is down. The acknowledgements also show which
//! standbys are stalled, and they confirm that a new quorum is in effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::roles::REPLICATOR;
use reeve_proto::v1::MemberRole;
use reeve_proto::v1::replication_report::Standby;
use sqlx::PgConnection;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::info;

use super::WAIT_LOGGED_AFTER;
use crate::replication::member::Member;
use crate::replication::slots;
use crate::replication::timeline::Segment;
use crate::replication::topology::{Quorum, Topology};
use crate::{guard, members};

/// The shortest pause between polls. The longer an acknowledgement is outstanding, the longer the pause becomes.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(100);
/// The beats that are kept span the longest lease.
const BEATS_KEPT: usize = 128;

const NOT_LOADED: &str = "synchronous_standby_names to take effect";

const BEAT: &str = "SELECT (pg_logical_emit_message(true, 'reeve', '') - '0/0')::int8, \
    pg_current_xact_id()::text::int8";
const PRIMARY: &str = "SELECT (pg_current_wal_flush_lsn() - '0/0')::int8, pg_walfile_name(pg_current_wal_lsn()), \
    current_setting('synchronous_standby_names') = $1";
const SENDERS: &str = "SELECT application_name, state = 'streaming', sync_priority > 0, \
    coalesce(flush_lsn - '0/0', 0)::int8, coalesce(replay_lsn - '0/0', 0)::int8, \
    coalesce(extract(epoch FROM replay_lag) * 1000, 0)::int8 \
    FROM pg_stat_replication WHERE usename = $1 AND state IN ('catchup', 'streaming', 'stopping')";

pub(super) struct Heartbeat {
    member: Arc<Member>,
    /// The revision of the last quorum that this member has applied to PostgreSQL's settings and to the lease.
    applied: watch::Receiver<Option<u64>>,
    last_beat: watch::Sender<Instant>,
    /// Oldest first.
    beats: VecDeque<Beat>,
    standbys: BTreeMap<String, Progress>,
    lost_slots: BTreeSet<String>,
    /// A quorum's revision, and the LSN of a record that was written after every walsender began to use that quorum.
    /// The quorum is confirmed once its standbys have flushed that record.
    barrier: Option<(u64, u64)>,
    confirmed: Option<u64>,
    /// Set while the promotion or the quorum's confirmation is waiting. Holds the reason for the wait, its start time,
    /// and whether it has been logged.
    waiting: Option<(&'static str, Instant, bool)>,
}

struct Beat {
    /// The time just before the record was written, measured on the lease's clock.
    began: Duration,
    committed: Instant,
    lsn: u64,
}

/// The replication progress of one standby.
struct Progress {
    is_streaming: bool,
    /// When the standby last streamed. If it has not streamed yet, this is when the primary began to track it.
    streamed_at: Instant,
    flushed: u64,
    replayed: u64,
    replay_lag_ms: u64,
}

impl Heartbeat {
    pub(super) fn new(
        member: Arc<Member>,
        applied: watch::Receiver<Option<u64>>,
        last_beat: watch::Sender<Instant>,
    ) -> Heartbeat {
        Heartbeat {
            member,
            applied,
            last_beat,
            beats: VecDeque::new(),
            standbys: BTreeMap::new(),
            lost_slots: BTreeSet::new(),
            barrier: None,
            confirmed: None,
            waiting: None,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let Err(error) = self.run_session().await;
            // "Too many connections" is still an answer, so the server is not hung.
            if error.is_full() {
                self.last_beat.send_replace(Instant::now());
            }
            if !self.member.host.postmaster().is_shutting_down() {
                self.member.note::<()>("heartbeat", Err(error));
            }
            sleep(POLL_MAX).await;
        }
    }

    async fn run_session(&mut self) -> Result<Infallible, Error> {
        let mut session = self.member.host.server().control("postgres").await?;
        sqlx::query("SET synchronous_commit = local").execute(&mut session).await?;
        members::create_replicator(&mut session).await?;
        loop {
            let (began, period) = (Instant::now(), self.member.lease.period());
            self.beat(&mut session).await?;
            self.member.note("heartbeat", Ok(()));
            let peers = self.member.topology().peer_names();
            let slots = slots::maintain(&self.member.host, &mut session, &peers).await;
            if let Some(outcome) = self.member.note("slots", slots) {
                self.lost_slots.extend(outcome.lost);
            }
            loop {
                let is_waiting = self.poll(&mut session).await?;
                let next = match is_waiting {
                    true => Instant::now() + (began.elapsed() / 8).clamp(POLL_MIN, POLL_MAX),
                    // Poll often. Change streams send WAL only after a poll shows that the quorum has flushed it.
                    false if self.member.host.tuning().has_streams() => Instant::now() + POLL_MAX,
                    false => began + period,
                };
                // Poll at once when the quorum changes.
                if let Ok(Err(_)) = timeout_at(next.min(began + period), self.applied.changed()).await {
                    return Err(Error::retry("STOP", "this member is no longer the primary"));
                }
                if began.elapsed() >= period {
                    break;
                }
            }
        }
    }

    async fn beat(&mut self, session: &mut PgConnection) -> Result<u64, Error> {
        let began = guard::now();
        let transaction = self.member.host.heartbeats().begin();
        let (lsn, xid): (i64, i64) = sqlx::query_as(BEAT).fetch_one(session).await?;
        transaction.committed(xid.cast_unsigned());
        let (lsn, committed) = (lsn.cast_unsigned(), Instant::now());
        self.last_beat.send_replace(committed);
        if self.beats.len() == BEATS_KEPT {
            self.beats.pop_front();
        }
        self.beats.push_back(Beat { began, committed, lsn });
        Ok(lsn)
    }

    /// Returns whether the lease or the quorum still waits for a standby.
    async fn poll(&mut self, session: &mut PgConnection) -> Result<bool, Error> {
        let Topology { quorum, peers, .. } = self.member.topology();
        let is_applied = *self.applied.borrow_and_update() == Some(quorum.revision);
        let now = Instant::now();
        let primary = sqlx::query_as(PRIMARY).bind(quorum.setting());
        let (lsn, segment, is_loaded): (i64, String, bool) = primary.fetch_one(&mut *session).await?;
        let senders = sqlx::query_as(SENDERS).bind(REPLICATOR);
        let senders: Vec<(String, bool, bool, i64, i64, i64)> = senders.fetch_all(&mut *session).await?;

        self.standbys.retain(|name, _| peers.iter().any(|peer| peer.name == *name));
        for peer in &peers {
            let progress = self.standbys.entry(peer.name.clone()).or_insert(Progress {
                is_streaming: false,
                streamed_at: now,
                flushed: 0,
                replayed: 0,
                replay_lag_ms: 0,
            });
            let sender = senders.iter().find(|(name, ..)| *name == peer.name);
            progress.is_streaming = sender.is_some_and(|(_, is_streaming, ..)| *is_streaming);
            if let Some((.., flushed, replayed, lag_ms)) = sender {
                progress.replay_lag_ms = u64::try_from(*lag_ms).unwrap_or(0);
                (progress.flushed, progress.replayed) = (flushed.cast_unsigned(), replayed.cast_unsigned());
            }
            if progress.is_streaming && progress.flushed > 0 {
                progress.streamed_at = now;
                self.lost_slots.remove(&peer.name);
            }
        }

        let acknowledged = self.acknowledged(&quorum);
        // Update `safe_lsn` before confirming a quorum. After the confirmation, the registry relies on the new quorum.
        self.member.host.streams().safe_lsn.send_replace(acknowledged);
        let renewal = self.beats.iter().rev().find(|beat| beat.lsn <= acknowledged);
        if let Some(beat) = renewal.filter(|_| !quorum.standbys.is_empty()) {
            self.member.lease.renew(beat.began);
        }
        let is_listed = |name: &String| quorum.synchronous && quorum.standbys.contains(name);
        let is_in_use = senders.iter().all(|(name, _, is_sync, ..)| *is_sync == is_listed(name));
        let has_overrides = self.member.has_overrides();
        match self.barrier {
            // The agent's settings for the quorum are not in effect, so some commits may not have waited for
            // standbys. Discard the confirmation and the barrier. A new barrier will follow those commits in the WAL,
            // so the quorum is confirmed again only when its standbys have them.
            Some((revision, _)) if has_overrides || (revision == quorum.revision && !is_loaded) => {
                (self.barrier, self.confirmed) = (None, None);
            }
            Some((revision, lsn)) if revision == quorum.revision => {
                self.confirmed = (acknowledged >= lsn).then_some(revision).or(self.confirmed);
            }
            _ if is_applied && is_loaded && is_in_use && !has_overrides => {
                self.barrier = Some((quorum.revision, self.beat(session).await?));
            }
            _ => {}
        }
        self.publish(lsn.cast_unsigned(), &segment, now);
        let is_renewed = self.beats.back().is_some_and(|beat| beat.lsn <= acknowledged);
        let is_promoting = !self.member.store.get().topology.is_primary_here();
        let is_confirmed = self.confirmed == Some(quorum.revision);
        let waits = [
            (has_overrides, "the ALTER SYSTEM overrides to be reset"),
            (!is_applied, "the quorum's settings and lease to be applied"),
            (!is_loaded, NOT_LOADED),
            (!is_confirmed && !is_in_use, "every WAL sender to use the quorum"),
            (!is_confirmed, "the quorum's standbys to flush new WAL"),
            (
                is_promoting && quorum.standbys.is_empty(),
                "the registry, which may need a standby to stream first",
            ),
            (is_promoting, "the registry to name this member the primary"),
        ];
        let awaited = waits.into_iter().find(|(holds, _)| *holds);
        self.note_wait(awaited.map(|(_, what)| what), is_promoting, now);
        Ok(!is_renewed || is_promoting || !is_confirmed)
    }

    /// Logs a long wait, and reports an error if `synchronous_standby_names` does not take effect.
    fn note_wait(&mut self, awaited: Option<&'static str>, is_promoting: bool, now: Instant) {
        if self.waiting.map(|(what, ..)| what) != awaited {
            self.waiting = awaited.map(|what| (what, now, false));
            self.member.note("quorum setting", Ok(()));
        }
        let lasting =
            self.waiting.filter(|(_, since, is_logged)| !*is_logged && now - *since >= WAIT_LOGGED_AFTER);
        let Some((what, since, _)) = lasting else {
            return;
        };
        self.waiting = Some((what, since, true));
        match is_promoting {
            true => info!("the promotion waits for {what}"),
            false => info!("the quorum's confirmation waits for {what}"),
        }
        if what == NOT_LOADED {
            let why = "synchronous_standby_names is not what the agent wrote, so commits may not wait for standbys; \
                pg_file_settings shows which file overrides it or has an error";
            self.member.note::<()>("quorum setting", Err(Error::retry("QUORUM", why)));
        }
    }

    /// The highest position that `quorum.acks` standbys have flushed. An empty quorum acknowledges everything.
    fn acknowledged(&self, quorum: &Quorum) -> u64 {
        let flushed = |name| self.standbys.get(name).map_or(0, |progress| progress.flushed);
        let mut positions: Vec<u64> = quorum.standbys.iter().map(flushed).collect();
        positions.sort_unstable_by(|a, b| b.cmp(a));
        match positions.is_empty() {
            true => u64::MAX,
            false => positions.get(quorum.acks.saturating_sub(1)).copied().unwrap_or(0),
        }
    }

    fn publish(&self, lsn: u64, segment: &str, now: Instant) {
        let standby = |(name, progress): (&String, &Progress)| {
            let unflushed = self.beats.iter().find(|beat| beat.lsn > progress.flushed);
            let stalled_since = unflushed.map_or(now, |beat| beat.committed).min(progress.streamed_at);
            Standby {
                name: name.clone(),
                streaming: progress.is_streaming,
                stalled_ms: now.saturating_duration_since(stalled_since).as_millis() as u64,
                flush_lag_bytes: lsn.saturating_sub(progress.flushed),
                replay_lag_bytes: lsn.saturating_sub(progress.replayed),
                replay_lag_ms: progress.replay_lag_ms,
                slot_lost: self.lost_slots.contains(name),
            }
        };
        self.member.edit_report(|report| {
            // Check the role, because this task ends a moment after the member stops being the primary.
            if report.role() == MemberRole::Primary {
                report.standbys = self.standbys.iter().map(standby).collect();
                report.timeline = Segment::parse(segment).map_or(0, |segment| segment.timeline);
                (report.lsn, report.quorum_revision) = (lsn, self.confirmed);
            }
        });
    }
}
