//! Reports to the registry that this process has released older credentials, retrying on failure.

use std::time::Duration;

use reeve_proto::backoff::{Backoff, jittered};
use reeve_proto::v1::AcknowledgeCredentialRequest;
use tokio::{
    sync::mpsc::UnboundedReceiver,
    time::{Instant, sleep, sleep_until},
};
use tonic::{Code, Request};

use crate::Error;
use crate::error::status::RpcError;
use crate::pools::{Acknowledgement, CredentialTracker};
use crate::rpc::Api;
use crate::trace::debug;

const TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The delay between final reports. A final report tells the registry that this process no longer holds any credential
/// of a tenant.
///
/// The registry counts these reports towards its rate limit for fetching credentials. With this delay, they use at
/// most a tenth of that limit. The delay is skipped when many reports are waiting.
const FINAL_REPORT_PAUSE: Duration = Duration::from_millis(20);

/// Sends the acknowledgements from the `due` queue in order. While that queue is empty, sends the final reports for
/// tenants that are no longer in use. The queue has priority, because a password rotation may be waiting for one of
/// its acknowledgements.
pub(crate) async fn run(api: Api, held: CredentialTracker, mut due: UnboundedReceiver<Acknowledgement>) {
    let mut last_pause = Instant::now();
    loop {
        let final_report = async {
            if !held.is_crowded() {
                sleep_until(last_pause).await;
            }
            let one = held.final_report().await;
            last_pause = Instant::now() + FINAL_REPORT_PAUSE;
            one
        };
        let one = tokio::select! {
            biased;
            Some(one) = due.recv() => one,
            one = final_report => one,
        };
        let mut backoff = Backoff::between(PAUSE_MIN, PAUSE_MAX);
        while let Err(error) = send_acknowledgement(&api, &one, TIMEOUT).await {
            let pause = backoff.next_pause();
            // A rejected request would be rejected again, so drop it. Other errors may be temporary.
            let is_nodes_fault =
                |rpc_error: &RpcError| rpc_error.status().code() == Code::Internal && pause < PAUSE_MAX;
            if matches!(&error, Error::Refused(rpc_error) if !is_nodes_fault(rpc_error)) {
                debug!(tenant = %one.tenant, %error, "the registry rejected a credential acknowledgement");
                break;
            }
            sleep(jittered(pause, rand::random())).await;
        }
    }
}

/// Sends one acknowledgement.
pub(crate) async fn send_acknowledgement(
    api: &Api,
    one: &Acknowledgement,
    timeout: Duration,
) -> Result<(), Error> {
    let mut request = Request::new(AcknowledgeCredentialRequest {
        tenant_id: one.tenant.to_string(),
        version: one.version,
        instance: one.instance.clone(),
    });
    request.set_timeout(timeout);
    api.resolver().acknowledge_credential(request).await?;
    Ok(())
}
