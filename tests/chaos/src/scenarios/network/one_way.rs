//! A node can only send, or only receive: clients still reach it, and its responses must stay correct.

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
