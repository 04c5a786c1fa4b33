//! Operating system helpers: file modes, process lookup and signals.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
pub(crate) use reeve_bootstrap::files::{write, write_secret};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

/// The unprivileged user that PostgreSQL runs as when everything else is started by root.
pub(crate) const POSTGRES_USER: &str = "postgres";

/// Whether we are root.
pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Checks that other users can traverse every parent folder, so that PostgreSQL's user can reach its data.
pub(crate) fn ensure_reachable(dir: &Path) -> Result<()> {
    for above in dir.ancestors() {
        let mode = fs::metadata(above)
            .with_context(|| format!("reading the metadata of {}", above.display()))?
            .mode();
        if mode & 0o001 == 0 {
            bail!(
                "other users cannot enter {}, and PostgreSQL runs as {POSTGRES_USER}; choose another folder",
                above.display()
            );
        }
    }
    Ok(())
}

/// Identifies a process by its id and its start time. The id alone is not enough, because ids are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessIdentity {
    pub(crate) pid: i32,
    started: u64,
}

impl ProcessIdentity {
    /// Identifies a process; `None` if it does not exist or is a zombie.
    pub(crate) fn of(pid: i32) -> Option<ProcessIdentity> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The command name may contain any character, so count the fields after its closing parenthesis.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let state = fields.next()?;
        let started = fields.nth(18)?.parse().ok()?;
        (!matches!(state, "Z" | "X")).then_some(ProcessIdentity { pid, started })
    }

    /// This process.
    pub(crate) fn own() -> Option<ProcessIdentity> {
        ProcessIdentity::of(i32::try_from(std::process::id()).ok()?)
    }

    pub(crate) fn is_alive(&self) -> bool {
        ProcessIdentity::of(self.pid).as_ref() == Some(self)
    }

    /// Sends a signal, unless the process is gone.
    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.pid).filter(|_| self.is_alive()) {
            // The process may have exited since the check, which is fine.
            kill_process(pid, signal).ok();
        }
    }

    /// Blocks until the process is gone. Returns false on timeout.
    pub(crate) fn wait_gone(&self, timeout: std::time::Duration) -> bool {
        let until = std::time::Instant::now() + timeout;
        while self.is_alive() {
            if std::time::Instant::now() >= until {
                return false;
            }
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_identified_by_pid_and_start_time() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let seen = ProcessIdentity::of(i32::try_from(child.id()).unwrap()).unwrap();
        assert!(seen.is_alive());
        assert!(!ProcessIdentity { started: seen.started + 1, ..seen }.is_alive());
        seen.signal(Signal::KILL);
        assert!(seen.wait_gone(std::time::Duration::from_secs(5)), "a dead child counts as gone");
        child.wait().unwrap();
    }
}
