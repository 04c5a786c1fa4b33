//! Makes a backup from the data directory of one stopped node, when no other node is left.
//!
//! This module works on a copy of the directory. The original may hold the only remaining data of the cluster, and
//! opening it could modify that data, because damaged files are repaired in place.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use super::save::header;
use super::{BackupError, BackupSource, Header, save};
use crate::archive::{Archive, Change, LIMIT_MAX};
use crate::keys::{KeyRing, open_or_make, saved};
use crate::node::ArchiveCipher;
use reeve_consensus::{MissingEntries, SurvivingNode, read_survivor};

/// A summary of the data found in the surviving node's folder.
pub struct ExtractReport {
    pub header: Header,
    /// Set if the node's folder was rolled back to an older copy. The value is the Raft log index that the node had
    /// reached before the rollback.
    pub rolled_back_from: Option<u64>,
    /// Entries that the node had recorded as durable, but that are missing from its log.
    pub missing: Option<MissingEntries>,
}

/// Writes a backup of everything in a surviving node's folder, including log entries that may not have been committed.
pub fn extract(data_dir: &Path, root_key: &Path, file: &Path) -> Result<ExtractReport, BackupError> {
    let root = saved::load(root_key, data_dir)?;
    let survivor = SurvivingNode::take(data_dir)?;
    if !data_dir.join("node.key").exists() {
        return Err(BackupError::file(
            &data_dir.join("node.key"),
            "it is missing, so this folder cannot be decrypted",
        ));
    }
    let work = ScratchDir::begin(file)?;
    copy_folder(data_dir, work.path())?;
    let written = write(&survivor, &root, work.path(), file);
    drop(work);
    let (header, missing) = written?;
    Ok(ExtractReport { header, rolled_back_from: survivor.rolled_back_from, missing })
}

fn write(
    survivor: &SurvivingNode,
    root: &KeyRing,
    folder: &Path,
    file: &Path,
) -> Result<(Header, Option<MissingEntries>), BackupError> {
    let sealer = open_or_make(folder, &survivor.cluster, root)?;
    let cipher = Arc::new(ArchiveCipher::new(sealer.clone()));
    let archive = Archive::open(folder.join("archive"), cipher)?;
    let on_applied = |applied| match Change::of(&applied) {
        Some(change) => archive.write(change).map_err(io::Error::other),
        None => Ok(()),
    };
    let (state, missing) = read_survivor(folder, &survivor.cluster, sealer, on_applied)?;
    if state.cluster.id.is_empty() {
        let why = "it holds no state: this node never caught up with its cluster";
        return Err(BackupError::Odd(why.to_owned()));
    }
    // The log may end with a key rotation that the node had not applied to its own key ring yet.
    if let Some(ring) =
        state.keys.ring.as_ref().filter(|ring| Some(ring.generation) > root.ring().map(|own| own.generation))
    {
        root.activate(ring)?;
    }
    archive.reach(&state)?;
    if let Some((from, to)) = archive.gap()? {
        let why = format!(
            "the audit archive of this folder lacks revisions {from} to {to}; recover from another survivor, or restore a snapshot"
        );
        return Err(BackupError::Odd(why));
    }
    let header = header(&state, survivor.node_id, SystemTime::now());
    let draft = folder.join("snapshot.part");
    let to = fs::File::create(&draft).map_err(|error| BackupError::file(&draft, error))?;
    let mut to = io::BufWriter::with_capacity(1 << 20, to);
    let copy = BackupSource {
        state: &state,
        changes: &mut |from| Ok(archive.changes(from, LIMIT_MAX)?),
        on_progress: &mut |_| {},
    };
    save(&mut to, root, &header, copy)?;
    to.flush()?;
    to.get_ref().sync_all()?;
    reeve_storage::files::rename(&draft, file)?;
    Ok((header, missing))
}

/// A temporary folder next to the output file. It is deleted on drop.
struct ScratchDir(PathBuf);

impl ScratchDir {
    fn begin(file: &Path) -> Result<ScratchDir, BackupError> {
        let path = file.with_extension("work");
        fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
        // Fail if the folder exists: it may hold the user's files, and would be deleted on drop.
        fs::create_dir(&path).map_err(|error| BackupError::file(&path, error))?;
        Ok(ScratchDir(path))
    }

    fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot delete a temporary copy of the folder; remove it");
        }
    }
}

fn copy_folder(from: &Path, to: &Path) -> Result<(), BackupError> {
    let file_error = |error: io::Error| BackupError::file(from, error);
    for entry in fs::read_dir(from).map_err(file_error)? {
        let entry = entry.map_err(file_error)?;
        let target = to.join(entry.file_name());
        if entry.file_type().map_err(file_error)?.is_dir() {
            fs::create_dir(&target).map_err(file_error)?;
            copy_folder(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target).map_err(file_error)?;
        }
    }
    Ok(())
}
