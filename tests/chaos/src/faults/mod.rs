//! The faults that can be injected into a fleet. Each file injects one kind of fault, and also undoes it.
//!
//! A scenario calls the faults that it needs directly. Runs that pick faults at random use `inject`, which applies a
//! given fault for a while.

pub mod certificates;
pub mod clock;
pub mod cpu;
pub mod disk;
pub mod membership;
pub mod network;
pub mod node;
pub mod upgrade;

use std::time::Duration;

use anyhow::Result;

use crate::chaos_fleet::ChaosFleet;
use crate::chaos_fleet::NodeRole::{self, Follower, Leader};

/// A fault that affects the registry. `inject` ends the fault before it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill(node::kill::KillTarget),
    /// Kills all nodes. The old leader and an outdated follower restart first, and the up-to-date followers later.
    RiseWithoutWitness,
    Pause(NodeRole),
    /// Cuts a node off from the other nodes in both directions. Clients still reach it.
    Cut(NodeRole),
    /// Cuts a node off from the other nodes and from clients.
    Isolate(NodeRole),
    /// Drops all messages from the other nodes to one node.
    HearsNobody(NodeRole),
    /// Drops all messages from one node to the other nodes.
    ReachesNobody(NodeRole),
    /// Cuts the link between the leader and one follower. Both still reach the third node.
    Bridge,
    Flap(NodeRole),
    SlowEverybody,
    /// Adds half a second of delay each way between every agent and the registry.
    DistantAgents,
    StutterEverybody,
    /// Makes the kernel drop some packets on every link.
    LosePackets,
    /// Kills a node and drops every packet to and from it.
    LoseHost(NodeRole),
    HalfOpen(NodeRole),
    Freeze(NodeRole),
    FillDisk(NodeRole),
    StallDisk(NodeRole),
    /// Each flush of every node takes 300 ms.
    SlowDisks,
    /// Exhausts a node's file descriptors.
    NoHandles(NodeRole),
    Clock(NodeRole, clock::Jump),
    /// Only one node's clock is wrong.
    ClockAlone(NodeRole, clock::Jump),
    /// Lets a node run for only a tenth of the time.
    Slow(NodeRole),
    Replace(NodeRole),
    RollingRestart,
    RotateCertificates,
    /// Flips a bit in a stopped node's file. The node then recovers, or rejoins under a new id.
    FlipBit,
    /// Restarts each node in turn as the next release.
    Upgrade,
}

/// The faults that work on any fleet. The other faults need fake clocks, small disks or root, or take a long time.
pub const PLAIN: [Fault; 16] = [
    Fault::Kill(node::kill::KillTarget::Leader),
    Fault::Kill(node::kill::KillTarget::Follower),
    Fault::Kill(node::kill::KillTarget::Majority),
    Fault::Kill(node::kill::KillTarget::All),
    Fault::Pause(Leader),
    Fault::Pause(Follower),
    Fault::Cut(Leader),
    Fault::Isolate(Leader),
    Fault::HearsNobody(Leader),
    Fault::ReachesNobody(Leader),
    Fault::Bridge,
    Fault::Flap(Leader),
    Fault::SlowEverybody,
    Fault::StutterEverybody,
    Fault::HalfOpen(Leader),
    Fault::Freeze(Follower),
];

/// The faults that are not in `PLAIN`. Some of them need fake clocks, small disks or root.
pub const FURTHER: [Fault; 33] = [
    Fault::Slow(Leader),
    Fault::Slow(Follower),
    Fault::ClockAlone(Leader, clock::Jump::Ahead),
    Fault::ClockAlone(Leader, clock::Jump::Back),
    Fault::ClockAlone(Follower, clock::Jump::Ahead),
    Fault::ClockAlone(Follower, clock::Jump::Back),
    Fault::LosePackets,
    Fault::LoseHost(Leader),
    Fault::LoseHost(Follower),
    Fault::RiseWithoutWitness,
    Fault::Cut(Follower),
    Fault::HearsNobody(Follower),
    Fault::ReachesNobody(Follower),
    Fault::Flap(Follower),
    Fault::HalfOpen(Follower),
    Fault::FillDisk(Leader),
    Fault::FillDisk(Follower),
    Fault::StallDisk(Leader),
    Fault::StallDisk(Follower),
    Fault::NoHandles(Leader),
    Fault::NoHandles(Follower),
    Fault::Clock(Leader, clock::Jump::Ahead),
    Fault::Clock(Leader, clock::Jump::Back),
    Fault::Clock(Follower, clock::Jump::Ahead),
    Fault::Clock(Follower, clock::Jump::Back),
    Fault::Replace(Follower),
    Fault::Replace(Leader),
    Fault::RollingRestart,
    Fault::RotateCertificates,
    Fault::FlipBit,
    Fault::Upgrade,
    Fault::DistantAgents,
    Fault::SlowDisks,
];

/// Injects a fault for the duration `long`. Some faults, such as an upgrade, run until they are done instead. Returns
/// false if the fleet is not set up for the fault.
pub async fn inject(world: &mut ChaosFleet, fault: Fault, long: Duration) -> Result<bool> {
    match fault {
        Fault::Kill(crowd) => node::kill::inject(world, crowd, long).await?,
        Fault::RiseWithoutWitness => node::kill::all_to_rise_without_a_witness(world, long).await?,
        Fault::Pause(who) => node::pause::inject(world, who, long).await?,
        Fault::Cut(who) => network::partition::cut(world, who, long).await?,
        Fault::Isolate(who) => network::partition::isolate(world, who, long).await?,
        Fault::HearsNobody(who) => network::partition::hears_nobody(world, who, long).await?,
        Fault::ReachesNobody(who) => network::partition::reaches_nobody(world, who, long).await?,
        Fault::Bridge => network::partition::bridge(world, long).await?,
        Fault::Flap(who) => network::partition::flap(world, who, long).await?,
        Fault::SlowEverybody => network::degraded::slow(world, long).await,
        Fault::DistantAgents => network::degraded::distant_agents(world, long).await,
        Fault::StutterEverybody => network::degraded::stutter(world, long).await,
        Fault::LosePackets => return network::packet_loss::some(world, long).await,
        Fault::LoseHost(who) => return network::packet_loss::host(world, who, long).await,
        Fault::HalfOpen(who) => network::degraded::half_open(world, who, long).await?,
        Fault::Freeze(who) => network::degraded::freeze(world, who, long).await?,
        Fault::FillDisk(who) => return disk::full::inject(world, who, long).await,
        Fault::StallDisk(who) => disk::stall::inject(world, who, long).await?,
        Fault::SlowDisks => disk::stall::slow_everywhere(world, long).await?,
        Fault::NoHandles(who) => node::file_descriptors::inject(world, who, long).await.map(drop)?,
        Fault::Slow(who) => node::slow::inject(world, who, long).await?,
        Fault::ClockAlone(who, jump) => return clock::inject_on_one_node(world, who, jump, long).await,
        Fault::Clock(who, jump) => return clock::inject(world, who, jump, long).await,
        Fault::Replace(who) => return membership::replace(world, who).await,
        Fault::RollingRestart => node::restart::rolling(&world.fleet).await?,
        Fault::RotateCertificates => certificates::rotate(&world.fleet).await?,
        Fault::FlipBit => return disk::bit_flips::inject(world).await,
        Fault::Upgrade => return upgrade::rolling(&world.fleet).await,
    }
    Ok(true)
}
