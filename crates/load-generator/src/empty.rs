//! Calls an RPC that does nothing, to measure the fixed cost of a call.

use reeve_client::grpc::v1::bench_service_client::BenchServiceClient;
use reeve_client::v1;
use tonic::transport::Channel;

use crate::driver::{Load, drive};
use crate::tally::Tally;
use crate::target::reason_of;

/// Runs the load with empty calls.
pub async fn measure(channels: &[Channel], load: &Load) -> Tally {
    drive(load, |worker| {
        let client = BenchServiceClient::new(channels[worker % channels.len()].clone());
        move |_| {
            let mut client = client.clone();
            async move {
                let answered = client.empty(v1::EmptyRequest {}).await;
                answered.map(drop).map_err(|status| reason_of(&status))
            }
        }
    })
    .await
}
