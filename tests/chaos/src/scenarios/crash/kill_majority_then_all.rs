//! Under load, kills a majority that includes the leader, and later kills every node. Acknowledged writes must survive.

use anyhow::Result;

use crate::faults::Fault;
use crate::faults::node::kill::KillTarget::{All, Follower, Majority};

pub async fn play() -> Result<()> {
    let faults = [Fault::Kill(Majority), Fault::Kill(All), Fault::Kill(Follower), Fault::Kill(All)];
    crate::scenarios::as_one_copy(16, &faults).await
}
