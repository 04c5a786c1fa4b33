//! A leader whose state diverges notifies the other nodes before it exits.

use anyhow::Result;

use crate::divergence::{is_reported, without};

/// Node 1 is the initial leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_leader_notifies_the_others_before_it_exits() -> Result<()> {
    let fleet = without(1).await?;
    is_reported(&fleet, 1).await?;
    fleet.shutdown().await
}
