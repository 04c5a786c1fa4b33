//! Restarts PostgreSQL on request or after an update, in the way that this member's role requires.

use std::time::Duration;

use reeve_database::Error;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::handle::Host;
use crate::mode::Mode;

const POLL: Duration = Duration::from_millis(50);
const HANDOFF_MAX: Duration = Duration::from_secs(120);
/// A standby's limits, such as `max_connections`, must be at least as high as its primary's. So before a standby
/// restarts with a lower limit, it waits until the replayed WAL shows that the primary has lowered the limit too. It
/// waits at most this long, because the primary may never do so.
const LIMITS_WAIT_MAX: Duration = Duration::from_secs(10);

/// Restarts PostgreSQL if its programs were replaced, or if its `wal_level` is too low for change streams. Safe to
/// repeat.
pub(super) async fn restart_for_update(host: &Host) -> Result<(), Error> {
    let _guard = host.supervisor().lifecycle_lock.lock().await;
    if host.postmaster().is_stopping() || host.mode() == Mode::Closed {
        return Ok(());
    }
    if host.postmaster().has_new_programs(host.leads_standbys()).await {
        info!("restarting PostgreSQL, because its programs were replaced");
    } else if awaits_logical_wal(host).await? {
        info!("restarting PostgreSQL, because change streams need wal_level = logical");
    } else {
        return Ok(());
    }
    // A primary restarts in place, that is, without a failover. The registry requests this restart only if no standby
    // can take over, or if there are unlogged tables. Otherwise it orders a switchover.
    end_postmaster(host, host.leads_standbys()).await?;
    host.supervisor().bring_up().await
}

/// Ends the postmaster for a restart that a person asked for.
pub(super) async fn end_postmaster_on_request(host: &Host) -> Result<(), Error> {
    if host.mode() == Mode::Standby {
        let replayed = async {
            while limits_to_lower(host).await.is_ok_and(|names| !names.is_empty()) {
                sleep(POLL * 5).await;
            }
        };
        let _ = timeout(LIMITS_WAIT_MAX, replayed).await;
    }
    // A switchover would empty unlogged tables. Even an empty one counts, because it may get rows until the shutdown.
    // And the old URLs of a taken-over server would not follow a switchover.
    let in_place = host.leads_standbys()
        && (host.installation().is_taken_over()
            || !limits_to_lower(host).await?.is_empty()
            || host.installation().has_unlogged_relations().await?);
    end_postmaster(host, in_place).await
}

/// The limits, such as `max_connections`, whose value in `pg_control` is higher than the configured one.
pub(super) async fn limits_to_lower(host: &Host) -> Result<Vec<&'static str>, Error> {
    let limits = host.tuning().limits_to_raise(&host.installation().control_file().await?);
    Ok(limits.iter().map(|limit| limit.name).collect())
}

async fn end_postmaster(host: &Host, in_place: bool) -> Result<(), Error> {
    // Clients cannot connect during the shutdown checkpoint. Shorten that checkpoint by running another one first. A
    // failure here does no harm.
    let _ = sqlx::raw_sql("CHECKPOINT").execute(host.server()).await;
    if !in_place {
        drain_streams(host).await;
        return host.postmaster().shut_down().await;
    }
    // Ask the replication task to do the restart. If this function stopped PostgreSQL itself, the replication task
    // would treat the shutdown as a failure of the primary.
    let (running, request) = (host.postmaster().identity(), &host.tuning().in_place_request);
    request.send_replace(true);
    let ended = async {
        while host.postmaster().identity() == running {
            sleep(POLL).await;
        }
    };
    let ended = timeout(HANDOFF_MAX, ended).await;
    request.send_replace(false);
    ended.map_err(|_| Error::retry("STOP", "PostgreSQL did not stop in time"))
}

/// Asks the replication task to drain the change streams, if another member will take over.
async fn drain_streams(host: &Host) {
    if host.leads_standbys() && !host.tuning().logical_slots_on_disk().is_empty() {
        let request = &host.streams().drain_request;
        request.send_replace(true);
        let mut answer = request.subscribe();
        // Continue with the restart even after a timeout. The streams then have a gap.
        let _ = timeout(HANDOFF_MAX, answer.wait_for(|is_requested| !*is_requested)).await;
        request.send_replace(false);
    }
}

/// Whether this server needs a restart to raise its `wal_level`.
async fn awaits_logical_wal(host: &Host) -> Result<bool, Error> {
    let is_lower = sqlx::query_scalar("SELECT current_setting('wal_level') <> 'logical'");
    Ok(host.tuning().wants_logical_wal() && is_lower.fetch_one(host.server()).await?)
}
