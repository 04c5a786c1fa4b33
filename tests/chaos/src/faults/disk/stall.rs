//! Delays the flushes of running nodes, using strace.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::chaos_fleet::{ChaosFleet, NodeRole};
use crate::probes::strace::Trace;

const STALL: &str = "inject=fdatasync:delay_enter=5000000";
const SLOW: &str = "inject=fsync,fdatasync:delay_enter=300000";
/// The minimum duration of the fault. A shorter one would have no visible effect.
const LONG_MIN: Duration = Duration::from_secs(2);

pub async fn inject(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<()> {
    let id = world.id(who).await?;
    let pid = world.fleet.node(id)?.pid().context("the node is not running")?;
    let trace = Trace::attach(pid, "fdatasync", &["-e", STALL])?;
    tokio::time::sleep(long.max(LONG_MIN)).await;
    trace.end().map(drop)
}

pub async fn slow_everywhere(world: &ChaosFleet, long: Duration) -> Result<()> {
    let pids = world.fleet.nodes().iter().filter_map(|node| node.pid());
    let traces = pids.map(|pid| Trace::attach(pid, "fsync,fdatasync", &["-e", SLOW]));
    let traces: Vec<Trace> = traces.collect::<Result<_>>()?;
    tokio::time::sleep(long.max(LONG_MIN)).await;
    traces.into_iter().try_for_each(|trace| trace.end().map(drop))
}
