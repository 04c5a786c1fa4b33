//! Starves every process on this machine of CPU time.

use std::process::{Child, Command};

use anyhow::Result;

/// A busy loop for the shell. It ends when the test process is gone, even if that process was killed.
const SPIN: &str = r#"while kill -0 "$0"; do :; done"#;

/// Processes that keep the CPU busy until this value is dropped.
pub struct CpuLoad(Vec<Child>);

impl CpuLoad {
    pub fn start(processes: usize) -> Result<CpuLoad> {
        let mut load = CpuLoad(Vec::new());
        for _ in 0..processes {
            // Give each loop its own session. Linux's autogroups divide the CPU equally among sessions, so loops that
            // shared a session would together get only one share.
            let mut command = Command::new("setsid");
            command.args(["sh", "-c", SPIN, &std::process::id().to_string()]);
            load.0.push(command.spawn()?);
        }
        Ok(load)
    }
}

impl Drop for CpuLoad {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // Both calls fail only if the child has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
