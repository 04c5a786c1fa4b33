//! Gives a node its own file system, small enough to be filled.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::Node;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

/// Big enough for what a test writes.
const NODE_MEGABYTES: u32 = 48;
/// Less than the reserve of such a disk (an eighth of it), and enough to go on writing for a while.
pub const NEARLY_FULL: u64 = 3 << 20;
const CHUNK: usize = 256 << 10;

/// Fills a node's disk for a while. False when it has none of its own.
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

/// A file system in memory at a data folder; it ends with this value.
pub struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Moves the data of a node that does not run to a disk of its own. It takes root.
    pub fn below(node: &Node) -> Result<SmallDisk> {
        move_below(node, |at| SmallDisk::mount(at, NODE_MEGABYTES))
    }

    /// The same for any folder that no process uses.
    pub fn at(dir: &Path, megabytes: u32) -> Result<SmallDisk> {
        move_folder(dir, |at| SmallDisk::mount(at, megabytes))
    }

    fn mount(at: PathBuf, megabytes: u32) -> Result<SmallDisk> {
        run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "tmpfs"])
            .arg(&at))?;
        Ok(SmallDisk { at })
    }

    /// Fills it until no more than so many bytes are free.
    pub fn fill(&self, left: u64) -> Result<()> {
        let mut file = File::create(self.filler())?;
        while self.free()? > left {
            let more = (self.free()? - left).min(CHUNK as u64) as usize;
            file.write_all(&vec![7; more])?;
        }
        Ok(())
    }

    /// Gives the room back.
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
        // Lazily: a node may still run on it.
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.at)) {
            eprintln!("{} stays mounted: {error:#}", Path::display(&self.at));
        }
    }
}

/// Puts the data of a node that does not run on what is made at its folder.
pub(crate) fn move_below<D>(node: &Node, make: impl FnOnce(PathBuf) -> Result<D>) -> Result<D> {
    ensure!(!node.is_running(), "node {} runs", node.id());
    move_folder(node.data_dir(), make)
}

fn move_folder<D>(dir: &Path, make: impl FnOnce(PathBuf) -> Result<D>) -> Result<D> {
    let at = dir.to_owned();
    let aside = at.with_extension("aside");
    std::fs::rename(&at, &aside)?;
    std::fs::create_dir(&at)?;
    let disk = make(at.clone())?;
    run(Command::new("cp").arg("-a").arg(aside.join(".")).arg(&at))?;
    // What only the copy has in memory is nothing that the node wrote and flushed.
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
