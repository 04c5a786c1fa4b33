//! Simulated clients. They write, retry their writes, and read at every consistency level. They report each result to
//! the oracle, which checks the invariants.

use std::time::Duration;

use reeve_domain::group::Region;
use reeve_domain::{Actor, Command, Revision};

use super::super::cluster::{entry, name};
use super::cluster::{SimCluster, chance, drawn, pick};
use super::environment::executor::now_ns;
use super::environment::runtime::time::{now, sleep};
use super::history::tell;
use crate::{Committed, ReadConsistency, Unavailable};

/// The number of region names that clients compete for.
const CONTENDED: u64 = 40;
const TRIES_MAX: u64 = 8;

/// Runs one client until the simulation ends.
pub async fn play(world: SimCluster, number: u64) {
    let mut sequence = 0;
    while !world.is_over() {
        sleep(Duration::from_millis(drawn(5..150))).await;
        match drawn(0..100) {
            0..50 => {
                sequence += 1;
                write(&world, number, sequence).await;
            }
            50..75 => read(&world, number).await,
            75..95 => read_locally(&world).await,
            _ => at_least(&world).await,
        }
    }
}

pub fn region(text: &str) -> Command {
    Command::CreateRegion(Region { name: name(text), display_name: String::new() })
}

async fn write(world: &SimCluster, number: u64, sequence: u64) {
    let unique = !chance(15);
    let text = match unique {
        true => format!("u{number}-{sequence}"),
        false => format!("c{}", drawn(0..CONTENDED)),
    };
    let request = format!("client-{number}-{sequence}");
    let floor = world.oracle().floor();
    let tries = drawn(1..TRIES_MAX);
    for _ in 0..tries {
        let response = say(world, region(&text), &request).await;
        if let Some((node, committed)) = response {
            let summary = match &committed.outcome {
                Ok(_) => "done".to_owned(),
                Err(refusal) => refusal.to_string(),
            };
            tell(format!(
                "client {number}: {request} creates {text} at node {node}: {summary}, {:?}",
                committed.revision
            ));
            world.oracle().answered(&request, &committed, floor, unique);
            if !chance(20) {
                return;
            }
            // Pretend that the response was lost, and retry.
        }
        sleep(Duration::from_millis(drawn(1..400))).await;
        if world.is_over() {
            return;
        }
    }
}

/// Proposes a command through a random node. Returns `None` if the outcome is unknown.
pub async fn say(world: &SimCluster, command: Command, request: &str) -> Option<(u64, Committed)> {
    let node = pick(&world.running())?;
    let proposal = entry(Actor::Controller, Some(request), command);
    let limit = Duration::from_millis(drawn(300..4_000));
    let oracle = world.oracle().clone();
    let response: Option<Result<Committed, Unavailable>> = world
        .at(node, |consensus| async move {
            let response = consensus.propose(proposal, now() + limit).await;
            if let Ok(committed) = &response
                && consensus.published().state.revision < committed.revision
            {
                oracle.fail(format!("node {node} responded before it had applied the write"));
            }
            response
        })
        .await;
    response?.ok().map(|committed| (node, committed))
}

async fn read(world: &SimCluster, number: u64) {
    let Some(node) = pick(&world.running()) else {
        return;
    };
    let floor = world.oracle().floor();
    let limit = Duration::from_millis(drawn(300..3_000));
    let read = world
        .at(
            node,
            |consensus| async move { consensus.read(ReadConsistency::Linearizable, now() + limit).await },
        )
        .await;
    if let Some(Ok(view)) = read {
        let revision = view.state().revision;
        tell(format!("client {number} reads {revision:?} at node {node}"));
        world.oracle().read(node, view.state(), floor);
    }
}

/// Reads without waiting for the leader, and checks the staleness that the node reports.
async fn read_locally(world: &SimCluster) {
    let Some(node) = pick(&world.running()) else {
        return;
    };
    let level = match chance(50) {
        true => ReadConsistency::Stale,
        false => ReadConsistency::Bounded(Duration::from_millis(drawn(50..2_000))),
    };
    let observed = world
        .at(node, |consensus| async move {
            let started_ns = now_ns();
            (started_ns, consensus.read(level, now()).await)
        })
        .await;
    let Some((started_ns, Ok(view))) = observed else {
        return;
    };
    if let ReadConsistency::Bounded(max) = level
        && view.staleness.is_none_or(|age| age > max) != view.stale
    {
        world
            .oracle()
            .fail(format!("node {node} set the stale flag wrongly for a staleness of {:?}", view.staleness));
    }
    match view.staleness {
        Some(age) => world.oracle().aged(node, view.state(), age, started_ns),
        None => world.oracle().holds(node, view.state()),
    }
}

async fn at_least(world: &SimCluster) {
    let Some(node) = pick(&world.running()) else {
        return;
    };
    let floor = Revision(world.oracle().floor());
    let limit = Duration::from_millis(drawn(10..1_000));
    let read = world
        .at(
            node,
            |consensus| async move { consensus.read(ReadConsistency::AtLeast(floor), now() + limit).await },
        )
        .await;
    if let Some(Ok(view)) = read {
        if view.state().revision < floor {
            world.oracle().fail(format!("node {node} returned a revision below {floor:?}"));
        }
        world.oracle().holds(node, view.state());
    }
}
