//! Verifies the archive, log and snapshots on disk after each start and once a day.
//!
//! This finds a flipped bit before the data is needed.
//!
//! ```text
//! archive (damaged ranges are fetched) ─► log (damage is reported) ─► snapshots (set aside and rebuilt)
//! ```

use std::time::{Duration, SystemTime};

use anyhow::Context;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::NodeContext;
use crate::archive::CheckCursor;
use crate::config::Scrub;
use crate::node::loops;

/// When a read finds damage, the archive is checked after this delay. Callers soon retry the failed read, and without
/// the delay each retry could trigger another check.
const DOUBT_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed archive check. A check can fail on a full disk, for example.
///
/// The pause is short because lookups depend on the first check. Until that check has finished, a lookup that finds
/// nothing returns an error instead of "not found", as the item may have been lost to damage.
const AGAIN: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 60_000 });

/// Scrubs regularly until `stop` is cancelled.
pub async fn run(node: NodeContext, settings: Scrub, stop: CancellationToken) {
    let bytes_per_second = settings.mb_per_s << 20;
    let rounds = async {
        node.archive.opened().await;
        loop {
            loops::begin_round();
            let archive = check_archive(&node, bytes_per_second).await;
            let every = Duration::from_millis(settings.every_ms);
            let pause = if archive.is_ok() { every } else { every.min(AGAIN) };
            let log = node.consensus.check_log(bytes_per_second).await;
            let snapshots = node.consensus.check_snapshots(bytes_per_second).await;
            match archive.and(log.map_err(Into::into)).and(snapshots.map_err(Into::into)) {
                Ok(()) => {
                    info!("scrub completed: all data on this node's disk was checked");
                    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
                    let now = now.unwrap_or_default().as_secs();
                    node.metrics.data_scrub_last.set(i64::try_from(now).unwrap_or(i64::MAX));
                }
                Err(error) => warn!(
                    error = format!("{error:#}"),
                    "scrub incomplete: some data on this node's disk could not be checked"
                ),
            }
            wait(&node, pause, bytes_per_second).await;
        }
    };
    stop.run_until_cancelled(rounds).await;
}

/// Waits for the next round. While it waits, it checks the archive whenever a read finds damage there.
async fn wait(node: &NodeContext, every: Duration, bytes_per_second: u64) {
    let again = async {
        loop {
            node.archive.damage_found().await;
            tokio::time::sleep(DOUBT_PAUSE).await;
            if let Err(error) = check_archive(node, bytes_per_second).await {
                warn!(error = format!("{error:#}"), "the archive could not be scrubbed");
            }
        }
    };
    // The loop never returns, so only the timeout ends the wait.
    let _ = tokio::time::timeout(every, again).await;
}

async fn check_archive(node: &NodeContext, bytes_per_second: u64) -> anyhow::Result<()> {
    let mut reading = CheckCursor::default();
    while !reading.is_done {
        let (archive, before) = (node.archive.clone(), reading.bytes);
        reading = loops::joined(tokio::task::spawn_blocking(move || archive.check(reading)).await)
            .context("the node is stopping")??;
        let read = reading.bytes - before;
        tokio::time::sleep(Duration::from_secs_f64(read as f64 / bytes_per_second as f64)).await;
    }
    Ok(())
}
