//! Copies the change streams' slots to a standby, so that they survive a failover. Needs PostgreSQL 17 or later.
//!
//! PostgreSQL's slot sync worker does the copying. A copy is never ahead of its original, so it has missed no change.
//! The agent leaves `synchronized_standby_slots` empty, because streams would have to wait for every standby that the
//! setting lists. The setting is not needed: streams already send only changes that the quorum has flushed.

use std::time::Duration;

use reeve_database::Error;
use reeve_database::cdc::slots::PREFIX;
use reeve_domain::stream::cdc::readiness::FAILOVER_SLOTS_SINCE;
use rustix::process::{Pid, Signal, kill_process};
use sqlx::PgConnection;
use tokio::time::{Instant, timeout};

use crate::replication::member::Member;
use crate::replication::topology::Phase;

const PERIOD: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns four columns: whether the settings allow slot sync, the names of the usable copies, whether any copy is
/// still temporary, and the worker's pid. The query treats an unset `hot_standby_feedback` as on, because the agent
/// will turn it on.
const STATE: &str = "SELECT current_setting('wal_level') = 'logical' AND EXISTS (SELECT FROM pg_settings \
        WHERE name = 'hot_standby_feedback' AND (setting = 'on' OR source = 'default')), \
    coalesce(array_agg(slot_name::text) FILTER (WHERE NOT temporary AND invalidation_reason IS NULL), '{}'), \
    coalesce(bool_or(temporary), false), \
    (SELECT min(pid) FROM pg_stat_get_activity(NULL) WHERE backend_type = 'slotsync worker') \
    FROM pg_replication_slots WHERE synced AND starts_with(slot_name, $1)";
/// Drops stream slots that are not copies. The worker fails if such a slot has the same name as a slot on the primary.
const DROP_OWN: &str = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
    WHERE starts_with(slot_name, $1) AND NOT synced AND NOT temporary";

/// Watches the slot copies on one standby, and reports them to the registry.
pub(super) struct SlotSync<'a> {
    member: &'a Member,
    checked_at: Option<Instant>,
}

impl Member {
    /// Whether to run the slot sync worker while following a primary.
    ///
    /// The worker stays off if its requirements are unmet, since PostgreSQL would log an error for each connection. It
    /// also stays off during a promotion, because it could copy slots that a forced failover has invalidated.
    pub(in crate::replication) fn syncs_slots(&self) -> bool {
        let is_blocked = self.memory.lock().cannot_sync_slots;
        !is_blocked && self.store.get().topology.phase != Phase::Promoting && self.has_slots_to_sync()
    }

    /// Whether the group has change streams, or this standby has leftover copies of slots. Only the slot sync worker
    /// can drop a copy, so the worker must run until the last copy is gone.
    fn has_slots_to_sync(&self) -> bool {
        (self.host.tuning().has_streams() || !self.stream_slots_on_disk().is_empty())
            && self.host.installation().data_version() >= FAILOVER_SLOTS_SINCE
    }
}

impl<'a> SlotSync<'a> {
    pub(super) fn new(member: &'a Member) -> SlotSync<'a> {
        SlotSync { member, checked_at: None }
    }

    /// Call after each probe. `follows` is whether the standby has an upstream.
    pub(super) async fn run(&mut self, session: &mut PgConnection, follows: bool) {
        if self.checked_at.is_some_and(|at| at.elapsed() < PERIOD) {
            return;
        }
        self.checked_at = Some(Instant::now());
        let checked = timeout(QUERY_TIMEOUT, self.check(session, follows)).await;
        let checked = checked.unwrap_or_else(|_| Err(Error::retry("SILENT", "PostgreSQL does not answer")));
        let slots = self.member.note("slot sync", checked).unwrap_or_default();
        self.member.edit_report(|report| report.synced_slots = slots);
    }

    /// Returns the usable copies.
    async fn check(&self, session: &mut PgConnection, follows: bool) -> Result<Vec<String>, Error> {
        if !self.member.has_slots_to_sync() {
            return Ok(Vec::new());
        }
        if follows {
            sqlx::query(DROP_OWN).bind(PREFIX).execute(&mut *session).await?;
        }
        let (can_sync, usable, has_temporary, worker): (bool, Vec<String>, bool, Option<i32>) =
            sqlx::query_as(STATE).bind(PREFIX).fetch_one(&mut *session).await?;
        self.member.memory.lock().cannot_sync_slots = !can_sync;
        match worker {
            // Terminate the worker, because a reload may not stop it. A worker that is waiting for a frozen primary
            // does not reload its settings, and would delay a promotion.
            Some(pid) if !follows => {
                let end = sqlx::query("SELECT pg_terminate_backend($1)").bind(pid);
                end.execute(session).await?;
            }
            // Wake the worker, which otherwise sleeps for up to 30 s while a copy is temporary. Ignore a failure,
            // because the worker may have exited.
            Some(pid) if has_temporary => {
                let _ = Pid::from_raw(pid).map(|pid| kill_process(pid, Signal::HUP));
            }
            _ => {}
        }
        Ok(usable)
    }
}
