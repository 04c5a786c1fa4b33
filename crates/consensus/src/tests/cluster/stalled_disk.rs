//! A leader whose disk stalls transfers leadership.

use std::time::Duration;

use rustix::fs::{CWD, Mode, mkfifoat};

use super::Cluster;

/// Longer than any test waits.
const STANDSTILL: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_while_preallocation_is_blocked() {
    let cluster = Cluster::of_three(1_000).await;
    let leader = cluster.leader().await;
    // The monitor opens the newest log file to preallocate. Opening a FIFO for writing blocks, like a stalled disk.
    let last = cluster.folder(leader).join("wal/~.wal");
    mkfifoat(CWD, &last, Mode::RUSR | Mode::WUSR).unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster
        .wait_until(leader, |node| {
            (0..3).for_each(|_| node.disk().flushed(STANDSTILL));
            !node.is_leader()
        })
        .await;
}
