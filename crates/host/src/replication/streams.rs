//! Carries change streams across a change of primary. If that fails, a stream loses its slot and has a gap.
//!
//! ```text
//! old primary   catch up ─► reject tenants ─► drain ─► write the record ─► shut down
//! new primary   read the record ─► create the slots ─► delete the record ─► admit tenants
//! ```
//! A stream is drained once its sink has received every change. The record (`Record`) lists the slots of the drained
//! streams. It is stored in a PostgreSQL catalog, so it reaches the standbys through the WAL. The record is deleted
//! before any tenant can write again. So if a member finds the record, no tenant has committed since the drain, and a
//! newly created slot misses no change.
//!
//! On PostgreSQL 17 and later the new primary usually has copies of the slots already; see `slot_sync`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reeve_database::Error;
use reeve_database::cdc::slots::PREFIX;
use reeve_database::identifiers::literal;
use reeve_database::roles::REPLICATOR;
use reeve_domain::stream::cdc::readiness::FAILOVER_SLOTS_SINCE;
use serde::{Deserialize, Serialize};
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::member::{Member, RETRY_PAUSE};
use super::saved::Stage;
use crate::mode::Mode;
use crate::stream_cleanup;

const POLL: Duration = Duration::from_millis(10);
/// How long streams get to catch up while the primary still serves tenants. The wait ends early if no stream advances
/// for `STALL_MAX`.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);
const STALL_MAX: Duration = Duration::from_secs(10);
/// The timeout for each phase while tenants are rejected: ending their sessions, the drain, and recreating the slots.
const CLOSED_MAX: Duration = Duration::from_secs(10);

/// Returns an LSN that is higher than that of any commit so far, even an unflushed commit. The statement itself
/// commits, so the WAL is flushed up to this LSN.
const NOW: &str = "SELECT (pg_logical_emit_message(true, 'reeve', '') - '0/0')::int8";
/// Leaves out the slots in a move's copy of a database, because no stream reads them yet.
const SLOTS: &str = "SELECT slot_name::text, datoid::int8, (confirmed_flush_lsn - '0/0')::int8 \
    FROM pg_replication_slots \
    WHERE starts_with(slot_name, $1) AND NOT temporary AND confirmed_flush_lsn IS NOT NULL AND wal_status <> 'lost' \
        AND database !~ '_new_[0-9a-f]{16}$'";
const TIMELINE: &str = "SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int8";
const RECORD: &str = "SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE rolname = $1";
const SLOTLESS_DATABASE: &str = "SELECT datname::text FROM pg_database WHERE oid::int8 = $2 \
    AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)";
const CREATE: &str = "SELECT lsn::text FROM pg_create_logical_replication_slot($1, 'pgoutput')";
const CREATE_FOR_FAILOVER: &str =
    "SELECT lsn::text FROM pg_create_logical_replication_slot($1, 'pgoutput', failover => true)";
const DROP_INVALID: &str = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
    WHERE slot_name = $1 AND wal_status = 'lost'";
const END_CREATIONS: &str = "SELECT count(pg_terminate_backend(active_pid)) FROM pg_replication_slots \
    WHERE starts_with(slot_name, $1) AND NOT temporary AND confirmed_flush_lsn IS NULL";

/// The OID of each slot's database, by the slot's name.
pub(super) type Slots = BTreeMap<String, i64>;

/// Lists the slots whose sinks have received every change. It is stored as the comment on the replication role.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    epoch: u64,
    timeline: i64,
    slots: Slots,
}

impl Record {
    /// Whether the record is still valid.
    ///
    /// A forced failover invalidates the record, since sinks may have changes that this member lacks. The record is
    /// also invalid if more than one timeline has begun since it was written. This member's own promotion explains
    /// only one timeline. Another must come from a recovery, or from a promotion by an older agent that does not
    /// delete the record.
    fn holds(&self, forced_epoch: u64, timeline: i64) -> bool {
        self.epoch >= forced_epoch && (self.timeline..=self.timeline + 1).contains(&timeline)
    }
}

/// While this value exists, streams keep sending changes, although tenants are rejected.
struct Draining<'a>(&'a AtomicBool);

impl Drop for Draining<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl Member {
    /// Watches the registry's answers, and updates PostgreSQL's settings when the group gains or loses change streams.
    pub(super) async fn follow_wal_level(self: Arc<Member>) {
        let mut answers = self.answers.subscribe();
        loop {
            let answer = answers.borrow_and_update().clone();
            if let Some(topology) = answer.map(|answer| answer.topology) {
                let has_new_streams = &self.host.streams().has_new_streams;
                has_new_streams.store(topology.has_new_streams, Ordering::SeqCst);
                self.note("wal_level", self.host.config_files().set_has_streams(topology.has_streams).await);
            }
            // The sender lives as long as `self`.
            let _ = answers.changed().await;
        }
    }

