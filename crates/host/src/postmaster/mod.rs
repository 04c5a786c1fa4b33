//! The postmaster's process: its state, its children, and signals to it.

pub(crate) mod activity;
mod clients;
pub(crate) mod health;
pub mod orphan;
pub(crate) mod process_title;
mod programs;
mod terminate;

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::Error;
use reeve_database::identifiers::Ident;
use reeve_proto::backoff::Backoff;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::time::Instant;
use tracing::info;

use self::activity::Activity;
use crate::guard;
use crate::installation::auto_conf::AUTO_CONF;
use crate::installation::{Installation, inherited, leftovers};
use crate::tasks::Tasks;
use crate::tuning::Tuning;

/// A start or a shutdown fails when it has made no progress for this long.
pub(crate) const START_IDLE_MAX: Duration = Duration::from_secs(60);
const STOP_IDLE_MAX: Duration = Duration::from_secs(30);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(30);
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(15);

/// The postmaster's last known phase, and when it may be started again.
pub(crate) struct RestartState {
    pub(crate) phase: Phase,
    pub(crate) backoff: Backoff,
    /// Why the last start failed.
    pub(crate) failure: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Phase {
    Down,
    /// This agent has started the postmaster, which has not accepted a connection yet.
    Starting(u32),
    Running(i32),
}

impl Default for RestartState {
    fn default() -> RestartState {
        RestartState {
            phase: Phase::Down,
            backoff: Backoff::between(RESTART_PAUSE_MIN, RESTART_PAUSE_MAX),
            failure: None,
        }
    }
}

/// Whether a PostgreSQL process's title starts with `what`. A backend's title begins with its user, even before
/// authentication.
fn is(pid: i32, what: &str) -> bool {
    let title = fs::read(format!("/proc/{pid}/cmdline"));
    title.is_ok_and(|title| title.starts_with(format!("postgres: {what}").as_bytes()))
}

/// The postmaster of one instance, whether this agent process started it or adopted it.
pub struct Postmaster {
    installation: Arc<Installation>,
    tuning: Arc<Tuning>,
    /// The postmaster that this agent process started. An adopted postmaster is not stored here, because it is not a
    /// child of this process.
    pub(crate) child: Mutex<Option<Child>>,
    pub(crate) restarts: Mutex<RestartState>,
    /// The agent is shutting down, so nothing starts PostgreSQL again.
    pub(crate) stopping: AtomicBool,
    /// How many times this agent process has started PostgreSQL.
    pub(crate) starts: AtomicU32,
    /// The pid of the last postmaster that this agent process has told to stop. `Phase` cannot show that, because
    /// another task may find the postmaster running until it has handled the signal.
    pub(crate) stopped_pid: AtomicI32,
    programs: Mutex<Option<programs::Programs>>,
    tasks: Tasks,
}

impl Postmaster {
    pub(crate) fn new(installation: Arc<Installation>, tuning: Arc<Tuning>, tasks: Tasks) -> Postmaster {
        Postmaster {
            installation,
            tuning,
            child: Mutex::new(None),
            restarts: Mutex::default(),
            stopping: AtomicBool::new(false),
            starts: AtomicU32::new(0),
            stopped_pid: AtomicI32::new(0),
            programs: Mutex::default(),
            tasks,
        }
    }

    /// Returns the new postmaster's pid.
    pub(crate) fn spawn(&self, options: &[String]) -> std::io::Result<u32> {
        let data = &self.installation.settings.data_dir;
        inherited::check_is_active(data).map_err(|error| std::io::Error::other(error.to_string()))?;
        leftovers::remove_stale_locks(&self.installation);
        let log = self.installation.open_startup_log()?;
        let mut command = self.installation.command("postgres");
        command.arg("-D").arg(data).args(options);
        command.args(self.tuning.options_for_logical_slots());
        command.stdout(log.try_clone()?).stderr(log);
        // Use a separate process group, so that a signal to the agent's process group does not stop PostgreSQL.
        command.process_group(0);
        let child = command.spawn()?;
        let pid = child.id().unwrap_or_default();
        *self.child.lock() = Some(child);
        Ok(pid)
    }

    /// The last line of `postmaster.pid`: "starting", "ready" or "stopping".
    pub(crate) fn status(&self) -> Option<String> {
        let text = fs::read_to_string(self.installation.settings.data_dir.join("postmaster.pid")).ok()?;
        Some(text.lines().nth(7)?.trim().to_owned())
    }

    /// Whether the postmaster runs, is not paused, and reports that it accepts connections. Opens no connection.
    pub fn is_ready(&self) -> bool {
        let is_active = |(_, state)| !matches!(state, 'T' | 't');
        self.pid_and_state().is_some_and(is_active) && self.status().as_deref() == Some("ready")
    }

