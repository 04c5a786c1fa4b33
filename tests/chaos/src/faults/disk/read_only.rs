//! Simulates a device error. A node gets its own ext4 file system, which is then remounted with `abort`. That makes
//! the file system read-only while files are still open.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use reeve_local::Node;

use super::full::{self, run};

const SIZE: u64 = 96 << 20;

/// A file system on a loop device. It stays mounted at a node's data folder until this value is dropped.
pub struct LoopDisk {
    at: PathBuf,
    image: PathBuf,
}

/// Why this machine cannot create such a disk; `None` if it can.
pub fn missing() -> Option<String> {
    let tried = || {
        let folder = tempfile::tempdir()?;
        let at = folder.path().join("disk");
        std::fs::create_dir(&at)?;
        LoopDisk::make(at)?.abort()
    };
    tried()
        .err()
        .map(|why: anyhow::Error| format!("a loop disk needs root, mkfs.ext4 and loop devices: {why:#}"))
}

impl LoopDisk {
    /// Moves a stopped node's data to its own loop disk. Needs root.
    pub fn below(node: &Node) -> Result<LoopDisk> {
        full::move_below(node, LoopDisk::make)
    }

    fn make(at: PathBuf) -> Result<LoopDisk> {
        let image = at.with_extension("ext4");
        std::fs::File::create(&image)?.set_len(SIZE)?;
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image))?;
        mount(&image, &at)?;
        Ok(LoopDisk { at, image })
    }

    /// Makes every later write fail, including writes to files that are already open.
    pub fn abort(&self) -> Result<()> {
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.at))
    }

    /// Checks the file system and mounts it again, as an operator would. The file system must not be in use.
    pub fn mend(&self) -> Result<()> {
        run(Command::new("umount").arg(&self.at))?;
        let checked = Command::new("e2fsck").args(["-y", "-f"]).arg(&self.image).output()?;
        // Exit code 1 means that errors were found and corrected.
        ensure!(
            checked.status.code().is_some_and(|code| code <= 1),
            "{}",
            String::from_utf8_lossy(&checked.stdout)
        );
        mount(&self.image, &self.at)
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node may still be using the disk.
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.at)) {
            eprintln!("{} stays mounted: {error:#}", self.at.display());
        }
        std::fs::remove_file(&self.image).ok();
    }
}

fn mount(image: &PathBuf, at: &PathBuf) -> Result<()> {
    run(Command::new("mount").args(["-o", "loop"]).arg(image).arg(at))
}
