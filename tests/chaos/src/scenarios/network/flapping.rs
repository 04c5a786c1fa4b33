//! Links switch between cut and healed ten times a second. The leader may change, but responses stay linearizable.

use anyhow::Result;

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::faults::Fault;

pub async fn play() -> Result<()> {
    crate::scenarios::as_one_copy(12, &[Fault::Flap(Leader), Fault::Flap(Follower), Fault::Flap(Leader)])
        .await
}