    /// Drains the streams before a restart that hands the group to another member.
    pub(super) async fn drain_on_request(&self) -> Infallible {
        let request = &self.host.streams().drain_request;
        loop {
            // The sender lives as long as the instance.
            let _ = request.subscribe().wait_for(|is_requested| *is_requested).await;
            self.drain_streams(self.catch_up_streams().await).await;
            request.send_replace(false);
        }
    }

    /// Waits for streams to catch up, and returns the slots that caught up. Tenants are still served meanwhile, so the
    /// wait for a dead sink does not affect them.
    pub(super) async fn catch_up_streams(&self) -> Slots {
        if self.host.tuning().logical_slots_on_disk().is_empty() {
            return Slots::new();
        }
        let caught_up = async {
            let mut session = self.local_session().await?;
            wait_for_slots(&mut session, None, CATCH_UP_MAX).await
        };
        caught_up.await.unwrap_or_else(|error| {
            warn!(%error, "the change streams cannot be drained");
            Slots::new()
        })
    }

    /// Rejects tenants, waits for these slots' sinks, and writes the record. Does nothing if there are no slots.
    /// The caller must shut PostgreSQL down afterwards.
    pub(super) async fn drain_streams(&self, slots: Slots) {
        let is_open = self.host.mode() == Mode::Primary && self.store.get().stage == Stage::Open;
        if slots.is_empty() || !is_open {
            return;
        }
        match self.close_and_drain(&slots).await {
            Ok(count) => info!(
                count,
                "finished draining the change streams; any stream that did not catch up will have a gap"
            ),
            Err(error) => warn!(%error, "the change streams were not drained, and will have a gap"),
        }
    }

    async fn close_and_drain(&self, slots: &Slots) -> Result<usize, Error> {
        // Go back to `Stage::Promoted`. If the agent restarts in that stage, it deletes the record before it admits
        // tenants.
        self.store.update(|saved| saved.stage = Stage::Promoted).await?;
        let draining = Draining(&self.host.streams().is_draining);
        draining.0.store(true, Ordering::SeqCst);
        self.status.send_modify(|status| status.is_open = false);
        self.host.set_mode(Mode::Closed).await?;
        let mut session = self.local_session().await?;
        let ended = timeout(CLOSED_MAX, self.host.postmaster().end_client_sessions(&mut session)).await;
        ended.map_err(|_| Error::retry("SESSIONS", "tenants' sessions do not terminate"))??;
        let record = Record {
            epoch: self.topology().epoch,
            slots: wait_for_slots(&mut session, Some(slots), CLOSED_MAX).await?,
            timeline: sqlx::query_scalar(TIMELINE).fetch_one(&mut session).await?,
        };
        let text = serde_json::to_string(&record).map_err(std::io::Error::from)?;
        write_record(&mut session, &literal(&text)).await?;
        Ok(record.slots.len())
    }

