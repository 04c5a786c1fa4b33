//! The registry sends the agent orders to run steps, and each order carries its group's epoch. The fence rejects
//! orders from older epochs. It writes a group's new epoch to disk before the agent executes an order from that epoch.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use reeve_host::disk;

/// Rejects orders from older epochs.
pub struct Fence {
    path: PathBuf,
    seen: Mutex<BTreeMap<String, u64>>,
}

/// Whether an order may be obeyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochCheck {
    Accept,
    /// A newer epoch is known.
    Older {
        known: u64,
    },
}

impl Fence {
    /// Loads the fence from the agent's data folder.
    pub fn open(folder: &Path) -> io::Result<Fence> {
        let path = folder.join("fence.json");
        // If the file is lost, the next order sets the epoch again.
        let seen = disk::read_state(&path, None)?.unwrap_or_default();
        Ok(Fence { path, seen: Mutex::new(seen) })
    }

    /// Checks an order's epoch. If the epoch is new, writes it to disk before returning.
    pub fn check_epoch(&self, group: &str, epoch: u64) -> io::Result<EpochCheck> {
        let mut seen = disk::lock(&self.seen);
        let known = seen.get(group).copied().unwrap_or(0);
        if epoch < known {
            return Ok(EpochCheck::Older { known });
        }
        if epoch > known {
            let mut next = seen.clone();
            next.insert(group.to_owned(), epoch);
            disk::write_durably(&self.path, &serde_json::to_vec(&next)?)?;
            *seen = next;
        }
        Ok(EpochCheck::Accept)
    }

    /// The highest epoch that this agent has seen for each group.
    pub fn held(&self) -> BTreeMap<String, u64> {
        disk::lock(&self.seen).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_epoch_is_rejected_even_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let fence = Fence::open(folder.path()).unwrap();
        assert_eq!(fence.check_epoch("vn-1", 3).unwrap(), EpochCheck::Accept);
        assert_eq!(fence.check_epoch("vn-1", 2).unwrap(), EpochCheck::Older { known: 3 });
        assert_eq!(fence.check_epoch("eu-1", 1).unwrap(), EpochCheck::Accept);
        drop(fence);
        let fence = Fence::open(folder.path()).unwrap();
        assert_eq!(fence.check_epoch("vn-1", 2).unwrap(), EpochCheck::Older { known: 3 });
        assert_eq!(fence.check_epoch("vn-1", 3).unwrap(), EpochCheck::Accept);
        assert_eq!(fence.held().len(), 2);
    }

    #[test]
    fn the_check_fails_if_a_new_epoch_cannot_be_saved() {
        let folder = tempfile::tempdir().unwrap();
        let fence = Fence::open(folder.path()).unwrap();
        std::fs::create_dir(folder.path().join("fence.json")).unwrap();
        assert!(fence.check_epoch("vn-1", 1).is_err());
        assert!(fence.held().is_empty());
    }
}
