//! Deterministic simulation: real consensus nodes on one thread, with simulated time, network and disks.
//!
//! ```text
//! seed ─► run: bootstrap ─► clients + faults ─► heal ─► check       oracle: the invariants
//!          │                                                          ▲
//!          ├─ executor: all tasks of all nodes, a virtual clock       ├─ clients' responses, views, applied entries
//!          ├─ network + transport: delay, loss, duplicates, cuts      │
//!          └─ disk: a crash loses what was not flushed              history: the events, fixed by the seed
//! ```
//! The simulation runs the production `Consensus`, including its loops, peer service and snapshots. It does not use
//! the real log files, TLS or sockets.
//!
//! To repeat one seed, set `SIM_SEED=7 SIM_SEEDS=1`. To run many seeds, use `make sim SEEDS=5000 SEED=1`.

mod client;
mod cluster;
pub(crate) mod environment;
mod faults;
mod history;
mod membership;
mod oracle;
mod rng;
mod run;
mod scenarios;
mod seeds;
