//! Each flush takes five seconds on the leader, then on a follower, then 300 ms on all: nothing is acknowledged early.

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
