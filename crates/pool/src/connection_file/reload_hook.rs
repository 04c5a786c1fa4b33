//! Runs the `--then` command in the background after each change to the connection file. Runs never overlap, and a
//! failed run is retried until the command succeeds.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use reeve_proto::backoff::Backoff;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between retries doubles from `PAUSE_MIN` to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub struct ReloadHook {
    command: Option<String>,
    /// When the command should next run. `None` if no run is pending.
    due: Option<Instant>,
    running: Option<JoinHandle<Result<(), String>>>,
    backoff: Backoff,
}

impl ReloadHook {
    pub fn of(command: Option<String>) -> ReloadHook {
        ReloadHook { command, due: None, running: None, backoff: Backoff::between(PAUSE_MIN, PAUSE_MAX) }
    }

    /// Schedules a run, because the file has changed.
    pub fn schedule(&mut self, now: Instant) {
        if self.command.is_some() {
            self.due = Some(now);
        }
    }

    /// Whether the command has succeeded since the file last changed.
    pub fn is_settled(&self) -> bool {
        self.due.is_none() && self.running.is_none()
    }

    /// Checks whether the current run has finished, and starts the next run if it is due. Does not block. If the
    /// finished run failed, returns its error.
    pub async fn poll(&mut self, now: Instant) -> Option<String> {
        let mut message = None;
        if let Some(running) = self.running.take_if(|running| running.is_finished()) {
            match running.await.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(()) => self.backoff.reset(),
                Err(why) => {
                    // The retry also covers any change that was made during the failed run.
                    self.due = Some(self.due.unwrap_or(now) + self.backoff.next_pause());
                    message = Some(why);
                }
            }
        }
        let is_due = self.running.is_none() && self.due.is_some_and(|due| due <= now);
        if let (true, Some(command)) = (is_due, &self.command) {
            self.due = None;
            self.running = Some(tokio::spawn(run(command.clone())));
        }
        message
    }
}

impl Drop for ReloadHook {
    fn drop(&mut self) {
        if let Some(running) = &self.running {
            running.abort();
        }
    }
}

/// Kills the command's process group when dropped.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // Ignore the error that occurs if all processes in the group have already exited.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

async fn run(command: String) -> Result<(), String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", &command]).stdin(Stdio::null()).process_group(0);
    let mut child = shell.spawn().map_err(|error| error.to_string())?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let group = ProcessGroup(pid);
    let ended = timeout(TIMEOUT, child.wait()).await;
    match ended {
        Ok(Ok(status)) => {
            // The command exited before the timeout. Do not kill the background processes that it may have started.
            std::mem::forget(group);
            of(status)
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("it took longer than {} s", TIMEOUT.as_secs())),
    }
}

fn of(status: ExitStatus) -> Result<(), String> {
    match (status.success(), status.signal()) {
        (true, _) => Ok(()),
        (false, Some(signal)) => Err(format!("signal {signal}")),
        (false, None) => Err(status.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn ended(then: &mut ReloadHook, now: Instant) -> Option<String> {
        loop {
            let message = then.poll(now).await;
            if message.is_some() || then.running.is_none() {
                return message;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn the_command_is_retried_until_it_succeeds_and_reruns_after_a_change() {
        let folder = tempfile::tempdir().unwrap();
        let (is_ready, runs) = (folder.path().join("ready"), folder.path().join("runs"));
        let command = format!("echo >> {}; test -e {} || exit 3", runs.display(), is_ready.display());
        let mut then = ReloadHook::of(Some(command));
        let now = Instant::now();
        assert!(then.is_settled());
        then.schedule(now);
        assert!(!then.is_settled());
        assert_eq!(ended(&mut then, now).await.as_deref(), Some("exit status: 3"));
        assert_eq!(then.poll(now).await, None, "the retry must wait for the pause");
        assert!(!then.is_settled() && then.running.is_none());
        std::fs::write(&is_ready, "").unwrap();
        let later = now + Duration::from_secs(2);
        then.poll(later).await;
        // A change during a run schedules another run.
        then.schedule(later);
        assert_eq!(ended(&mut then, later).await, None);
        assert!(then.is_settled());
        assert_eq!(std::fs::read_to_string(&runs).unwrap().lines().count(), 3);
    }

    #[tokio::test]
    async fn nothing_is_pending_without_a_command_and_a_killed_command_is_reported() {
        let mut none = ReloadHook::of(None);
        none.schedule(Instant::now());
        assert!(none.is_settled());
        assert_eq!(run("kill -9 $$".to_owned()).await, Err("signal 9".to_owned()));
    }
}
