//! Runs initdb, and starts, adopts, restarts and stops the postmaster.

use std::collections::BTreeSet;
use std::fs;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::time::Instant;
use tracing::{info, warn};

use super::auto_conf::AUTO_CONF;
use super::leftovers;
use crate::backoff::Backoff;
use crate::postgres::identifiers::Ident;
use crate::postgres::{Activity, Error, Instance};

/// A start or a shutdown fails when it has made no progress for this long.
const START_IDLE_MAX: Duration = Duration::from_secs(60);
const STOP_IDLE_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(30);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(15);

/// What is known of the postmaster, and when it may be started again.
pub(crate) struct RestartState {
    pub(super) phase: Phase,
    backoff: Backoff,
    /// Why the last start failed.
    failure: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Phase {
    Down,
    /// Started by this agent; it has not accepted a connection yet.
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

/// Whether a PostgreSQL process's title starts with `what`. A connecting backend shows its user there before it asks
/// for a password.
fn is(pid: i32, what: &str) -> bool {
    let title = fs::read(format!("/proc/{pid}/cmdline"));
    title.is_ok_and(|title| title.starts_with(format!("postgres: {what}").as_bytes()))
}

impl Instance {
    /// A command that runs as PostgreSQL's user. A relative name is one of PostgreSQL's programs.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.inner.bin_dir.join(program));
        if let Some((uid, gid)) = self.inner.owner.ids {
            command.uid(uid).gid(gid);
        }
        // PostgreSQL's user may have no access to the agent's working directory.
        command
            .current_dir("/")
            .stdin(Stdio::null())
            .env_remove("NOTIFY_SOCKET")
            .env("LC_ALL", "C.UTF-8");
        command
    }

    /// Creates the socket directory if it is missing. An existing one keeps its mode and owner.
    pub(crate) async fn prepare_socket_dir(&self) -> Result<(), Error> {
        let (folder, owner) = (&self.inner.settings.socket_dir, &self.inner.owner);
        let refused = |why: String| {
            let message = format!("postgres.socket_dir: {}: {why}", folder.display());
            Error::permanent("SOCKET_DIR", message)
        };
        if !folder.exists() {
            owner
                .folder(folder, 0o755)
                .map_err(|error| refused(error.to_string()))?;
        }
        // Asked as that user, so that ACLs and the parent directories count.
        let mut writable = self.command("/bin/sh");
        writable
            .args(["-c", r#"test -d "$0" && test -w "$0""#])
            .arg(folder);
        match writable.status().await {
            Ok(status) if !status.success() => Err(refused(format!(
                "the user {} cannot write to this directory, and the agent does not change an existing one. \
                 Grant that user access, or name a new directory",
                owner.name
            ))),
            _ => Ok(()),
        }
    }

    /// Makes a new instance in an empty folder, with checksums and SCRAM.
    pub(crate) async fn initdb(&self) -> Result<(), Error> {
        let data = &self.inner.settings.data_dir;
        self.inner.owner.folder(data, 0o700)?;
        leftovers::begin_initdb(&self.inner.settings)?;
        let made = self
            .command("initdb")
            .arg("-D")
            .arg(data)
            .args([
                "--data-checksums",
                "--encoding=UTF8",
                "--locale=C.UTF-8",
                "--username=ctl_agent",
            ])
            .args(["--auth-local=peer", "--auth-host=scram-sha-256"])
            .output()
            .await;
        if made.as_ref().is_ok_and(|made| made.status.success()) {
            self.keep_logical_wal(data)?;
        }
        leftovers::end_initdb(&self.inner.settings)?;
        let made = made?;
        if !made.status.success() {
            let why = String::from_utf8_lossy(&made.stderr);
            return Err(Error::permanent(
                "INITDB",
                format!("initdb failed: {}", why.trim()),
            ));
        }
        info!(folder = %data.display(), "created a new PostgreSQL instance");
        Ok(())
    }

    /// Starts the instance unless it runs, and waits until it answers. Adopts one that an earlier agent process left.
    pub async fn ensure_running(&self) -> Result<(), Error> {
        let _guard = self.inner.lifecycle_lock.lock().await;
        if self.inner.stopping.load(Ordering::SeqCst) {
            return Ok(());
        }
        self.bring_up().await
    }

    /// Returns the new postmaster's pid.
    fn spawn(&self, options: &[String]) -> std::io::Result<u32> {
        let data = &self.inner.settings.data_dir;
        leftovers::remove_stale_locks(&self.inner.settings);
        let log = self.open_startup_log()?;
        let mut command = self.command("postgres");
        command.arg("-D").arg(data).args(options);
        command.args(self.options_for_logical_slots());
        command.stdout(log.try_clone()?).stderr(log);
        // A separate process group, so that a signal to the agent's group does not stop the database.
        command.process_group(0);
        let child = command.spawn()?;
        let pid = child.id().unwrap_or_default();
        *self.inner.child.lock() = Some(child);
        Ok(pid)
    }

    /// The last line of `postmaster.pid`: "starting", "ready" or "stopping".
    pub(super) fn status(&self) -> Option<String> {
        let text = fs::read_to_string(self.inner.settings.data_dir.join("postmaster.pid")).ok()?;
        Some(text.lines().nth(7)?.trim().to_owned())
    }

    /// Whether the postmaster runs, is not paused, and reports that it accepts connections. Opens no connection.
    pub(crate) fn is_ready(&self) -> bool {
        let is_active = |(_, state)| !matches!(state, 'T' | 't');
        self.postmaster_state().is_some_and(is_active) && self.status().as_deref() == Some("ready")
    }

    /// Whether `ensure_running` has nothing to do. A start that outlasted its timeout still needs one more call.
    pub fn is_running(&self) -> bool {
        matches!(self.inner.restarts.lock().phase, Phase::Running(_)) && self.is_ready()
    }

    /// The postmaster's pid, if it is running.
    pub(super) fn postmaster(&self) -> Option<Pid> {
        self.postmaster_state().map(|(pid, _)| pid)
    }

    /// The same, with its state in `/proc`.
    fn postmaster_state(&self) -> Option<(Pid, char)> {
        // The child may have exited and not been reaped yet.
        if let Some(child) = self.inner.child.lock().as_mut() {
            let _ = child.try_wait();
        }
        let text = fs::read_to_string(self.inner.settings.data_dir.join("postmaster.pid")).ok()?;
        // initdb's single-user server writes a negative number.
        let raw: i32 = text.lines().next()?.trim().parse().ok().filter(|raw| *raw > 0)?;
        let pid = Pid::from_raw(raw)?;
        // "pid (comm) state …": the pid may have been reused, or belong to a zombie.
        let stat = fs::read_to_string(format!("/proc/{raw}/stat")).ok()?;
        let (name, state) = stat.rsplit_once(')')?;
        let state = state.trim_start().chars().next()?;
        (!matches!(state, 'Z' | 'X') && name.ends_with("(postgres")).then_some((pid, state))
    }

    /// All children of the postmaster except the logger. A connecting backend is listed here long before a catalog
    /// shows it.
    pub fn processes(&self) -> Result<Vec<i32>, Error> {
        // No catalog ever shows the logger.
        let all = self.children()?.into_iter();
        Ok(all.filter(|pid| !is(*pid, "logger")).collect())
    }

    pub(crate) fn children(&self) -> Result<BTreeSet<i32>, Error> {
        let Some(pid) = self.postmaster() else {
            return Err(Error::retry("CONNECTION", "PostgreSQL is down"));
        };
        let pid = pid.as_raw_nonzero();
        let list = || fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        // A process that exits during the read can hide another one. That is unlikely to happen twice.
        let begun = list()? + &list()?;
        Ok(begun
            .split_whitespace()
            .filter_map(|pid| pid.parse().ok())
            .collect())
    }

    /// The processes that are sessions of these roles, or are logging in as them.
    pub fn processes_of(&self, roles: &[Ident]) -> Result<Vec<i32>, Error> {
        let mut its = self.processes()?;
        its.retain(|pid| roles.iter().any(|role| is(*pid, role.as_str())));
        Ok(its)
    }

    /// Has the postmaster read its files again.
    pub(crate) fn signal_reload(&self) -> Result<(), Error> {
        match self.postmaster() {
            Some(pid) => Ok(kill_process(pid, Signal::HUP).map_err(std::io::Error::from)?),
            None => Err(Error::retry("HBA", "PostgreSQL is down")),
        }
    }

    /// A postmaster that exits at once is started again, with backoff, and all attempts count as one start: the
    /// children of a killed postmaster hold its shared memory for a moment.
    ///
    /// In a group with standbys this only waits: replication starts PostgreSQL there, and never as a primary.
    pub(crate) async fn bring_up(&self) -> Result<(), Error> {
        let began = Instant::now();
        let (mut is_counted, mut activity) = (false, Activity::begin());
        while !self.inner.stopping.load(Ordering::SeqCst) {
            if activity.idle_for(self) >= START_IDLE_MAX {
                return Err(self.start_timed_out());
            }
            match self.postmaster() {
                Some(pid) if self.accepts_connections().await => {
                    self.note_running(pid.as_raw_nonzero().get());
                    self.settle_start();
                    break;
                }
                None if self.has_ended() && !self.has_standbys() => {
                    self.note_exit().await;
                    self.prepare_start();
                    if self.start_if_due(&[])? && !std::mem::replace(&mut is_counted, true) {
                        self.inner.starts.fetch_add(1, Ordering::Relaxed);
                    }
                }
                _ => {}
            }
            tokio::time::sleep((began.elapsed() / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)).await;
        }
        Ok(())
    }

    async fn accepts_connections(&self) -> bool {
        // A refusal during a shutdown also closes the agent's idle sessions, which a smart shutdown waits for.
        self.status().is_some_and(|status| status != "starting") && self.control("postgres").await.is_ok()
    }

    pub(super) fn is_start_due(&self) -> bool {
        self.inner.restarts.lock().backoff.is_due(Instant::now())
    }

    /// Why the last start failed, unless one has succeeded since.
    pub(crate) fn start_error(&self) -> Option<Error> {
        let failure = self.inner.restarts.lock().failure.clone();
        let advice = match self.is_auto_conf_rejected() {
            true => ". Correct that file or empty it: it holds only what ALTER SYSTEM has set on this member",
            false => "",
        };
        failure.map(|why| Error::retry("START", format!("PostgreSQL does not start: {why}{advice}")))
    }

    /// Whether the last start failed because of the file that `ALTER SYSTEM` writes.
    pub(crate) fn is_auto_conf_rejected(&self) -> bool {
        let restarts = self.inner.restarts.lock();
        restarts
            .failure
            .as_ref()
            .is_some_and(|why| why.contains(AUTO_CONF))
    }

    /// For a data directory that was rebuilt.
    pub(crate) fn forget_start_failures(&self) {
        *self.inner.restarts.lock() = RestartState::default();
    }

    pub(super) fn start_if_due(&self, options: &[String]) -> Result<bool, Error> {
        let mut restarts = self.inner.restarts.lock();
        if !restarts.backoff.is_due(Instant::now()) {
            return Ok(false);
        }
        let bin_dir = self.inner.bin_dir.display();
        let pid = self.spawn(options).map_err(|error| {
            restarts.backoff.note(Instant::now());
            Error::retry("START", format!("cannot start {bin_dir}/postgres: {error}"))
        })?;
        info!(pid, %bin_dir, "starting PostgreSQL");
        restarts.phase = Phase::Starting(pid);
        Ok(true)
    }

    pub(super) fn note_running(&self, pid: i32) {
        let running = RestartState {
            phase: Phase::Running(pid),
            ..RestartState::default()
        };
        let port = self.inner.settings.port;
        match std::mem::replace(&mut *self.inner.restarts.lock(), running).phase {
            Phase::Starting(_) => info!(pid, port, "PostgreSQL has started and accepts connections"),
            Phase::Running(known) if known == pid => {}
            _ => info!(
                pid,
                port, "PostgreSQL is already running; the agent now manages it"
            ),
        }
    }

    /// Logs, once, that the postmaster is gone.
    pub(super) async fn note_exit(&self) {
        let phase = std::mem::replace(&mut self.inner.restarts.lock().phase, Phase::Down);
        let child = self.inner.child.lock().take();
        // Only its parent learns how a process ended.
        let status = child.and_then(|mut child| child.try_wait().ok()?);
        let status = status.map_or("unknown".to_owned(), |status| status.to_string());
        match phase {
            Phase::Down => {}
            Phase::Running(pid) => warn!(pid, status, "PostgreSQL exited unexpectedly; restarting it"),
            Phase::Starting(pid) => {
                // The logging collector writes the postmaster's last lines a moment after it has exited.
                tokio::time::sleep(POLL_INTERVAL).await;
                let reason = self.start_failure(pid);
                if self.auditing().give_up_pgaudit(&reason) {
                    let _files = self.lock_files().await;
                    if let Err(error) = self.write_conf() {
                        warn!(%error, "postgresql.conf could not be written");
                    }
                } else if self.check_space().is_ok() {
                    // A full disk is not the fault of a setting.
                    self.take_back_settings().await;
                }
                let mut restarts = self.inner.restarts.lock();
                let retry_in = restarts.backoff.note(Instant::now());
                warn!(status, reason, ?retry_in, "PostgreSQL failed to start");
                restarts.failure = Some(reason);
            }
        }
    }

    fn start_timed_out(&self) -> Error {
        let failure = self.inner.restarts.lock().failure.clone();
        let why = failure.unwrap_or_else(|| self.log_hint());
        let seconds = START_IDLE_MAX.as_secs();
        Error::retry(
            "START",
            format!("PostgreSQL did not accept connections within {seconds} s: {why}"),
        )
    }

    /// Whether the postmaster that this agent process started has exited.
    pub(super) fn has_ended(&self) -> bool {
        let mut child = self.inner.child.lock();
        child
            .as_mut()
            .is_none_or(|child| matches!(child.try_wait(), Ok(Some(_))))
    }

    /// Stops the instance: sessions are ended, a checkpoint is made.
    pub async fn stop(&self) -> Result<(), Error> {
        self.inner.stopping.store(true, Ordering::SeqCst);
        let _guard = self.inner.lifecycle_lock.lock().await;
        self.shut_down().await
    }

    /// Asks for a fast shutdown, and does not wait for it.
    pub(crate) fn begin_shutdown(&self) -> Result<(), Error> {
        if let Some(pid) = self.postmaster() {
            info!("stopping PostgreSQL");
            kill_process(pid, Signal::INT).map_err(std::io::Error::from)?;
            self.inner.restarts.lock().phase = Phase::Down;
        }
        Ok(())
    }

    /// A fast shutdown.
    pub(crate) async fn shut_down(&self) -> Result<(), Error> {
        let Some(pid) = self.postmaster() else {
            return Ok(());
        };
        self.begin_shutdown()?;
        let mut activity = Activity::begin();
        while self.postmaster() == Some(pid) {
            if activity.idle_for(self) >= STOP_IDLE_MAX {
                return Err(Error::retry("STOP", "PostgreSQL's shutdown makes no progress"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        info!("PostgreSQL has stopped");
        Ok(())
    }

    /// Has PostgreSQL take new certificate files.
    pub async fn reload_tls(&self) -> Result<(), Error> {
        // Keep other tasks from restoring the previous files meanwhile.
        let _guard = self.inner.hba_rules.update_lock.lock().await;
        if !self.has_data() {
            return Ok(());
        }
        self.install_tls()?;
        sqlx::query("SELECT pg_reload_conf()").execute(self).await?;
        Ok(())
    }
}
