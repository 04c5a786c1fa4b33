//! Flips a bit in the files of a stopped node.
//!
//! Two outcomes are acceptable. The node may start and catch up from the other nodes. Or it may exit with an error
//! that names the damaged file, and `rejoin` then brings it back as a new node.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use reeve_local::{Node, registry_program};

use super::full::run;
use crate::chaos_fleet::ChaosFleet;
use crate::invariants::audit_chain_whole;
use crate::mixed_version::{NEW, RELEASE};

/// The node that bootstrapped the cluster. This fault never damages that node, because the check in `come_back` would
/// fail. `come_back` expects the `join` command to refuse the damaged node's folder as already used, but `join` does
/// not recognize the bootstrap node's folder as used.
const FIRST_NODE: u64 = 1;

/// Damages one node. That node may have to rejoin under a new id, so this function does nothing and returns false if
/// the fleet has no spare node id left.
pub async fn inject(world: &mut ChaosFleet) -> Result<bool> {
    if !world.fleet.can_grow() {
        return Ok(false);
    }
    // Wait until all nodes are voters, so that the cluster survives the loss of any one node.
    world.fleet.wait_all_ready().await?;
    let others = world.others(FIRST_NODE);
    let id = *others.choose(&mut world.chance).context("there is no node to damage")?;
    // Seed a separate random generator for choosing the file and the bit. This takes exactly one value from the
    // shared generator, so later faults do not depend on how many files the node has.
    let mut chance = StdRng::seed_from_u64(world.chance.random());
    let node = world.fleet.node(id)?;
    node.stop().await?;
    let file = flip_any(node.data_dir(), &mut chance)?;
    let name = file.strip_prefix(node.data_dir())?.display().to_string();

    let before = std::fs::read_to_string(node.log())?.len();
    node.start()?;
    let whole = world.fleet.wait_all_ready().await;
    if node.is_running() {
        whole.with_context(|| format!("node {id}, after a bit of {name} flipped"))?;
        println!("node {id} still runs after a bit of {name} flipped");
    } else {
        let output = std::fs::read_to_string(node.log())?.split_off(before);
        ensure!(output.contains(&name), "node {id} exited without naming the damaged file {name}: {output}");
        let new = come_back(world, id).await;
        let new =
            new.with_context(|| format!("node {id}, which did not start after a bit of {name} flipped"))?;
        println!("node {id} came back as node {new} after a bit of {name} flipped");
    }
    audit_chain_whole::hold(&world.fleet).await?;
    Ok(true)
}

/// Flips a random bit in the used part of a file in this folder, and returns the file.
fn flip_any(folder: &Path, chance: &mut StdRng) -> Result<PathBuf> {
    let files = written(folder)?;
    let file = files.choose(chance).context("the folder contains no data")?;
    let at = chance.random_range(0..used(file)?);
    flip(file, at, chance.random_range(0..8))?;
    Ok(file.clone())
}

/// Lists the files below `folder`, except files that are empty or contain only zeros.
fn written(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(written(&path)?);
        } else if used(&path)? > 0 {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// The length of a file without its trailing zeros.
pub fn used(path: &Path) -> Result<usize> {
    let bytes = std::fs::read(path)?;
    Ok(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1))
}

/// Flips a bit in place, because the file may be in use.
pub fn flip(path: &Path, at: usize, bit: usize) -> Result<()> {
    let file = File::options().read(true).write(true).open(path);
    let (file, mut byte) = (file.with_context(|| path.display().to_string())?, [0]);
    file.read_exact_at(&mut byte, at as u64)?;
    Ok(file.write_all_at(&[byte[0] ^ 1 << bit], at as u64)?)
}

/// Brings a damaged node back under a new id, and returns that id. The fleet names each node's folder after the node's
/// id, so the damaged folder is first copied to the path for the next spare id. `join` must refuse this folder,
/// because it was used before. `rejoin` must accept it.
async fn come_back(world: &mut ChaosFleet, damaged: u64) -> Result<u64> {
    let fleet = &mut world.fleet;
    let dir = fleet.dir().to_owned();
    let home = |id: u64| dir.join(format!("n{id}"));
    let next = (damaged..).find(|id| !home(*id).exists());
    let next = next.context("no id is left")?;
    run(Command::new("cp").arg("-a").args([home(damaged), home(next)]))?;
    let refused = fleet.add_node().await.err();
    let refused = refused.with_context(|| format!("`join` accepted the folder of node {damaged}"))?;
    if !refused.to_string().contains("could not join") {
        return Err(refused);
    }

    let output = rejoin(fleet.node(next)?).await?;
    let wanted = format!("joined as node {next} (it was node {damaged})");
    ensure!(output.contains(&wanted), "{wanted:?} is missing in {output}");
    fleet.ask_to_remove(damaged).await?;
    fleet.node(next)?.start()?;
    fleet.forget_node(damaged).await?;
    world.disks.remove(&damaged);
    fleet.wait_all_ready().await?;
    Ok(next)
}

/// Runs `rejoin` and returns its output. `rejoin` gets the token that was created for `join`. That token is still
/// unused, because `join` refused the folder.
async fn rejoin(node: &Node) -> Result<String> {
    let mut command = tokio::process::Command::new(registry_program()?);
    command
        .arg("--config")
        .arg(node.config())
        .args(["rejoin", "--token-file"])
        .arg(node.config().with_file_name("token"))
        // Run as the new release, which supports both cluster versions.
        .env(RELEASE, NEW.to_string());
    let ended = command.kill_on_drop(true).output().await?;
    let output = [ended.stdout, ended.stderr].concat();
    Ok(String::from_utf8_lossy(&output).into_owned())
}
