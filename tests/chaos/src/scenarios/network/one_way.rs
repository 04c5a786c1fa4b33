//! A node's links to the other nodes work in one direction only. Clients still reach the node, and its responses must
//! stay correct.

use anyhow::Result;

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::faults::Fault;

pub async fn play() -> Result<()> {
    let faults = [
        Fault::HearsNobody(Leader),
        Fault::ReachesNobody(Leader),
        Fault::HearsNobody(Follower),
        Fault::ReachesNobody(Follower),
    ];
    crate::scenarios::as_one_copy(15, &faults).await
}
