//! The guard: a small process that stops PostgreSQL when the primary's lease expires,
//! even if the agent is dead or frozen.
//!
//! ```text
//! agent ── arm, disarm ─► guard.deadline ◄── reads every 25 ms ── guard ── SIGQUIT, SIGKILL ─► PostgreSQL
//! ```
//! The agent holds a shared lock on `guard.deadline`, and the guard holds an exclusive lock on `guard.lock`. Each of
//! the two processes checks whether the other is alive by testing the other's lock, so no process ids are needed.

mod deadline;
mod processes;
mod watch;

pub use self::processes::{is_postgres_alive, kill_postgres};
pub use self::watch::run_if_requested;

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::{Errno, retry_on_intr};
use rustix::time::{ClockId, clock_gettime};
use tracing::{error, warn};

use self::deadline::DeadlineFile;

/// PostgreSQL gets SIGQUIT this long before the deadline.
pub const QUIT_BEFORE: Duration = Duration::from_millis(500);
/// PostgreSQL's remaining processes get SIGKILL this long before the deadline.
pub const KILL_BEFORE: Duration = Duration::from_millis(200);

const SUBCOMMAND: &str = "guard";
const LOCK_FILE: &str = "guard.lock";
const RESPAWN_PAUSE: Duration = Duration::from_millis(100);
const RESPAWN_PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);

/// The time since boot, including suspension (`CLOCK_BOOTTIME`). Deadlines are on this clock.
pub fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Whether a guard has ever run for this agent. Only a member of a group with standbys needs a guard.
pub fn has_run(agent_dir: &Path) -> bool {
    agent_dir.join(LOCK_FILE).exists()
}

/// The agent's handle to its guard process. Cheap to clone.
#[derive(Clone)]
pub struct Guard(Arc<Shared>);

struct Shared {
    file: DeadlineFile,
    deadline: Mutex<Option<Duration>>,
    is_running: AtomicBool,
}

impl Guard {
    /// Finds or starts the guard of an instance, and restarts the guard whenever it dies. Blocks until a guard is
    /// running.
    pub fn start(agent_dir: &Path, postgres_dir: &Path) -> io::Result<Guard> {
        // After an upgrade has replaced the executable file, only `/proc/self/exe` still points to the running program.
        let program = std::env::current_exe().ok().filter(|path| path.exists());
        let program = program.unwrap_or_else(|| PathBuf::from("/proc/self/exe"));
        Guard::start_with(program, agent_dir, postgres_dir)
    }

    /// Like [`Guard::start`], but with the given path of `reeve-agent`.
    pub fn start_with(program: PathBuf, agent_dir: &Path, postgres_dir: &Path) -> io::Result<Guard> {
        let launcher = Launcher {
            program,
            agent_dir: std::path::absolute(agent_dir)?,
            postgres_dir: std::path::absolute(postgres_dir)?,
            lock: open(&agent_dir.join(LOCK_FILE))?,
        };
        let file = DeadlineFile::open(agent_dir)?;
        // A guard locks the deadline file exclusively when it decides to exit. If a guard is exiting right now, this
        // call waits until it is gone.
        lock(file.as_file(), FlockOperation::LockShared)?;
        let child = launcher.spawn_unless_running()?;
        let shared =
            Arc::new(Shared { deadline: Mutex::new(file.read()?), file, is_running: AtomicBool::new(true) });
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new()
            .name("guard-supervisor".to_owned())
            .spawn(move || launcher.supervise(child, &weak))?;
        Ok(Guard(shared))
    }

    /// Sets the time by which PostgreSQL must be dead. Once less than [`QUIT_BEFORE`] remains, the guard stops every
    /// `postgres` process in the data directory. It keeps stopping new processes until the deadline is moved or
    /// removed.
    pub fn arm(&self, deadline: Duration) -> io::Result<()> {
        self.set(Some(deadline))
    }

    /// Removes the deadline.
    pub fn disarm(&self) -> io::Result<()> {
        self.set(None)
    }

    fn set(&self, deadline: Option<Duration>) -> io::Result<()> {
        let mut current = self.0.deadline.lock();
        if *current != deadline {
            self.0.file.write(deadline)?;
            *current = deadline;
        }
        Ok(())
    }

    /// The current deadline, which an earlier run of the agent may have set. A reboot clears the deadline.
    pub fn deadline(&self) -> Option<Duration> {
        *self.0.deadline.lock()
    }

    /// False between the death of a guard process and the start of the next.
    pub fn is_running(&self) -> bool {
        self.0.is_running.load(Ordering::SeqCst)
    }
}

struct Launcher {
    program: PathBuf,
    agent_dir: PathBuf,
    postgres_dir: PathBuf,
    lock: File,
}

impl Launcher {
    /// Starts a guard, and waits until it holds the lock. Returns `None` if a guard was already running.
    fn spawn_unless_running(&self) -> io::Result<Option<Child>> {
        if !try_lock(&self.lock)? {
            return Ok(None);
        }
        lock(&self.lock, FlockOperation::Unlock)?;
        let program = match self.program.exists() {
            true => &self.program,
            false => Path::new("/proc/self/exe"),
        };
        let mut child = Command::new(program)
            .arg(SUBCOMMAND)
            .args([&self.agent_dir, &self.postgres_dir])
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let ready = child.stdout.take().map(|mut out| out.read_exact(&mut [0]));
        if let Some(Ok(())) = ready {
            return Ok(Some(child));
        }
        let status = child.wait()?;
        Err(io::Error::other(format!("the guard did not start: {status}")))
    }

    /// Restarts the guard process whenever it exits, as long as any `Guard` handle still exists.
    fn supervise(&self, mut child: Option<Child>, shared: &Weak<Shared>) {
        let mut pause = RESPAWN_PAUSE;
        loop {
            // A guard that an earlier agent started is not a child of this process. To detect that guard's exit, wait
            // until the guard releases its lock.
            let _ = match child.take() {
                Some(mut child) => child.wait().map(drop),
                None => lock(&self.lock, FlockOperation::LockExclusive)
                    .and_then(|()| lock(&self.lock, FlockOperation::Unlock)),
            };
            let Some(shared) = shared.upgrade() else {
                return;
            };
            if shared.is_running.swap(false, Ordering::SeqCst) {
                warn!("the guard process has exited; starting it again");
            }
            match self.spawn_unless_running() {
                Ok(spawned) => {
                    (child, pause) = (spawned, RESPAWN_PAUSE.min(pause));
                    shared.is_running.store(true, Ordering::SeqCst);
                }
                Err(error) => {
                    error!(%error, "without the guard, only the agent can fence this primary");
                    pause = RESPAWN_PAUSE_AFTER_ERROR;
                }
            }
            drop(shared);
            std::thread::sleep(pause);
        }
    }
}

/// Opens the file without access time updates, so that a read never waits for a stalled disk.
fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags((OFlags::NOATIME | OFlags::NOFOLLOW).bits().cast_signed())
        .open(path)
}

fn lock(file: &File, operation: FlockOperation) -> io::Result<()> {
    Ok(retry_on_intr(|| flock(file, operation))?)
}

fn try_lock(file: &File) -> io::Result<bool> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
