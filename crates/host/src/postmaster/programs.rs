//! Notices that PostgreSQL's program files were replaced under a running postmaster, as a package update does.
//!
//! The running server then loads the new libraries into its old executable. That mix can break PL/pgSQL and
//! replication.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use tracing::info;

use super::Postmaster;

/// An update counts as finished when the files have not changed for this long.
const SETTLE: Duration = Duration::from_secs(4);
/// A primary waits this long instead of `SETTLE`. So if all members are updated at once, the standbys report their new
/// programs to the registry first.
const PRIMARY_SETTLE: Duration = Duration::from_secs(8);

/// A fingerprint of the installed program files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Files {
    /// The device and inode of `postgres`.
    server: (u64, u64),
    /// The modification times of `postgres`, the bin directory and the library directory.
    modified: [Option<SystemTime>; 3],
}

/// Tracks the program files while one postmaster runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Programs {
    pid: i32,
    /// `Files::server` when this postmaster was first seen.
    first: (u64, u64),
    last: Files,
    unchanged_since: Instant,
    /// Whether the files in `last` match the data directory's major version. `None` until that has been checked.
    are_usable: Option<bool>,
}

impl Files {
    fn read(bin_dir: &Path) -> Option<Files> {
        let server = fs::metadata(bin_dir.join("postgres")).ok()?;
        let modified = |path: &str| fs::metadata(bin_dir.join(path)).ok()?.modified().ok();
        Some(Files {
            server: (server.dev(), server.ino()),
            modified: ["postgres", ".", "../lib"].map(modified),
        })
    }
}

impl Postmaster {
    /// Whether new programs of the same major version are completely installed, so that a restart would use them.
    pub(crate) async fn has_new_programs(&self, leads_standbys: bool) -> bool {
        let (Some(pid), Some(files)) = (self.pid(), Files::read(&self.installation.bin_dir)) else {
            return false;
        };
        let pid = pid.as_raw_nonzero().get();
        let known = *self.programs.lock();
        let known = known.filter(|known| known.pid == pid);
        let mut seen = known.filter(|known| known.last == files).unwrap_or(Programs {
            pid,
            first: known.map_or(files.server, |known| known.first),
            last: files,
            unchanged_since: Instant::now(),
            are_usable: None,
        });
        let settle = match leads_standbys {
            true => PRIMARY_SETTLE,
            false => SETTLE,
        };
        let is_replaced = (seen.first != files.server || runs_deleted_file(pid))
            && seen.unchanged_since.elapsed() >= settle;
        if is_replaced && seen.are_usable != Some(true) {
            let wanted = fs::read_to_string(self.installation.settings.data_dir.join("PG_VERSION"))
                .unwrap_or_default();
            let are_usable =
                self.installation.major_version().await.is_ok_and(|major| major == wanted.trim());
            if seen.are_usable.replace(are_usable) != Some(are_usable) {
                info!(are_usable, "PostgreSQL's program files were replaced");
            }
        }
        *self.programs.lock() = Some(seen);
        is_replaced && seen.are_usable == Some(true)
    }
}

/// Whether the process's executable has been deleted. This detects even an update that was installed before the agent
/// started. It works only if the agent runs as the postmaster's user, or has `CAP_SYS_PTRACE`.
fn runs_deleted_file(pid: i32) -> bool {
    fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
}
