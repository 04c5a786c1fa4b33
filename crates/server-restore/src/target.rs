//! Creates the folder that a server is restored into, and runs programs as the folder's owner.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use reeve_storage::backup::pgbackrest::{self, CONFIG_FILE, GOOGLE_KEY_FILE, absolute, damage};
use tokio::process::Command;

use crate::error::{Error, failed, summary};

/// The maximum length of the folder's path. PostgreSQL's socket is created in the folder, and the socket's path must
/// fit into a Unix socket address.
const OUT_BYTES_MAX: usize = 90;

/// The new folder and its owner.
pub struct Target {
    pub(crate) folder: PathBuf,
    /// The owner's user id and group id. `None` means that the user of this process owns the folder.
    owner: Option<(u32, u32)>,
}

impl Target {
    /// Creates the folder. If this process runs as root, the folder belongs to the user `run_as`.
    pub fn create(out: &Path, run_as: &str) -> Result<Target, Error> {
        let folder = absolute(out).map_err(failed)?;
        let text = folder.to_str().unwrap_or("\n");
        if text.len() > OUT_BYTES_MAX || text.contains(|c: char| c.is_control() || "\",".contains(c)) {
            return Err(Error::UnfitPath { bytes_max: OUT_BYTES_MAX });
        }
        let owner = rustix::process::geteuid().is_root().then(|| user(run_as)).transpose()?;
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&folder)
            .map_err(|source| Error::NotCreated { folder: text.to_owned(), source })?;
        let target = Target { folder, owner };
        target.give(&target.folder)?;
        Ok(target)
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Whether the folder belongs to `run_as`, and not to the user of this process.
    pub fn is_given_away(&self) -> bool {
        self.owner.is_some()
    }

    /// Removes pgBackRest's configuration. If the server was not restored, also removes the whole folder.
    pub fn clean_up(self, is_restored: bool) {
        // The configuration holds the passphrase and the bucket's keys.
        let _ = fs::remove_file(self.folder.join(CONFIG_FILE));
        let _ = fs::remove_file(self.folder.join(GOOGLE_KEY_FILE));
        if !is_restored {
            // The folder is safe to remove, because `Target::create` made it. A partial restore is of no use.
            let _ = fs::remove_dir_all(&self.folder);
        }
    }

    pub(crate) async fn pgbackrest(&self, args: &[String]) -> Result<String, Error> {
        let mut command = self.command(Path::new("pgbackrest"));
        command.args(pgbackrest::options(&self.folder, "off").map_err(failed)?);
        let output = command.args(args).output().await.map_err(Error::NoPgbackrest)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let is_restore = args.first().is_some_and(|name| name == "restore");
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false if is_restore && damage::is_damage(output.status.code(), &errors) => {
                Err(Error::Damaged(summary(&errors)))
            }
            false => Err(failed(summary(&errors))),
        }
    }

    /// A command that runs as the folder's owner, without configuration from this process's environment.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        pgbackrest::clear_environment(&mut command);
        if let Some((uid, gid)) = self.owner {
            command.uid(uid).gid(gid);
        }
        command.current_dir("/").env("LC_ALL", "C.UTF-8").stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        let path = self.folder.join(name);
        let file = reeve_storage::files::AtomicWrite::new(&path).owner(self.owner);
        file.write(text.as_bytes()).map_err(failed)
    }

    fn give(&self, path: &Path) -> Result<(), Error> {
        let (uid, gid) = self.owner.unzip();
        chown(path, uid, gid).map_err(failed)
    }
}

/// Looks up a user's uid and gid. Rejects root, because PostgreSQL refuses to run as root.
fn user(name: &str) -> Result<(u32, u32), Error> {
    let users = fs::read_to_string("/etc/passwd").map_err(failed)?;
    let ids = users.lines().find_map(|line| {
        let mut fields = line.strip_prefix(name)?.strip_prefix(':')?.split(':').skip(1);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    });
    ids.filter(|(uid, _)| *uid != 0).ok_or_else(|| Error::UnfitUser(name.to_owned()))
}