    /// Whether PostgreSQL is ready and the agent has recorded the successful start. If so, `ensure_running` has
    /// nothing to do. If PostgreSQL became ready only after `ensure_running` timed out, this returns false until that
    /// function is called again.
    pub fn is_running(&self) -> bool {
        matches!(self.restarts.lock().phase, Phase::Running(_)) && self.is_ready()
    }

    /// The postmaster's pid, if it is running.
    pub(crate) fn pid(&self) -> Option<Pid> {
        self.pid_and_state().map(|(pid, _)| pid)
    }

    /// The postmaster's pid and its state letter in `/proc`, if it is running.
    fn pid_and_state(&self) -> Option<(Pid, char)> {
        // The child may have exited and not been reaped yet.
        if let Some(child) = self.child.lock().as_mut() {
            let _ = child.try_wait();
        }
        let text = fs::read_to_string(self.installation.settings.data_dir.join("postmaster.pid")).ok()?;
        // initdb's single-user server writes a negative pid.
        let raw: i32 = text.lines().next()?.trim().parse().ok().filter(|raw| *raw > 0)?;
        let pid = Pid::from_raw(raw)?;
        // The pid may have been reused, or may belong to a zombie. So check the process's name and state. The format
        // of `stat` is "pid (comm) state …".
        let stat = fs::read_to_string(format!("/proc/{raw}/stat")).ok()?;
        let (name, state) = stat.rsplit_once(')')?;
        let state = state.trim_start().chars().next()?;
        (!matches!(state, 'Z' | 'X') && name.ends_with("(postgres")).then_some((pid, state))
    }

    /// All children of the postmaster except the logger. A connecting backend is listed here long before it appears in
    /// `pg_stat_activity`.
    pub fn processes(&self) -> Result<Vec<i32>, Error> {
        // The logger never appears in `pg_stat_activity`, so it would look like a backend that is still connecting.
        // Neither may the background workers of a taken-over server's libraries.
        let is_worker = |pid: i32| self.installation.is_taken_over() && activity::is_background_process(pid);
        let all = self.children()?.into_iter();
        Ok(all.filter(|pid| !is(*pid, "logger") && !is_worker(*pid)).collect())
    }

    pub(crate) fn children(&self) -> Result<BTreeSet<i32>, Error> {
        let Some(pid) = self.pid() else {
            return Err(Error::retry("CONNECTION", "PostgreSQL is down"));
        };
        let pid = pid.as_raw_nonzero();
        let list = || fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        // If a child exits while the list is being read, another child can be missing from the list. So read the list
        // twice: the same child is unlikely to be missed both times.
        let begun = list()? + &list()?;
        Ok(begun.split_whitespace().filter_map(|pid| pid.parse().ok()).collect())
    }

    /// The processes that are sessions of these roles, or are logging in as them.
    pub(crate) fn processes_of(&self, roles: &[Ident]) -> Result<Vec<i32>, Error> {
        let mut its = self.processes()?;
        its.retain(|pid| roles.iter().any(|role| is(*pid, role.as_str())));
        Ok(its)
    }

    /// Signals the postmaster to reload its configuration files.
    pub(crate) fn signal_reload(&self) -> Result<(), Error> {
        match self.pid() {
            Some(pid) => Ok(kill_process(pid, Signal::HUP).map_err(std::io::Error::from)?),
            None => Err(Error::retry("HBA", "PostgreSQL is down")),
        }
    }

    pub(crate) fn is_start_due(&self) -> bool {
        self.restarts.lock().backoff.is_due(Instant::now())
    }

    /// Why the last start failed. `None` once a later start has succeeded.
    pub(crate) fn start_error(&self) -> Option<Error> {
        let failure = self.restarts.lock().failure.clone();
        let advice = match self.is_auto_conf_rejected() {
            true => ". Correct that file or empty it: it holds only what ALTER SYSTEM has set on this member",
            false => "",
        };
        failure.map(|why| Error::retry("START", format!("PostgreSQL does not start: {why}{advice}")))
    }

    /// Whether the last start failed because of the file that `ALTER SYSTEM` writes.
    pub(crate) fn is_auto_conf_rejected(&self) -> bool {
        let restarts = self.restarts.lock();
        restarts.failure.as_ref().is_some_and(|why| why.contains(AUTO_CONF))
    }

    /// Clears the record of failed starts. Call after the data directory was rebuilt.
    pub(crate) fn forget_start_failures(&self) {
        *self.restarts.lock() = RestartState::default();
    }

