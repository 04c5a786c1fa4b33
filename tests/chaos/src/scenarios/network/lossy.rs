//! Responses stay linearizable on a slow, lossy network. Real packets are dropped where possible.

use anyhow::Result;

use crate::faults::Fault;

pub async fn play() -> Result<()> {
    crate::scenarios::as_one_copy(
        14,
        &[Fault::StutterEverybody, Fault::SlowEverybody, Fault::StutterEverybody, Fault::LosePackets],
    )
    .await
}
