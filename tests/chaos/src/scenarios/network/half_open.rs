//! Half-open connections are detected and replaced.

use anyhow::Result;

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::faults::Fault;

pub async fn play() -> Result<()> {
    crate::scenarios::as_one_copy(
        13,
        &[Fault::HalfOpen(Leader), Fault::HalfOpen(Follower), Fault::Freeze(Leader)],
    )
    .await
}
