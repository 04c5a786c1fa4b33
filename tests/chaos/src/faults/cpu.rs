//! Starves every process on this machine of CPU time.

use std::process::{Child, Command};

use anyhow::Result;

/// A busy loop that also ends if this process is killed.
const SPIN: &str = r#"while kill -0 "$0"; do :; done"#;

/// Busy processes, until this value is dropped.
pub struct CpuLoad(Vec<Child>);

impl CpuLoad {
    pub fn start(processes: usize) -> Result<CpuLoad> {
        let mut load = CpuLoad(Vec::new());
        for _ in 0..processes {
            // Give each loop its own session. Linux's autogroups would give all loops in one session a single CPU
            // share.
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
