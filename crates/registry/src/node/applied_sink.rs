//! Passes applied changes to the archive first, then to watchers.

use std::sync::Arc;

use reeve_domain::{Applied, Revision, State};
use tracing::error;

use crate::archive::{Archive, Change};
use crate::telemetry::Metrics;
use crate::watch::WatchHub;
use reeve_consensus::{AppliedSink, LatencyObserver, NotDurable};

/// Passes each applied change to the archive, the watchers and the metrics.
pub struct ChangeSink {
    pub archive: Archive,
    pub hub: WatchHub,
    pub metrics: Arc<Metrics>,
}

impl AppliedSink for ChangeSink {
    fn applied(&self, batch: &[Arc<Applied>]) {
        let changes: Vec<Change> = batch.iter().filter_map(|applied| Change::of(applied)).collect();
        let (Some(first), Some(last)) = (changes.first(), changes.last()) else {
            return;
        };
        let (count, first, last) = (changes.len() as u64, first.revision, last.revision);
        if let Err(error) = self.archive.write_all(changes) {
            // The changes are not lost, because they stay in the Raft log. The log is truncated only after a
            // snapshot, and `make_durable` prevents snapshots while the archive cannot be written.
            error!(%error, %first, %last, "cannot send applied changes to the archive");
        }
        self.metrics.audit_records.inc_by(count);
        let changed = batch.iter().filter(|applied| applied.record.is_some());
        self.hub.publish_all(changed.map(|applied| (applied.revision, applied.events.clone())));
    }

    fn installed(&self, state: &State) {
        if let Err(error) = self.archive.reach(state) {
            error!(%error, "cannot notify the archive of a snapshot");
        }
        self.hub.restart_after(state.revision);
    }

    fn make_durable(&self, _revision: Revision) -> Result<(), NotDurable> {
        // The archive's queue is ordered, so this flush covers every change up to the snapshot's revision.
        let flushed = self.archive.flush_durable();
        flushed.map_err(|error| match error.is_for_good() {
            true => NotDurable::Ever(error.into()),
            false => NotDurable::Retryable(error.into()),
        })
    }

    fn timer(&self) -> LatencyObserver {
        let metrics = self.metrics.clone();
        Arc::new(move |work, took| metrics.record_duration(work, took))
    }
}
