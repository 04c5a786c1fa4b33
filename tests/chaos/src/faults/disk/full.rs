//! Gives a node its own file system, small enough to be filled.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::Node;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

/// The size of a node's disk. It is large enough for the data that a test writes.
const NODE_MEGABYTES: u32 = 48;
/// The free space on a nearly full disk. A node treats its disk as full when less than its reserve is free, and here
/// the reserve is an eighth of the disk. This value is below the reserve, but still lets the node keep writing for a
/// while.
pub const NEARLY_FULL: u64 = 3 << 20;
const CHUNK: usize = 256 << 10;

/// Fills a node's disk for a while. Returns false if the node has no small disk.
pub async fn inject(world: &mut ChaosFleet, who: NodeRole, long: std::time::Duration) -> Result<bool> {
    let id = world.id(who).await?;
    let Some(disk) = world.disks.get(&id) else {
        return Ok(false);
    };
    disk.fill(NEARLY_FULL)?;
    tokio::time::sleep(long).await;
    disk.clear()?;
    Ok(true)
}

/// A tmpfs mounted at a data folder until this value is dropped.
pub struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Moves a stopped node's data to its own small disk. Needs root.
    pub fn below(node: &Node) -> Result<SmallDisk> {
        move_below(node, |at| SmallDisk::mount(at, NODE_MEGABYTES))
    }

    /// Moves a folder to its own small disk. The folder must not be in use.
    pub fn at(dir: &Path, megabytes: u32) -> Result<SmallDisk> {
        move_folder(dir, |at| SmallDisk::mount(at, megabytes))
    }

    fn mount(at: PathBuf, megabytes: u32) -> Result<SmallDisk> {
        run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "tmpfs"])
            .arg(&at))?;
        Ok(SmallDisk { at })
    }

    /// Fills the disk until at most `left` bytes are free.
    pub fn fill(&self, left: u64) -> Result<()> {
        let mut file = File::create(self.filler())?;
        while self.free()? > left {
            let more = (self.free()? - left).min(CHUNK as u64) as usize;
            file.write_all(&vec![7; more])?;
        }
        Ok(())
    }

    /// Frees the space that `fill` used.
    pub fn clear(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.filler())?)
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler")
    }

    fn free(&self) -> Result<u64> {
        let disk = rustix::fs::statvfs(&self.at)?;
        Ok(disk.f_bavail * disk.f_frsize)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node may still be using the disk.
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.at)) {
            eprintln!("{} stays mounted: {error:#}", Path::display(&self.at));
        }
    }
}

/// Moves a stopped node's data onto a new disk. `make` mounts that disk at the node's data folder.
pub(crate) fn move_below<D>(node: &Node, make: impl FnOnce(PathBuf) -> Result<D>) -> Result<D> {
    ensure!(!node.is_running(), "node {} must be stopped first", node.id());
    move_folder(node.data_dir(), make)
}

fn move_folder<D>(dir: &Path, make: impl FnOnce(PathBuf) -> Result<D>) -> Result<D> {
    let at = dir.to_owned();
    let aside = at.with_extension("aside");
    std::fs::rename(&at, &aside)?;
    std::fs::create_dir(&at)?;
    let disk = make(at.clone())?;
    run(Command::new("cp").arg("-a").arg(aside.join(".")).arg(&at))?;
    // Flush the copy, so that it is as durable as the original data, which the node had flushed.
    run(Command::new("sync").arg("--file-system").arg(&at))?;
    std::fs::remove_dir_all(aside)?;
    Ok(disk)
}

pub(crate) fn run(command: &mut Command) -> Result<()> {
    let ended = command.output().with_context(|| format!("starting {command:?}"))?;
    let why = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success(), "{command:?}: {why}");
    Ok(())
}
