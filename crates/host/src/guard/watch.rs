//! The guard process itself: `reeve-agent guard AGENT_DIR POSTGRES_DIR`. It has no async runtime and reads no settings.

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use rustix::fs::FlockOperation;
use rustix::process::{Signal, setpriority_process, setsid};

use super::deadline::DeadlineFile;
use super::processes::signal_all;
use super::{KILL_BEFORE, LOCK_FILE, QUIT_BEFORE, SUBCOMMAND, lock, now, open, try_lock};

const POLL: Duration = Duration::from_millis(25);
/// How often the guard checks whether it can exit. That check may have to search `/proc`.
const SEARCH_EVERY: Duration = Duration::from_millis(250);

/// Runs the guard if this process was started with the `guard` subcommand.
pub fn run_if_requested() -> Option<ExitCode> {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let [subcommand, agent_dir, postgres_dir] = arguments.as_slice() else {
        return None;
    };
    if subcommand != SUBCOMMAND {
        return None;
    }
    Some(match run(Path::new(agent_dir), Path::new(postgres_dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log(&format!("cannot guard {}: {error}", postgres_dir.display()));
            ExitCode::FAILURE
        }
    })
}

fn run(agent_dir: &Path, postgres_dir: &Path) -> io::Result<()> {
    // Signals to the agent's process group or terminal must not reach the guard.
    let _ = setsid();
    // Ignore errors from the next two calls, because they need privileges that the agent may not have.
    let _ = setpriority_process(None, -20);
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    let file = DeadlineFile::open(agent_dir)?;
    let own_lock = open(&agent_dir.join(LOCK_FILE))?;
    lock(&own_lock, FlockOperation::LockExclusive)?;
    // The agent waits for this line. Ignore an error, because the agent may have died meanwhile.
    let _ = writeln!(io::stdout(), "ready");

    let (mut deadline, mut next_search) = (None, now());
    loop {
        // Read the clock first, and then the deadline. In the opposite order, the guard could be paused between the
        // two reads while the agent renews the lease. It would then compare the old deadline with the new time.
        let time = now();
        deadline = file.read().unwrap_or(deadline);
        if deadline.is_some_and(|deadline| time + QUIT_BEFORE >= deadline) {
            fence(&file, postgres_dir);
            std::thread::sleep(POLL);
        }
        if time >= next_search {
            next_search = time + SEARCH_EVERY;
            if is_finished(&file, postgres_dir) {
                // Release `guard.lock` before the lock on the deadline file. Otherwise the next agent would mistake
                // this exiting process for a running guard.
                return lock(&own_lock, FlockOperation::Unlock);
            }
        }
        std::thread::sleep(POLL);
    }
}

/// Stops every process of the instance, unless the agent disarms the guard meanwhile.
fn fence(file: &DeadlineFile, postgres_dir: &Path) {
    let mut signal = Some(Signal::QUIT);
    let mut has_found = false;
    let mut deadline = Duration::ZERO;
    loop {
        let time = now();
        match file.read() {
            Ok(Some(current)) if time + QUIT_BEFORE >= current => deadline = current,
            Ok(_) => break,
            Err(_) => {}
        }
        if signal.is_none() && time + KILL_BEFORE >= deadline {
            signal = Some(Signal::KILL);
        }
        if matches!(signal_all(postgres_dir, signal.take()), Ok(0)) {
            break;
        }
        has_found = true;
        std::thread::sleep(POLL);
    }
    // Log only after stopping PostgreSQL, because writing to a full pipe blocks.
    if has_found {
        log("the primary's lease expired, so PostgreSQL was stopped");
    }
}

/// Whether the guard can exit: the agent has exited, and either no deadline is set or PostgreSQL is not running. When
/// this function returns true, it leaves the deadline file locked, so that a new agent waits until the guard has
/// exited.
fn is_finished(file: &DeadlineFile, postgres_dir: &Path) -> bool {
    if !try_lock(file.as_file()).unwrap_or(false) {
        return false;
    }
    if matches!(file.read(), Ok(None)) || matches!(signal_all(postgres_dir, None), Ok(0)) {
        return true;
    }
    let _ = lock(file.as_file(), FlockOperation::Unlock);
    false
}

fn log(message: &str) {
    let _ = writeln!(io::stderr(), "reeve-agent guard: {message}");
}
