//! Delays a step's report until the tenant's personal logins can use its new database.

use std::time::Duration;

use reeve_domain::TenantId;
use reeve_domain::machine::operation::Goal;
use reeve_proto::v1::StepOrder;
use tokio::sync::oneshot;
use tracing::warn;

use super::StepExecutor;
use super::order::spec;

/// How long a step's report waits for the tenant's personal logins.
const LOGINS_WAIT: Duration = Duration::from_secs(20);

/// Asks to set up a tenant's personal logins now. Dropping the request answers it.
pub(crate) struct LoginRequest {
    pub tenant: TenantId,
    _answer: oneshot::Sender<()>,
}

impl StepExecutor {
    /// Lets the tenant's personal logins use its new database before the operation reports success. A restore ends with
    /// its swap. A move's target gets the logins only with the switch, and its one step after that drops a database.
    /// The caller must not hold the tenant's lock.
    pub(super) async fn wait_for_logins(&self, goal: Goal, order: &StepOrder) {
        let is_due = matches!(goal, Goal::SwapDatabase | Goal::DropSideDatabase);
        let (true, Some(requests), Ok(spec)) = (is_due, self.login_requests.get(), spec(order)) else {
            return;
        };
        let (answer, answered) = oneshot::channel();
        let asking = async {
            // A failure drops the request, which ends the wait.
            let _ = requests.send(LoginRequest { tenant: spec.id.clone(), _answer: answer }).await;
            let _ = answered.await;
        };
        if tokio::time::timeout(LOGINS_WAIT, asking).await.is_err() {
            warn!(tenant = %spec.id, "the tenant's personal logins are not set up yet; the agent keeps trying");
        }
    }
}
