//! `reeve-agent stop-postgres`: shuts down a PostgreSQL that is running without its agent.

use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

use rustix::process::{Pid, Signal, kill_process};

const POLL: Duration = Duration::from_millis(50);

/// Requests a fast shutdown and waits for it, however long the checkpoint takes. Returns whether PostgreSQL was
/// running.
pub fn stop_orphan(data_dir: &Path) -> io::Result<bool> {
    let Some(pid) = postmaster(data_dir) else {
        return Ok(false);
    };
    kill_process(pid, Signal::INT)?;
    while postmaster(data_dir) == Some(pid) {
        thread::sleep(POLL);
    }
    Ok(true)
}

/// The pid of the running postmaster. Another process may have reused the pid in `postmaster.pid`, so this checks that
/// the process is named `postgres` and runs in `data_dir`.
fn postmaster(data_dir: &Path) -> Option<Pid> {
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    let pid: i32 = text.lines().next()?.trim().parse().ok().filter(|pid| *pid > 0)?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    let directory = fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
    let is_ours = name == "postgres\n" && directory == data_dir.canonicalize().ok()?;
    Pid::from_raw(pid).filter(|_| is_ours)
}
