//! Moves nodes' wall clocks by an hour with libfaketime. The monotonic clock and timers are unaffected.
//!
//! `inject` sets all clocks two hours ahead, and then moves one node's clock by an hour. `inject_on_one_node` moves
//! one node's clock, and leaves the other clocks correct.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Builder, ProxyMode};
use tempfile::TempDir;

use crate::chaos_fleet::{ChaosFleet, NodeRole, SPARES};

const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
const LIBRARY_ARM: &str = "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1";
const NODES_MAX: u64 = 3 + SPARES;
pub const HOUR_S: i64 = 3_600;
/// How long a new clock offset needs to take effect. libfaketime rereads the offset file once a second.
pub const CLOCK_RELOAD_DELAY: Duration = Duration::from_millis(1_100);
/// How long the links stay cut. This is long enough for every connection to be reset.
const BREAK: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Jump {
    Ahead,
    Back,
}

/// The files from which libfaketime reads each node's clock offset.
pub struct Clocks {
    folder: TempDir,
    library: &'static str,
}

impl Clocks {
    /// Creates clocks without an offset.
    pub fn new() -> Result<Clocks> {
        let there = [LIBRARY, LIBRARY_ARM].into_iter().find(|path| std::path::Path::new(path).exists());
        let library =
            there.context("libfaketime (a Debian package) is missing; scripts/setup.sh test installs it")?;
        let clocks = Clocks { folder: tempfile::tempdir()?, library };
        (1..=NODES_MAX).try_for_each(|node| clocks.set(node, 0))?;
        Ok(clocks)
    }

    /// Configures each node of a fleet to use its fake clock.
    pub fn plant(&self, builder: Builder) -> Builder {
        let builder = builder
            .node_env("LD_PRELOAD", self.library)
            .node_env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .node_env("FAKETIME_CACHE_DURATION", "1")
            .node_env("NO_FAKE_STAT", "1");
        (1..=NODES_MAX).fold(builder, |builder, node| {
            let file = self.file(node).to_string_lossy().into_owned();
            builder.node_env_of(node, "FAKETIME_TIMESTAMP_FILE", &file)
        })
    }

    /// Sets a node's offset from the real time. Positive values are ahead.
    pub fn set(&self, node: u64, seconds: i64) -> Result<()> {
        let fresh = self.file(node).with_extension("new");
        std::fs::write(&fresh, format!("{seconds:+}\n"))?;
        Ok(std::fs::rename(&fresh, self.file(node))?)
    }

    fn file(&self, node: u64) -> PathBuf {
        self.folder.path().join(format!("n{node}"))
    }
}

/// Moves only one node's clock. The node's incoming and outgoing connections are then reset, so that certificates are
/// verified while the clock is wrong. Returns false if the fleet has no fake clocks.
pub async fn inject_on_one_node(
    world: &mut ChaosFleet,
    who: NodeRole,
    jump: Jump,
    long: Duration,
) -> Result<bool> {
    let id = world.id(who).await?;
    let Some(clocks) = &world.clocks else {
        return Ok(false);
    };
    let hours = match jump {
        Jump::Ahead => 1,
        Jump::Back => -1,
    };
    clocks.set(id, hours * HOUR_S)?;
    tokio::time::sleep(CLOCK_RELOAD_DELAY).await;
    break_connections(world, id).await;
    tokio::time::sleep(long).await;
    clocks_right(world)?;
    tokio::time::sleep(CLOCK_RELOAD_DELAY).await;
    break_connections(world, id).await;
    ensure!(world.fleet.node(id)?.is_running(), "node {id} has exited");
    Ok(true)
}

/// Resets all clocks. The reset takes effect within `CLOCK_RELOAD_DELAY`.
pub fn clocks_right(world: &ChaosFleet) -> Result<()> {
    let clocks = world.clocks.as_ref().context("the fleet has no fake clocks")?;
    world.others(0).iter().try_for_each(|id| clocks.set(*id, 0))
}

/// Resets all connections to and from this node.
pub async fn break_connections(world: &ChaosFleet, id: u64) {
    world.fleet.hops().set_around(&format!("n{id}"), ProxyMode::Cut);
    tokio::time::sleep(BREAK).await;
    world.fleet.hops().heal();
}

/// Moves all clocks two hours ahead, and then moves one node's clock an hour ahead or back. Returns false if the fleet
/// has no fake clocks.
pub async fn inject(world: &mut ChaosFleet, who: NodeRole, jump: Jump, long: Duration) -> Result<bool> {
    let Some(clocks) = &world.clocks else {
        return Ok(false);
    };
    let ids: Vec<u64> = world.fleet.nodes().iter().map(|node| node.id()).collect();
    ids.iter().try_for_each(|id| clocks.set(*id, 2 * HOUR_S))?;
    tokio::time::sleep(CLOCK_RELOAD_DELAY).await;
    let id = world.id(who).await?;
    let clocks = world.clocks.as_ref().context("the fleet has no fake clocks")?;
    let hours = match jump {
        Jump::Ahead => 3,
        Jump::Back => 1,
    };
    clocks.set(id, hours * HOUR_S)?;
    tokio::time::sleep(CLOCK_RELOAD_DELAY + long).await;
    ids.iter().try_for_each(|id| clocks.set(*id, 0))?;
    tokio::time::sleep(CLOCK_RELOAD_DELAY).await;
    ensure!(world.fleet.node(id)?.is_running(), "node {id} has exited");
    Ok(true)
}
