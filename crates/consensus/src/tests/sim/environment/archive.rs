//! Simulates a node's archive (its copy of the audit log). The archive is either complete, or has a gap that another
//! node can fill.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::Revision;

use super::runtime::time::sleep;
use crate::tests::sim::cluster::{SimCluster, drawn};

/// A node's archive, which survives the node's crashes.
#[derive(Clone, Default)]
pub struct SimArchive(Arc<Mutex<ArchiveState>>);

#[derive(Default)]
struct ArchiveState {
    last: Revision,
    has_hole: bool,
}

impl SimArchive {
    pub fn applied(&self, revision: Revision) {
        let mut kept = self.0.lock();
        kept.last = kept.last.max(revision);
    }

    /// Records that the node installed a snapshot. The changes that the snapshot skips become a gap in the archive.
    pub fn installed(&self, revision: Revision) {
        let mut kept = self.0.lock();
        kept.has_hole |= revision > kept.last;
        kept.last = kept.last.max(revision);
    }

    pub fn lose(&self) {
        self.0.lock().has_hole = true;
    }

    pub fn is_complete(&self) -> bool {
        !self.0.lock().has_hole
    }

    fn fill(&self) {
        self.0.lock().has_hole = false;
    }
}

/// Periodically fills the gap in a node's archive, provided that another running node has a complete archive.
pub async fn keep_whole(world: SimCluster, node: u64) {
    loop {
        sleep(Duration::from_millis(drawn(200..2_500))).await;
        let Some(own) = world.sim_archive(node) else {
            return;
        };
        let others = world.running().into_iter().filter(|other| *other != node);
        let mut archives = others.filter_map(|other| world.sim_archive(other));
        if !own.is_complete() && archives.any(|sim_archive| sim_archive.is_complete()) {
            own.fill();
        }
    }
}