    pub(crate) fn start_if_due(&self, options: &[String]) -> Result<bool, Error> {
        let mut restarts = self.restarts.lock();
        if !restarts.backoff.is_due(Instant::now()) {
            return Ok(false);
        }
        let bin_dir = self.installation.bin_dir.display();
        let pid = self.spawn(options).map_err(|error| {
            restarts.backoff.note(Instant::now());
            Error::retry("START", format!("cannot start {bin_dir}/postgres: {error}"))
        })?;
        info!(pid, %bin_dir, "starting PostgreSQL");
        restarts.phase = Phase::Starting(pid);
        Ok(true)
    }

    pub(crate) fn note_running(&self, pid: i32) {
        let running = RestartState { phase: Phase::Running(pid), ..RestartState::default() };
        let port = self.installation.settings.port;
        match std::mem::replace(&mut *self.restarts.lock(), running).phase {
            Phase::Starting(_) => info!(pid, port, "PostgreSQL has started and accepts connections"),
            Phase::Running(known) if known == pid => {}
            _ => info!(pid, port, "PostgreSQL is already running; the agent now manages it"),
        }
    }

    pub(crate) fn start_timed_out(&self) -> Error {
        let failure = self.restarts.lock().failure.clone();
        let why = failure.unwrap_or_else(|| self.installation.log_hint());
        let seconds = START_IDLE_MAX.as_secs();
        Error::retry("START", format!("PostgreSQL did not accept connections within {seconds} s: {why}"))
    }

    /// Whether the postmaster that this agent process started has exited.
    pub(crate) fn has_ended(&self) -> bool {
        let mut child = self.child.lock();
        child.as_mut().is_none_or(|child| matches!(child.try_wait(), Ok(Some(_))))
    }

    /// Asks for a fast shutdown, and does not wait for it.
    pub(crate) fn begin_shutdown(&self) -> Result<(), Error> {
        if let Some(pid) = self.pid() {
            info!("stopping PostgreSQL");
            self.stopped_pid.store(pid.as_raw_nonzero().get(), Ordering::SeqCst);
            kill_process(pid, Signal::INT).map_err(std::io::Error::from)?;
            self.restarts.lock().phase = Phase::Down;
        }
        Ok(())
    }

    /// Asks for a fast shutdown, and waits until it is complete.
    pub(crate) async fn shut_down(&self) -> Result<(), Error> {
        let Some(pid) = self.pid() else {
            return Ok(());
        };
        self.begin_shutdown()?;
        let mut activity = Activity::begin();
        while self.pid() == Some(pid) {
            if activity.idle_for(self) >= STOP_IDLE_MAX {
                return Err(Error::retry("STOP", "PostgreSQL's shutdown makes no progress"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        info!("PostgreSQL has stopped");
        Ok(())
    }

    /// How many times this agent process has started PostgreSQL.
    pub fn starts(&self) -> u32 {
        self.starts.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether a postmaster exists, in whatever state.
    pub(crate) fn exists(&self) -> bool {
        self.pid().is_some() || !self.has_ended()
    }

    /// Whether the agent is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Whether the postmaster has begun to shut down.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.status().as_deref() == Some("stopping")
    }

    /// Records a start that has succeeded, or a postmaster that was adopted.
    pub(crate) fn note_if_ready(&self) {
        if !self.is_running()
            && self.is_ready()
            && let Some(pid) = self.pid()
        {
            self.note_running(pid.as_raw_nonzero().get());
            self.tuning.settle_start();
        }
    }

    /// Performs an immediate shutdown, and returns when no process is left. Commits that are waiting for a standby are
    /// not acknowledged to their clients.
    pub(crate) async fn kill(&self) -> Result<(), Error> {
        self.restarts.lock().phase = Phase::Down;
        let pid = self.pid();
        if let Some(pid) = pid {
            self.stopped_pid.store(pid.as_raw_nonzero().get(), Ordering::SeqCst);
        }
        let is_starting = pid.is_none();
        // Kill a just-spawned postmaster directly. `kill_postgres` finds processes by their working directory, and a
        // new postmaster may not have changed into the data directory yet.
        if let Some(child) = self.child.lock().as_mut().filter(|_| is_starting) {
            let _ = child.start_kill();
        }
        Ok(guard::kill_postgres(&self.installation.settings.data_dir).await?)
    }

    /// The process id and the start time, which are lines 1 and 3 of postmaster.pid.
    pub(crate) fn identity(&self) -> Option<String> {
        let text = fs::read_to_string(self.installation.settings.data_dir.join("postmaster.pid")).ok()?;
        let mut lines = text.lines();
        Some(format!("{} {}", lines.next()?, lines.nth(1)?))
    }
}
