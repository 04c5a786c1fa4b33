//! Starts a node or an agent: as a systemd service, or with `--dir` as a detached process.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use reeve_cli_core::failure::Failure;
use reeve_cli_core::shell_word;
use rustix::process::{Pid, Signal, kill_process};

use crate::layout::{Layout, Service};

const POLL: Duration = Duration::from_millis(50);

/// Enables the service's unit, and runs `systemctl VERB` on it.
pub(crate) fn enable(service: Service, verb: &str) -> Result<(), Failure> {
    let unit = service.name();
    systemctl(&["enable", unit]).and_then(|()| systemctl(&[verb, unit])).map_err(|why| {
        Failure::error(format!("this host has joined, but {unit} is not running"), why)
            .fix(format!("read `journalctl -u {unit}`, then run the command again"))
    })
}

/// Runs systemctl. If systemctl fails, returns its error message.
pub(crate) fn systemctl(arguments: &[&str]) -> Result<(), String> {
    match Command::new("systemctl").args(arguments).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("cannot run systemctl: {error}")),
    }
}

/// A property of a unit, such as `MainPID`. Empty if systemd does not answer.
pub(crate) fn unit_property(unit: &str, property: &str) -> String {
    let output =
        Command::new("systemctl").args(["show", "--value", "--property", property, "--", unit]).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
}

/// A service that runs without systemd. Its log and its pid file are in one folder.
pub(crate) struct Detached<'a> {
    layout: &'a Layout,
    pub log: PathBuf,
    pid_file: PathBuf,
}

impl<'a> Detached<'a> {
    pub(crate) fn new(layout: &'a Layout, dir: &Path) -> Detached<'a> {
        let file = |extension| dir.join(layout.service.program()).with_extension(extension);
        Detached { layout, log: file("log"), pid_file: file("pid") }
    }

    /// Starts the process, unless it is running. The process outlives this command.
    pub(crate) fn start(&self) -> Result<(), Failure> {
        if self.is_running() {
            return Ok(());
        }
        let program = self.layout.program()?;
        let writing = |path: &Path| format!("cannot write {}", path.display());
        let log = File::options().append(true).create(true).open(&self.log);
        let log = log.with_context(|| writing(&self.log))?;
        let mut child = Command::new(&program)
            .arg("--config")
            .arg(&self.layout.config)
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(log.try_clone().with_context(|| writing(&self.log))?)
            .stderr(log)
            // Ctrl-C in the terminal must not reach the process.
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))?;
        let pid = child.id();
        std::thread::spawn(move || child.wait());
        Ok(fs::write(&self.pid_file, format!("{pid}\n")).with_context(|| writing(&self.pid_file))?)
    }

    /// Whether the process in the pid file was started with this service's configuration file. Checking only the pid
    /// is not enough, because another program may have reused the pid.
    pub(crate) fn is_running(&self) -> bool {
        let arguments =
            self.pid().and_then(|pid| fs::read(format!("/proc/{pid}/cmdline")).ok()).unwrap_or_default();
        let config = self.layout.config.as_os_str().as_encoded_bytes();
        arguments.split(|byte| *byte == 0).any(|argument| argument == config)
    }

    fn pid(&self) -> Option<i32> {
        fs::read_to_string(&self.pid_file).ok()?.trim().parse().ok()
    }

    /// Asks the process to end. An agent stops its PostgreSQL first.
    pub(crate) fn terminate(&self) {
        if let Some(pid) = self.pid().and_then(Pid::from_raw).filter(|_| self.is_running()) {
            // The process may have exited since.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    /// Ends the process, and waits until it has exited.
    pub(crate) async fn stop(&self) {
        self.terminate();
        while self.is_running() {
            tokio::time::sleep(POLL).await;
        }
    }

    /// The shell command that stops the process.
    pub(crate) fn stop_command(&self) -> String {
        format!("kill $(cat {})", shell_word(&self.pid_file))
    }

    /// The shell command that starts the process.
    pub(crate) fn start_command(&self) -> String {
        let [config, log, pid_file] = [&self.layout.config, &self.log, &self.pid_file].map(shell_word);
        format!(
            "nohup {} --config {config} >>{log} 2>&1 & echo $! >{pid_file}",
            self.layout.service.program()
        )
    }
}
