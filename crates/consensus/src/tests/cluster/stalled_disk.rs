//! Tests that a leader transfers leadership when its disk stalls.

use std::time::Duration;

use rustix::fs::{CWD, Mode, mkfifoat};

use super::Cluster;

/// The flush duration that the test reports to the disk monitor. It is longer than any timeout in the test.
const STANDSTILL: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_while_preallocation_is_blocked() {
    let cluster = Cluster::of_three(1_000).await;
    let leader = cluster.leader().await;
    // Imitate a stalled disk with a FIFO that is named like the newest log file. The disk monitor opens that file to
    // preallocate space. The call blocks, because the FIFO has no reader.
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
