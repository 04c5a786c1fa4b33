//! Fences a standby whose WAL has diverged from its primary's history, for example through a manual promotion. The
//! standby is then cloned again.

use std::time::Duration;

use reeve_database::Error;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::mode::Mode;
use crate::replication::member::Member;
use crate::replication::saved::{Data, Saved};
use crate::replication::timeline::History;

pub(in crate::replication) const LEFT_HISTORY: &str =
    "it was promoted by hand, or has otherwise left the primary's history";
/// Used when the point of divergence is unknown. The value is the highest LSN, because there is then no known limit to
/// the WAL that the standby has acknowledged.
const UNKNOWN: u64 = u64::MAX;
/// How long to wait for recovery to end. A promotion removes `standby.signal` a moment before recovery ends.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a promoted standby is killed. It lets the command that promoted the standby get its response.
/// Tenants are already refused during the delay.
const ANSWER_DELAY: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(10);

const END_OF_RECOVERY: &str = "SELECT (greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')::int8 \
    WHERE NOT pg_is_in_recovery()";

impl Member {
    /// If this member has diverged from the primary's history, returns the highest LSN that the member may have
    /// acknowledged to the primary.
    pub(in crate::replication) fn left_history_at(&self) -> Option<u64> {
        match self.store.get().data {
            Data::Diverged(lsn) => Some(lsn),
            _ => None,
        }
    }

    /// Kills a standby that has left recovery, or may have left it since the agent last checked.
    /// `is_suspect` means that PostgreSQL has refused to run a function that works only on a standby.
    pub(super) async fn fence_if_promoted(&self, is_suspect: bool) -> Result<(), Error> {
        let has_signal = self.host.installation().has_standby_signal();
        if has_signal && !is_suspect {
            return Ok(());
        }
        let end = timeout(PROMOTION_TIMEOUT, self.end_of_recovery()).await;
        let end = end.ok().and_then(Result::ok);
        if has_signal && end.is_none() {
            return Ok(());
        }
        warn!("this standby was promoted or started by hand; stopping it");
        if self.host.set_mode(Mode::Closed).await.is_ok() && end.is_some() {
            sleep(ANSWER_DELAY).await;
        }
        self.host.postmaster().kill().await?;
        self.mark_diverged(end.flatten().unwrap_or(UNKNOWN)).await?;
        // Write `standby.signal` last. If the agent restarts before this point, the missing file still shows that
        // there was a promotion.
        Ok(self.host.installation().write_standby_signal()?)
    }

    async fn end_of_recovery(&self) -> Result<Option<u64>, Error> {
        let mut session = self.host.server().control("postgres").await?;
        loop {
            let query = sqlx::query_scalar::<_, Option<i64>>(END_OF_RECOVERY);
            if let Some(end) = query.fetch_optional(&mut session).await? {
                return Ok(end.map(i64::cast_unsigned));
            }
            sleep(POLL).await;
        }
    }

    /// Compares this standby's timeline history with the primary's history. Called when the standby does not stream.
    pub(super) async fn check_history(&self, replayed: u64) -> Result<(), Error> {
        let mut session = self.connect_to_leader().await?;
        let Some(timeline) = session.facts().await?.timeline else {
            return Ok(());
        };
        let theirs = session.history(timeline).await?;
        let own = History::of_local_wal(&self.host.settings().data_dir, replayed)?;
        if own.fork(&theirs).is_some_and(|fork| fork.lsn < replayed) {
            warn!("this standby has replayed WAL that is not in its primary's history");
            self.mark_diverged(UNKNOWN).await?;
        }
        Ok(())
    }

    async fn mark_diverged(&self, lsn: u64) -> Result<(), Error> {
        let mark = move |saved: &mut Saved| {
            if matches!(saved.data, Data::Intact | Data::Rewound) {
                saved.data = Data::Diverged(lsn);
            }
        };
        self.store.update(mark).await?;
        self.report_changed.notify_one();
        self.host.set_mode(Mode::Closed).await
    }
}