    /// Recreates the recorded slots. Call before tenants are admitted.
    /// If a slot cannot be created, its stream has a gap.
    pub(super) async fn take_over_streams(&self) -> Result<(), Error> {
        *self.host.streams().registered.lock() = None;
        let topology = self.topology();
        self.drop_slots_if_forced().await?;
        let mut session = self.local_session().await?;
        let text = sqlx::query_scalar::<_, Option<String>>(RECORD).bind(REPLICATOR);
        let text = text.fetch_optional(&mut session).await?.flatten();
        let Some(record) = text.and_then(|text| serde_json::from_str::<Record>(&text).ok()) else {
            return Ok(());
        };
        let timeline: i64 = sqlx::query_scalar(TIMELINE).fetch_one(&mut session).await?;
        let (holds, until) = (record.holds(topology.forced_epoch, timeline), Instant::now() + CLOSED_MAX);
        for (slot, oid) in &record.slots {
            if !holds || Instant::now() > until {
                break;
            }
            if let Err(error) = self.create_slot(&mut session, slot, *oid).await {
                warn!(slot, %error, "a change stream's slot was not created, so the stream will have a gap");
            }
        }
        // Cancel unfinished slot creations: a slot that is completed after tenants have written
        // would skip their changes.
        loop {
            let unfinished = sqlx::query_scalar::<_, i64>(END_CREATIONS).bind(PREFIX);
            if unfinished.fetch_one(&mut session).await? == 0 {
                return write_record(&mut session, "NULL").await;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Drops the streams' slots after a forced failover, because sinks may have changes that this member lacks.
    pub(super) async fn drop_slots_if_forced(&self) -> Result<(), Error> {
        let topology = self.topology();
        match topology.forced_epoch == topology.epoch {
            true => stream_cleanup::drop_slots(&self.host, None).await,
            false => Ok(()),
        }
    }

    /// Creates a stream's slot, unless a usable copy of the former primary's slot exists.
    async fn create_slot(&self, session: &mut PgConnection, slot: &str, oid: i64) -> Result<(), Error> {
        sqlx::query(DROP_INVALID).bind(slot).execute(&mut *session).await?;
        let database = sqlx::query_scalar::<_, String>(SLOTLESS_DATABASE).bind(slot).bind(oid);
        if let Some(database) = database.fetch_optional(session).await? {
            let mut inside = self.host.server().control(&database).await?;
            let limit = sqlx::query("SET statement_timeout = '10s'");
            limit.execute(&mut inside).await?;
            let create = match self.host.installation().data_version() >= FAILOVER_SLOTS_SINCE {
                true => CREATE_FOR_FAILOVER,
                false => CREATE,
            };
            sqlx::query(create).bind(slot).execute(&mut inside).await?;
        }
        Ok(())
    }

    /// Drops the streams' slots. Call this before following another member. Copies of the current primary's slots are
    /// kept, except after a forced failover.
    ///
    /// If a former primary kept its slots, they would retain WAL for ever. And if that member were promoted again, the
    /// streams would resume from these outdated slots without reporting a gap.
    pub(super) async fn drop_stream_slots(&self) -> Result<(), Error> {
        if self.stream_slots_on_disk().is_empty() {
            return Ok(());
        }
        let saved = self.store.get();
        let may_have_copies = self.host.installation().data_version() >= FAILOVER_SLOTS_SINCE;
        let was_forced = saved.topology.forced_epoch > saved.wal_epoch;
        match self.host.postmaster().is_ready() {
            // A running standby refuses to drop a copied slot. So stop it, and remove the slots from the disk below.
            true if may_have_copies && was_forced => self.stop_standby().await?,
            true => return stream_cleanup::drop_slots(&self.host, None).await,
            // Once PostgreSQL runs, `slot_sync` drops the slots that are not copies.
            false if may_have_copies && !was_forced => return Ok(()),
            false => self.host.postmaster().kill().await?,
        }
        let folder = self.host.settings().data_dir.join("pg_replslot");
        // List the slots again, because the shutdown has removed the temporary ones.
        for slot in self.stream_slots_on_disk() {
            // Drop the slot with an atomic rename, as PostgreSQL does. PostgreSQL would fail to start with a
            // half-deleted slot, whereas it simply deletes a `.tmp` folder.
            reeve_storage::files::rename(&folder.join(&slot), &folder.join(format!("{slot}.tmp")))?;
        }
        Ok(())
    }

    pub(super) fn stream_slots_on_disk(&self) -> Vec<String> {
        let mut slots = self.host.tuning().logical_slots_on_disk();
        slots.retain(|slot| slot.starts_with(PREFIX));
        slots
    }

    /// A session whose commits wait for no standby.
    async fn local_session(&self) -> Result<PgConnection, Error> {
        let mut session = self.host.server().control("postgres").await?;
        let local = sqlx::query("SET synchronous_commit = local");
        local.execute(&mut session).await?;
        Ok(session)
    }
}

/// Waits up to `limit` for sinks to receive everything committed so far, and returns the slots that caught up.
/// If `only` is given, all other slots are ignored.
async fn wait_for_slots(
    session: &mut PgConnection,
    only: Option<&Slots>,
    limit: Duration,
) -> Result<Slots, Error> {
    let lsn: i64 = sqlx::query_scalar(NOW).fetch_one(&mut *session).await?;
    let began = Instant::now();
    let (mut behind, mut advanced_at) = (BTreeMap::new(), began);
    loop {
        let rows = sqlx::query_as(SLOTS).bind(PREFIX);
        let mut rows: Vec<(String, i64, i64)> = rows.fetch_all(&mut *session).await?;
        rows.retain(|(slot, ..)| only.is_none_or(|only| only.contains_key(slot)));
        let (done, waiting): (Vec<_>, Vec<_>) = rows.into_iter().partition(|row| row.2 >= lsn);
        let waiting: BTreeMap<String, i64> = waiting.into_iter().map(|(slot, _, at)| (slot, at)).collect();
        if waiting != behind {
            (behind, advanced_at) = (waiting, Instant::now());
        }
        if behind.is_empty() || began.elapsed() > limit || advanced_at.elapsed() > STALL_MAX {
            return Ok(done.into_iter().map(|(slot, oid, _)| (slot, oid)).collect());
        }
        sleep(POLL).await;
    }
}

async fn write_record(session: &mut PgConnection, value: &str) -> Result<(), Error> {
    let comment = format!("COMMENT ON ROLE {REPLICATOR} IS {value}");
    sqlx::raw_sql(AssertSqlSafe(comment)).execute(session).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_valid_only_for_the_next_primary_and_not_after_a_forced_failover() {
        let record = Record { epoch: 5, timeline: 3, slots: Slots::new() };
        for (forced_epoch, timeline, expected) in
            [(0, 4, true), (0, 3, true), (5, 4, true), (6, 4, false), (0, 5, false), (0, 2, false)]
        {
            assert_eq!(record.holds(forced_epoch, timeline), expected, "{forced_epoch} {timeline}");
        }
    }
}
