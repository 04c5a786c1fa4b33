//! A scrub is the daily integrity check of a node's stored data. If a scrub cannot finish, the node retries it without
//! waiting for the next day.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use reeve_domain::Revision;
use tokio_util::sync::CancellationToken;

use super::fixture::TestNode;
use crate::archive::{Archive, Cipher};
use crate::config::Scrub;
use crate::node::scrub;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Simulates a full disk: fails until `has_capacity` is set, and counts the failures.
#[derive(Default)]
struct FullDiskCipher {
    has_capacity: AtomicBool,
    refused: AtomicU32,
}

impl Cipher for FullDiskCipher {
    fn seal(&self, _: &[u8], plain: &[u8]) -> Result<Vec<u8>, String> {
        if self.has_capacity.load(Ordering::SeqCst) {
            return Ok(plain.to_vec());
        }
        self.refused.fetch_add(1, Ordering::SeqCst);
        Err("the disk is full".to_owned())
    }

    fn open(&self, _: &[u8], sealed: &[u8]) -> Result<Vec<u8>, String> {
        Ok(sealed.to_vec())
    }
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.expect(what);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_check_that_could_not_finish_is_retried_promptly() {
    let (world, folder) = (TestNode::founded().await, tempfile::tempdir().unwrap());
    let disk = Arc::new(FullDiskCipher::default());
    disk.has_capacity.store(true, Ordering::SeqCst);
    let mut node = world.node.clone();
    node.archive = Archive::open(folder.path().join("archive"), disk.clone()).unwrap();
    disk.has_capacity.store(false, Ordering::SeqCst);
    let changes = world.node.archive.changes(Revision(1), 1).unwrap();
    node.archive.write_all(changes).unwrap();
    node.archive.flush_durable().unwrap_err();

    let before = disk.refused.load(Ordering::SeqCst);
    let stop = CancellationToken::new();
    let reading = tokio::spawn(scrub::run(node.clone(), Scrub::default(), stop.clone()));
    // A single check of the archive calls the cipher twice, so more than ten failures prove that the check was retried.
    let refused = || disk.refused.load(Ordering::SeqCst) - before;
    until("the failed check was not retried", || refused() > 10).await;
    let last = || node.metrics.data_scrub_last.get();
    assert_eq!(last(), 0, "no scrub may count as complete yet");

    disk.has_capacity.store(true, Ordering::SeqCst);
    until("no scrub completed after space was freed", || last() > 0).await;
    stop.cancel();
    reading.await.unwrap();
}
