//! Slows down every flush in a fleet's nodes, agents and PostgreSQL servers.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::Builder;
use tempfile::TempDir;

/// A preloaded library that delays flushes. Unlike strace, it delays no other system call.
pub struct SlowDisks {
    folder: TempDir,
}

impl SlowDisks {
    pub fn compile(delay: Duration) -> Result<SlowDisks> {
        let disks = SlowDisks { folder: tempfile::tempdir()? };
        // Let all users read the folder, because PostgreSQL loads the library and may run as another user.
        fs::set_permissions(disks.folder.path(), Permissions::from_mode(0o755))?;
        let source = disks.folder.path().join("slow_flush.c");
        fs::write(&source, include_str!("slow_flush.c"))?;
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"])
            .args([disks.library(), source])
            .arg(format!("-DSWITCH={:?}", disks.switch()))
            .arg(format!("-DDELAY_US={}", delay.as_micros()))
            .status();
        ensure!(status.context("cc is missing")?.success(), "slow_flush.c does not compile");
        Ok(disks)
    }

    /// Preloads the library in a fleet. Flushes are not delayed until [`SlowDisks::set_slow`] is called.
    pub fn install(&self, builder: Builder) -> Builder {
        let library = self.library().display().to_string();
        builder.node_env("LD_PRELOAD", &library).agent_env("LD_PRELOAD", &library)
    }

    pub fn set_slow(&self, is_slow: bool) -> Result<()> {
        match is_slow {
            true => fs::write(self.switch(), "")?,
            false if self.switch().exists() => fs::remove_file(self.switch())?,
            false => {}
        }
        Ok(())
    }

    fn library(&self) -> PathBuf {
        self.folder.path().join("slow_flush.so")
    }

    fn switch(&self) -> PathBuf {
        self.folder.path().join("slow")
    }
}
