//! The folder next to the data directory, in which the agent keeps keys, clones and scratch servers.

use std::fs;
use std::path::{Path, PathBuf};

use reeve_database::Error;

use super::Installation;

/// A file whose presence shows that the agent created the work folder.
const MARKER: &str = "created-by-reeve-agent";

pub(crate) const SERVER_KEY: &str = "reeve_server.key";

/// The work folder of this data directory.
pub(super) fn of(data_dir: &Path) -> PathBuf {
    follow_link(data_dir).with_added_extension("reeve")
}

fn follow_link(data_dir: &Path) -> PathBuf {
    let named: PathBuf = data_dir.components().collect();
    match (fs::read_link(&named), named.parent()) {
        (Ok(target), Some(parent)) => parent.join(target).components().collect(),
        _ => named,
    }
}

impl Installation {
    /// The path of the data directory. If `postgres.data_dir` is a symbolic link, this is its target.
    pub(crate) fn real_data_dir(&self) -> PathBuf {
        follow_link(&self.settings.data_dir)
    }

    /// The folder that holds keys and unfinished clones. It is next to the data directory, so that a finished clone
    /// can replace the data directory by a rename.
    pub(crate) fn work_folder(&self) -> PathBuf {
        of(&self.settings.data_dir)
    }

    /// Whether the work folder exists and was created by the agent.
    pub(crate) fn has_work_folder(&self) -> bool {
        [MARKER, SERVER_KEY].iter().any(|name| self.work_folder().join(name).exists())
    }

    pub(crate) fn make_work_folder(&self, purpose: &str) -> Result<PathBuf, Error> {
        let folder = self.work_folder();
        if self.has_work_folder() {
            return Ok(folder);
        }
        let refuse = |why: String| {
            let message = format!("{purpose} needs the folder {}, {why}", folder.display());
            Error::retry("DATA_DIR", message)
        };
        if fs::read_dir(&folder).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(refuse("which holds files that the agent did not create; move them".to_owned()));
        }
        let made = self.owner.folder(&folder, 0o700);
        made.and_then(|()| fs::write(folder.join(MARKER), "")).map_err(|error| {
            refuse(format!("which cannot be created: {error}. Let the agent write to its parent directory"))
        })?;
        Ok(folder)
    }
}
