//! The leader and a follower share only a third node: responses stay correct and a majority is found.

use anyhow::Result;

use crate::faults::Fault;

pub async fn play() -> Result<()> {
    crate::scenarios::as_one_copy(11, &[Fault::Bridge; 3]).await
}
