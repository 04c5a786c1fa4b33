//! The leader and a follower are cut off from each other, but both reach the third node. Responses stay linearizable.

use anyhow::Result;

use crate::faults::Fault;

pub async fn play() -> Result<()> {
    crate::scenarios::as_one_copy(11, &[Fault::Bridge; 3]).await
}
