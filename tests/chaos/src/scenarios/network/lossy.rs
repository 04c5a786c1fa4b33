//! Responses stay linearizable on a slow, lossy network. Real packets are dropped where possible.

use anyhow::Result;

use crate::faults::Fault;
use crate::faults::network::packet_loss;

pub async fn play() -> Result<()> {
    if let Some(why) = packet_loss::missing() {
        reeve_support::skip(&format!("no packet is dropped: {why}"))?;
    }
    crate::scenarios::as_one_copy(
        14,
        &[Fault::StutterEverybody, Fault::SlowEverybody, Fault::StutterEverybody, Fault::LosePackets],
    )
    .await
}
