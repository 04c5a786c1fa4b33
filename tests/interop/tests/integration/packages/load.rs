//! Sends interleaved writes through every driver, and records the replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::until;
use serde_json::Value;
use tokio::task::JoinSet;

use super::driver::Driver;

/// The number of workers for each driver.
const WORKERS: usize = 6;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(600);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub(super) struct Tenant {
    pub(super) id: String,
    pub(super) slug: String,
    pub(super) host: String,
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) tenant: Tenant,
    pub(super) reply: Value,
}

impl Write {
    pub(super) fn failed(&self) -> bool {
        self.reply.get("error").is_some()
    }
}

pub(super) struct Load {
    stop: Arc<AtomicBool>,
    /// The number of replies from each driver.
    replies: Vec<Arc<AtomicUsize>>,
    workers: JoinSet<Result<Vec<Write>>>,
}

impl Load {
    /// Starts the workers. Each driver's workers pick tenants round-robin, so that concurrent requests go to different
    /// tenants.
    pub(super) fn start(drivers: &[Arc<Driver>], tenants: &[Tenant], hold_ms: u64) -> Load {
        let mut load = Load { stop: Arc::default(), replies: Vec::new(), workers: JoinSet::new() };
        for driver in drivers {
            let (replies, sent) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
            load.replies.push(replies.clone());
            for _ in 0..WORKERS {
                let (driver, tenants, stop) = (driver.clone(), tenants.to_vec(), load.stop.clone());
                let (replies, sent) = (replies.clone(), sent.clone());
                load.workers.spawn(async move {
                    let mut writes = Vec::new();
                    while !stop.load(Ordering::Relaxed) {
                        let tenant = tenants[sent.fetch_add(1, Ordering::Relaxed) % tenants.len()].clone();
                        let reply = driver.write(&tenant.host, hold_ms).await?;
                        let write = Write { tenant, reply };
                        if write.failed() {
                            tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                        }
                        writes.push(write);
                        replies.fetch_add(1, Ordering::Relaxed);
                    }
                    anyhow::Ok(writes)
                });
            }
        }
        load
    }

    /// Waits until each driver has sent `more` additional replies.
    pub(super) async fn advance(&mut self, more: usize) -> Result<()> {
        let counts = |replies: &[Arc<AtomicUsize>]| -> Vec<usize> {
            replies.iter().map(|count| count.load(Ordering::Relaxed)).collect()
        };
        let (replies, workers) = (&self.replies, &mut self.workers);
        let before = counts(replies);
        let progress = until("more replies", PROGRESS_TIMEOUT, async || {
            let now = counts(replies);
            let is_done = now.iter().zip(&before).all(|(now, before)| now - before >= more);
            ensure!(is_done, "{before:?} became {now:?}");
            Ok(Some(()))
        });
        tokio::select! {
            done = progress => done,
            // A worker ends early only with an error.
            Some(ended) = workers.join_next() => ended?.map(drop),
        }
    }

    /// Stops the load, and checks that no write reached another tenant's database or a standby.
    pub(super) async fn finish(mut self) -> Result<Vec<Write>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut writes = Vec::new();
        while let Some(ended) = self.workers.join_next().await {
            writes.extend(ended??);
        }
        for write in writes.iter().filter(|write| !write.failed()) {
            let is_right =
                write.reply["database"] == write.tenant.id.as_str() && write.reply["standby"] == false;
            ensure!(is_right, "a write reached the wrong database: {write:?}");
        }
        Ok(writes)
    }
}
