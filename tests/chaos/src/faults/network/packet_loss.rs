//! Drops real packets with nftables, so that TCP retransmits with backoff and reports no error.
//!
//! Dropping all packets simulates a lost host, which neither resets nor refuses connections.
//!
//! In a test fleet, each link between two processes goes through its own proxy port, so the rules select links by
//! port. The rules are in a table that is owned by a child `nft` process. The kernel removes the table when `nft`
//! exits, so no rule is left even if the test process is killed.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

/// The percentage of packets that are dropped on every link, in each direction.
const LOST_PERCENT: u8 = 5;
const ALL: u8 = 100;
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A guard for the nftables rules. Packets are lost for as long as the guard exists.
pub struct PacketLoss {
    table: String,
    nft: Child,
}

/// Why this machine cannot drop packets; `None` if it can.
pub fn missing() -> Option<String> {
    match PacketLoss::on(&BTreeSet::from([1]), 1) {
        Ok(_) => None,
        Err(why) => Some(format!("{why:#}")),
    }
}

impl PacketLoss {
    /// Randomly drops `percent` of the packets to and from these loopback ports. Needs root.
    fn on(ports: &BTreeSet<u16>, percent: u8) -> Result<PacketLoss> {
        let table = format!("reeve_{}", uuid::Uuid::new_v4().simple());
        let mut nft = Command::new("nft")
            .arg("-i")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("nft (the Debian package nftables) is missing; scripts/setup.sh test installs it")?;
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let ports = ports.join(", ");
        let mut rules = format!("add table inet {table} {{ flags owner; }}\n");
        rules +=
            &format!("add chain inet {table} in {{ type filter hook input priority 0; policy accept; }}\n");
        // nft rejects `mod 100 < 100`, so omit the condition to drop all packets.
        let chance = match percent {
            ALL => String::new(),
            some => format!("numgen random mod {ALL} < {some} "),
        };
        for end in ["dport", "sport"] {
            rules +=
                &format!("add rule inet {table} in iif lo tcp {end} {{ {ports} }} {chance}counter drop\n");
        }
        let mut stdin = nft.stdin.take().context("nft has no standard input")?;
        stdin.write_all(rules.as_bytes())?;
        stdin.flush()?;
        nft.stdin = Some(stdin);
        let loss = PacketLoss { table, nft };
        let end = Instant::now() + TIMEOUT;
        while loss.rules().is_none_or(|rules| !rules.contains(" sport ")) {
            ensure!(
                Instant::now() < end && is_there(&loss.nft),
                "nft did not install the rules; it needs root, and a kernel with nf_tables"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(loss)
    }

    /// The number of packets dropped so far.
    pub fn lost(&self) -> u64 {
        let rules = self.rules().unwrap_or_default();
        let mut words = rules.split_whitespace();
        let mut lost = 0;
        while let Some(word) = words.next() {
            if word == "packets" {
                lost += words.next().and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
            }
        }
        lost
    }

    fn rules(&self) -> Option<String> {
        let listed = Command::new("nft").args(["list", "table", "inet", &self.table]).output().ok()?;
        let text = String::from_utf8_lossy(&listed.stdout).into_owned();
        listed.status.success().then_some(text)
    }
}

/// Whether nft is still running. It exits at once if the kernel rejects its request.
fn is_there(nft: &Child) -> bool {
    std::path::Path::new(&format!("/proc/{}/fd/0", nft.id())).exists()
}

impl Drop for PacketLoss {
    fn drop(&mut self) {
        // nft exits when its input is closed, and the kernel then removes the table.
        drop(self.nft.stdin.take());
        if let Err(error) = self.nft.wait() {
            eprintln!("cannot wait for nft to exit, so it may still drop packets: {error}");
        }
    }
}

/// Returns the proxy ports of the selected links. A link is selected if `is_meant` returns true for the name of either
/// of its ends.
fn ports(fleet: &Fleet, is_meant: impl Fn(&str) -> bool) -> Result<BTreeSet<u16>> {
    let mut ports = BTreeSet::new();
    for name in fleet.hops().names() {
        let (from, to) = name.split_once("->").context("a link's name does not have the form `from->to`")?;
        if is_meant(from) || is_meant(to) {
            let address = fleet.hops().get(name)?.address();
            let port = address.rsplit_once(':').map(|(_, port)| port.parse());
            ports.insert(port.context("a proxy address has no port")??);
        }
    }
    Ok(ports)
}

/// Drops every packet to and from a node, including the traffic of its clients.
pub fn lose_host(fleet: &Fleet, id: u64) -> Result<PacketLoss> {
    let host = format!("n{id}");
    PacketLoss::on(&ports(fleet, |end| end == host)?, ALL)
}

/// Drops some packets on every link. Returns false if this machine cannot drop packets.
pub async fn some(world: &mut ChaosFleet, long: Duration) -> Result<bool> {
    if missing().is_some() {
        return Ok(false);
    }
    let loss = PacketLoss::on(&ports(&world.fleet, |_| true)?, LOST_PERCENT)?;
    tokio::time::sleep(long).await;
    ensure!(loss.lost() > 0, "no packet was lost");
    Ok(true)
}

/// Simulates the silent loss of a node's host, and later restarts the node from its disk. Returns false if this machine
/// cannot drop packets.
pub async fn host(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<bool> {
    if missing().is_some() {
        return Ok(false);
    }
    let id = world.id(who).await?;
    let loss = lose_host(&world.fleet, id)?;
    // The kernel resets the connections of a killed process. Kill the node only after the rules are in place, so that
    // those resets are dropped too.
    world.fleet.node(id)?.kill9()?;
    tokio::time::sleep(long).await;
    ensure!(loss.lost() > 0, "no packet of node {id} was dropped");
    drop(loss);
    world.fleet.node(id)?.start()?;
    Ok(true)
}
