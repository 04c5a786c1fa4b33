//! Runs Linux's `perf` to record the nodes' stacks.

use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::process::Command;

use crate::say;

/// Samples per second on each CPU. It is not a round number, so that sampling does not synchronize with periodic work.
pub const FREQUENCY: u32 = 499;
/// The fields that `perf script` prints. `comm` is the thread's name.
const FIELDS: &str = "comm,pid,tid,time,event,ip,sym,dso";

/// The in-memory folder for perf's recordings. They are large, and writing them to disk would slow down the nodes.
const MEMORY: &str = "/dev/shm";

pub struct Perf {
    dir: TempDir,
    call_graph: String,
}

impl Perf {
    /// Checks that perf works, by making a test recording. If that fails, the error explains why perf cannot be used.
    pub async fn find(call_graph: &str) -> Result<Perf> {
        let mut builder = tempfile::Builder::new();
        let dir = builder.prefix("reeve-bench-perf-");
        let perf = Perf {
            dir: dir.tempdir_in(MEMORY).or_else(|_| dir.tempdir())?,
            call_graph: call_graph.to_owned(),
        };
        perf.record(&["--", "true"], "try").await?;
        Ok(perf)
    }

    /// Records these processes for `span`, and returns their stacks as text.
    pub async fn stacks(&self, pids: &[i32], span: Duration, name: &str) -> Result<Vec<u8>> {
        let pids: Vec<_> = pids.iter().map(i32::to_string).collect();
        let seconds = span.as_secs_f64().to_string();
        let args = ["-p", &pids.join(","), "--", "sleep", &seconds];
        self.record(&args, name).await?;
        // Inlined functions are not shown, because resolving them takes minutes.
        let data = self.data(name);
        let mut script = Command::new("perf");
        script.args(["script", "--no-inline", "-F", FIELDS, "-i"]).arg(&data);
        let output = good(script, "perf script").await?;
        // The recording is large, and no longer needed.
        std::fs::remove_file(&data).with_context(|| format!("removing {}", data.display()))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        for lost in stderr.lines().filter(|line| line.contains("lost")) {
            say(&format!("profile of {name}: {}", lost.trim()));
        }
        Ok(output.stdout)
    }

    async fn record(&self, what: &[&str], name: &str) -> Result<()> {
        let frequency = FREQUENCY.to_string();
        let mut record = Command::new("perf");
        record
            .args(["record", "-F", &frequency, "-g", "--call-graph", &self.call_graph, "-o"])
            .arg(self.data(name))
            .args(what);
        good(record, "perf record").await.map(drop)
    }

    fn data(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("perf-{name}.data"))
    }
}

async fn good(mut command: Command, what: &str) -> Result<Output> {
    let output = command.kill_on_drop(true).output().await;
    let output = output.with_context(|| format!("cannot run {what}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{what} exited with {}: {}", output.status, stderr.trim());
    Ok(output)
}
