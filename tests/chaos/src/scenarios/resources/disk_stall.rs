//! Slows down disk flushes. No write may be acknowledged before it is durable.
//!
//! Each flush takes five seconds, first on the leader and then on a follower. Finally, each flush takes 300 ms on all
//! nodes.

use anyhow::Result;

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::faults::Fault;

pub async fn play() -> Result<()> {
    crate::scenarios::as_one_copy(
        17,
        &[Fault::StallDisk(Leader), Fault::StallDisk(Follower), Fault::SlowDisks],
    )
    .await
}
