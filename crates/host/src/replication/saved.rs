//! The replication state that survives a restart of the agent. It is kept in `replication.json`, in the agent's data
//! directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::topology::Topology;
use crate::disk;

const FILE: &str = "replication.json";
const FORMAT: u32 = 1;
/// The format on a taken-over server. An earlier release must refuse the file, or it would run the server as its own.
const TAKEN_OVER_FORMAT: u32 = 2;

/// The saved state. The default value describes the only member of a group, and is not written to the file. So a
/// missing file was either lost or never needed. The `startup` module finds out which.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    format: u32,
    /// The agent has just joined or has lost this file, and does not know its role yet.
    pub is_undecided: bool,
    pub has_had_standbys: bool,
    pub topology: Topology,
    /// The last epoch in which this member was the primary, or followed the primary.
    pub wal_epoch: u64,
    pub stage: Stage,
    pub data: Data,
    /// The revision of the last `reinit` request (a request for a new clone) that this member has carried out.
    pub reinit_done: u64,
    pub diverged: Option<DivergedWal>,
}

/// PostgreSQL's progress from standby to a primary that admits tenants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// PostgreSQL is stopped, or runs as a standby.
    Passive,
    /// The promotion may have begun. Tenants are rejected.
    Promoted,
    #[default]
    Open,
}

/// The condition of PostgreSQL's data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Data {
    #[default]
    Intact,
    /// A clone or rewind has begun. PostgreSQL must not be started on this directory.
    Incomplete,
    /// The directory was rewound. PostgreSQL has not yet replayed enough WAL to make it consistent.
    Rewound,
    /// The member's WAL has diverged from its primary's WAL, so the member must be cloned again. The field is the
    /// highest LSN that the member may have acknowledged to the primary.
    Diverged(u64),
}

/// WAL that a new primary never received, and where it is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DivergedWal {
    pub path: PathBuf,
    pub timeline: u32,
    pub from_lsn: u64,
    pub bytes: u64,
    /// The number of commits in this WAL. `None` if they were not counted.
    #[serde(default)]
    pub commits: Option<u64>,
}

/// The saved state in memory, and the path of its file. Readers see a change only once it is on disk.
#[derive(Clone)]
pub(super) struct Store {
    path: Arc<Mutex<PathBuf>>,
    current: watch::Sender<Arc<Saved>>,
}

impl Store {
    pub(super) fn open(folder: &Path) -> io::Result<Store> {
        let path = folder.join(FILE);
        let saved: Saved = disk::read_state(&path, Some(TAKEN_OVER_FORMAT))?.unwrap_or_default();
        Ok(Store { path: Arc::new(Mutex::new(path)), current: watch::Sender::new(Arc::new(saved)) })
    }

    pub(super) fn get(&self) -> Arc<Saved> {
        self.current.borrow().clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<Arc<Saved>> {
        self.current.subscribe()
    }

    pub(super) async fn update(&self, change: impl FnOnce(&mut Saved) + Send + 'static) -> io::Result<()> {
        let store = self.clone();
        tokio::task::spawn_blocking(move || store.write(change)).await?
    }

    /// Waits for any unfinished write. An update continues to write even after its caller is cancelled.
    pub(super) async fn settle(&self) {
        // Nothing changes, so nothing can fail.
        let _ = self.update(|_| {}).await;
    }

    fn write(&self, change: impl FnOnce(&mut Saved)) -> io::Result<()> {
        let path = self.path.lock();
        let mut next = Saved::clone(&self.get());
        change(&mut next);
        if next == *self.get() {
            return Ok(());
        }
        next.has_had_standbys |= !next.topology.is_single_member();
        let is_taken_over = next.topology.claim.is_some();
        // Any other group that never had a standby writes no file, and so needs no disk space for it.
        if next.has_had_standbys || next.is_undecided || is_taken_over {
            next.format = if is_taken_over { TAKEN_OVER_FORMAT } else { FORMAT };
            disk::write_durably(&path, &serde_json::to_vec_pretty(&next)?)?;
        } else if self.get().is_undecided {
            std::fs::remove_file(&*path)?;
        }
        self.current.send_replace(Arc::new(next));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::installation::inherited::Claim;
    use crate::release_data;
    use crate::replication::topology::Phase;

    #[tokio::test]
    async fn the_file_exists_once_the_group_has_had_standbys() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path()).unwrap();
        store.update(|saved| saved.topology.epoch = 3).await.unwrap();
        assert!(!folder.path().join(FILE).exists());
        for phase in [Phase::Electing, Phase::Steady] {
            store.update(move |saved| saved.topology.phase = phase).await.unwrap();
            assert_eq!(Store::open(folder.path()).unwrap().get(), store.get());
        }
    }

    #[tokio::test]
    async fn a_taken_over_sole_member_saves_its_claim_in_a_newer_format() {
        let folder = tempfile::tempdir().unwrap();
        let claim = Claim { cluster_id: "c".to_owned(), group: "g".to_owned() };
        let store = Store::open(folder.path()).unwrap();
        store.update(|saved| saved.topology.claim = Some(claim)).await.unwrap();
        assert!(Store::open(folder.path()).unwrap().get().topology.claim.is_some());
        assert!(disk::read_state::<Saved>(&folder.path().join(FILE), Some(FORMAT)).is_err());
    }

    #[test]
    fn files_written_by_earlier_releases_open() {
        let expected =
            [(1, ["vn-2", "vn-3"]), (2, ["vn-1", "vn-2"]), (2, ["vn-1", "vn-2"]), (2, ["vn-1", "vn-2"])];
        for (release, (wal_epoch, standbys)) in release_data::RELEASES.into_iter().zip(expected) {
            let folder = release_data::agent_folder(release, "vn-2");
            let saved = Store::open(folder.path()).unwrap().get();
            assert_eq!((saved.stage, saved.wal_epoch, saved.topology.epoch), (Stage::Passive, wal_epoch, 2));
            assert_eq!(saved.topology.quorum.standbys, standbys);
        }
    }
}
