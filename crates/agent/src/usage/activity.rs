//! Answers the registry's questions about a tenant's sessions and logged errors.

use std::time::Duration;

use reeve_database::usage::activity::{activity, signal};
use reeve_domain::TenantId;
use reeve_host::{Mode, logged_errors};
use reeve_proto::v1::{ActivityQuestion, MemberActivity};

use crate::hosting::Hosting;

/// The registry stops waiting for an answer after this long.
const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn answer(hosting: &Hosting, question: &ActivityQuestion) -> MemberActivity {
    let work = async {
        let tenant = TenantId::parse(&question.tenant_id).map_err(|error| error.to_string())?;
        match question.cancel_pid {
            _ if question.errors => {
                let host = hosting.own().ok_or("the server's log is the provider's responsibility")?;
                let found = logged_errors::find(host, tenant).await;
                Ok(MemberActivity {
                    logged_errors: Some(found.map_err(|error| error.to_string())?),
                    ..Default::default()
                })
            }
            _ if hosting.own().is_none() && !hosting.is_ready() => {
                Err("the server is down, or another agent manages the server".to_owned())
            }
            0 => activity(hosting.server(), &tenant, hosting.mode() == Mode::Primary)
                .await
                .map_err(|error| error.to_string()),
            _ => signal(hosting.server(), &tenant, question).await,
        }
    };
    let answered = tokio::time::timeout(TIMEOUT, work).await;
    let answered = answered.unwrap_or_else(|_| Err("PostgreSQL did not answer in time".to_owned()));
    answered.unwrap_or_else(|error| MemberActivity { error, ..Default::default() })
}
