//! Locks the data directory for one process, and checks that the directory belongs to this cluster and node.

pub(crate) mod bootstrap;
pub(crate) mod recovery;
pub(crate) mod rollback_guard;
pub(crate) mod scrub;

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

/// Advice that is appended to an error when a node's data cannot be trusted.
pub(crate) const REJOIN: &str = "add it back as a new node with `reeve-registry --config FILE rejoin` \
     (docs/guides/nodes.md, \"Rejoin a damaged node\")";

const OWNER: &str = "owner.json";
pub(crate) const LOCK: &str = "lock";

/// An exclusive lock on a data directory, released on drop.
#[derive(Debug)]
pub struct DataDirLock {
    _lock: File,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DataDirOwner {
    cluster: String,
    node_id: u64,
}

/// Creates the owner file, which records the cluster and node that a new data directory belongs to. The write is
/// atomic, because a partial file would keep the node from starting.
pub(crate) fn make(path: &Path, cluster: &str, node_id: u64) -> io::Result<()> {
    let file = path.join(OWNER);
    if file.exists() {
        return Ok(());
    }
    let owner = DataDirOwner { cluster: cluster.to_owned(), node_id };
    reeve_storage::files::write(&file, &serde_json::to_vec(&owner)?)
}

/// The cluster name and the node id that the directory belongs to.
pub(crate) fn owner(path: &Path) -> io::Result<(String, u64)> {
    let file = path.join(OWNER);
    let with_context = |kind, why: &dyn std::fmt::Display| {
        let why = format!("{} is not a node's data folder: {}: {why}", path.display(), file.display());
        io::Error::new(kind, why)
    };
    let bytes = fs::read(&file).map_err(|error| with_context(error.kind(), &error))?;
    let owner: DataDirOwner =
        serde_json::from_slice(&bytes).map_err(|error| with_context(io::ErrorKind::InvalidData, &error))?;
    Ok((owner.cluster, owner.node_id))
}

impl DataDirLock {
    /// Locks the directory. Fails if it belongs to another cluster or node.
    pub(crate) fn take(path: &Path, cluster: &str, node_id: u64) -> io::Result<DataDirLock> {
        let owner = DataDirOwner { cluster: cluster.to_owned(), node_id };
        let file = path.join(OWNER);
        let bytes = match fs::read(&file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let why = format!(
                    "{} is missing: node {node_id} has lost its data, including its Raft votes; {REJOIN}",
                    file.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            Err(error) => return Err(error),
        };
        let known: DataDirOwner = serde_json::from_slice(&bytes).map_err(|error| {
            let why = format!("{} is damaged: {error}; {REJOIN}", file.display());
            io::Error::new(io::ErrorKind::InvalidData, why)
        })?;
        if known != owner {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!(
                    "{} belongs to node {} of cluster {}, not to node {node_id} of {cluster}, according to {}",
                    path.display(),
                    known.node_id,
                    known.cluster,
                    file.display()
                ),
            ));
        }
        DataDirLock::lock(path)
    }

    /// Locks the directory without checking its owner.
    pub(crate) fn lock(path: &Path) -> io::Result<DataDirLock> {
        let lock = File::create(path.join(LOCK))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            io::Error::new(
                io::ErrorKind::AddrInUse,
                format!("another process uses {}; stop it first", path.display()),
            )
        })?;
        Ok(DataDirLock { _lock: lock })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_refuses_a_second_process_and_another_node_or_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let lost = DataDirLock::take(folder.path(), "hospital", 1).unwrap_err();
        assert!(lost.to_string().contains("lost its data"), "{lost}");
        make(folder.path(), "hospital", 1).unwrap();
        make(folder.path(), "clinic", 7).unwrap();
        let taken = DataDirLock::take(folder.path(), "hospital", 1).unwrap();
        let second = DataDirLock::take(folder.path(), "hospital", 1).unwrap_err();
        assert!(second.to_string().contains("another process"), "{second}");
        drop(taken);
        let other = DataDirLock::take(folder.path(), "hospital", 2).unwrap_err();
        assert!(other.to_string().contains("belongs to node 1"), "{other}");
        assert!(DataDirLock::take(folder.path(), "clinic", 1).is_err());
        assert!(DataDirLock::take(folder.path(), "hospital", 1).is_ok());
    }
}
