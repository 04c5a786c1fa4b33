//! Finds the OS user that PostgreSQL runs as, and creates files and directories owned by that user.

use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::{fs, io};

use reeve_database::Error;
use reeve_storage::files::AtomicWrite;

use crate::disk;

/// The OS user that PostgreSQL runs as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OsUser {
    /// The uid and gid. `None` if PostgreSQL runs as the same user as this process.
    pub(crate) ids: Option<(u32, u32)>,
    pub(crate) name: String,
}

const USER_DEFAULT: &str = "postgres";

impl OsUser {
    /// Returns the user of this process, unless that user is root. PostgreSQL refuses to run as root, so in that case
    /// this returns the user `run_as` ("postgres" by default).
    pub(crate) fn find(run_as: Option<&str>) -> Result<OsUser, Error> {
        let me = rustix::process::geteuid();
        if !me.is_root() {
            return Ok(OsUser { ids: None, name: user_of(me.as_raw())? });
        }
        let name = run_as.unwrap_or(USER_DEFAULT);
        let users = fs::read_to_string("/etc/passwd")?;
        let ids = users.lines().find_map(|line| {
            let fields: Vec<&str> = line.split(':').collect();
            (fields.first() == Some(&name))
                .then(|| Some((fields.get(2)?.parse().ok()?, fields.get(3)?.parse().ok()?)))?
        });
        match ids {
            Some((0, _)) | None => Err(Error::permanent(
                "RUN_AS",
                format!("postgres.run_as: {name} is not an unprivileged user on this machine"),
            )),
            Some(ids) => Ok(OsUser { ids: Some(ids), name: name.to_owned() }),
        }
    }

    /// The OS users that may connect over the socket as ctl_agent.
    pub(crate) fn peers(&self) -> Result<Vec<String>, Error> {
        let mut peers = vec![user_of(rustix::process::geteuid().as_raw())?, self.name.clone()];
        peers.sort();
        peers.dedup();
        Ok(peers)
    }

    /// Creates a folder that this user owns.
    pub(crate) fn folder(&self, path: &Path, mode: u32) -> io::Result<()> {
        fs::create_dir_all(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
        self.give(path)
    }

    /// Atomically replaces a file. This user owns the new file.
    pub(crate) fn file(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        // Keep the original extension in the temporary name. Otherwise `server.crt` and `server.key` would share one
        // temporary file.
        let draft = path.with_added_extension("draft");
        let write = AtomicWrite::new(path).temporary(draft).owner(self.ids);
        disk::blocking(|| write.write(bytes))
    }

    fn give(&self, path: &Path) -> io::Result<()> {
        match self.ids {
            Some((uid, gid)) => chown(path, Some(uid), Some(gid)),
            None => Ok(()),
        }
    }
}

pub(super) fn user_of(uid: u32) -> Result<String, Error> {
    let users = fs::read_to_string("/etc/passwd")?;
    let known = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let (name, id) = (fields.next()?, fields.nth(1)?);
        (id == uid.to_string()).then(|| name.to_owned())
    });
    known.ok_or_else(|| Error::permanent("RUN_AS", format!("user {uid} has no name on this machine")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_files_with_the_same_stem_can_be_written_concurrently() {
        let folder = tempfile::tempdir().unwrap();
        let owner = OsUser { ids: None, name: String::new() };
        let write = |name: &str| {
            let path = folder.path().join(name);
            for _ in 0..20 {
                owner.file(&path, name.as_bytes()).unwrap();
                assert_eq!(fs::read_to_string(&path).unwrap(), name);
            }
        };
        std::thread::scope(|scope| {
            for name in ["server.crt", "server.key"] {
                scope.spawn(move || write(name));
            }
        });
    }
}
