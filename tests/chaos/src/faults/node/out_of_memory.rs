//! Limits a node's memory with a cgroup, so that the kernel kills the node.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use reeve_local::Node;

/// The root folder of the memory cgroups in cgroup v1.
const FIRST: &str = "/sys/fs/cgroup/memory";
/// The root folder in cgroup v2.
const SECOND: &str = "/sys/fs/cgroup";
/// How much more memory the node may use. A cgroup counts only the memory that a process allocates after joining it.
const LEFT_BYTES: u64 = 1 << 20;

/// A memory cgroup for one process, removed when this value is dropped.
pub struct MemoryCgroup {
    group: PathBuf,
    /// The file in which the kernel counts OOM kills.
    counts: &'static str,
}

/// Why this machine cannot limit a process's memory; `None` if it can.
pub fn missing() -> Option<String> {
    MemoryCgroup::group().err().map(|why| format!("{why:#}"))
}

impl MemoryCgroup {
    fn group() -> Result<MemoryCgroup> {
        let name = format!("reeve-{}", uuid::Uuid::new_v4().simple());
        let is_first = Path::new(FIRST).join("memory.limit_in_bytes").exists();
        let (root, limit, counts) = match is_first {
            true => (FIRST, "memory.limit_in_bytes", "memory.oom_control"),
            false => (SECOND, "memory.max", "memory.events"),
        };
        let group = Path::new(root).join(name);
        std::fs::create_dir(&group)
            .context("cannot create a memory cgroup; that needs root, outside a container")?;
        let made = MemoryCgroup { group, counts };
        std::fs::write(made.group.join(limit), LEFT_BYTES.to_string())
            .context("cannot set the memory limit")?;
        // Disable swap. With swap, the process would slow down instead of being killed.
        let swap = if is_first { "memory.swappiness" } else { "memory.swap.max" };
        std::fs::write(made.group.join(swap), "0").ok();
        Ok(made)
    }

    /// Moves a node into a new cgroup, in which the node can allocate only `LEFT_BYTES` more.
    pub fn around(node: &Node) -> Result<MemoryCgroup> {
        let made = MemoryCgroup::group()?;
        let pid = node.pid().context("the node is not running")?;
        std::fs::write(made.group.join("cgroup.procs"), pid.to_string())?;
        Ok(made)
    }

    /// The number of OOM kills in this cgroup.
    pub fn ended(&self) -> Result<u64> {
        let counts = std::fs::read_to_string(self.group.join(self.counts))?;
        let line = counts.lines().find_map(|line| line.strip_prefix("oom_kill "));
        let count = line.context("the kernel does not report OOM kills")?.trim();
        let count = count.parse()?;
        ensure!(count < 100, "{counts}");
        Ok(count)
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // A cgroup that still has a process cannot be removed, and stays until a reboot.
        if let Err(error) = std::fs::remove_dir(&self.group) {
            eprintln!("cannot remove {}: {error}", self.group.display());
        }
    }
}
