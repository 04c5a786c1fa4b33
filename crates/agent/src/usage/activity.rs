//! Answers the registry's questions about a tenant's sessions and logged errors.

use std::time::Duration;

use reeve_convert::time;
use reeve_database::usage::activity::{activity, end_application, signal};
use reeve_database::usage::statements::Statements;
use reeve_domain::TenantId;
use reeve_host::{Mode, logged_errors};
use reeve_proto::v1::{ActivityQuestion, MemberActivity};

use super::traffic::TrafficRecorder;
use crate::hosting::Hosting;

/// The registry stops waiting for an answer after this long.
const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn answer(
    hosting: &Hosting,
    statements: &Statements,
    traffic: &TrafficRecorder,
    question: &ActivityQuestion,
) -> MemberActivity {
    let work = async {
        let ending = question.end_application.as_ref();
        let tenant = ending.map_or(&question.tenant_id, |ending| &ending.tenant_id);
        let tenant = TenantId::parse(tenant).map_err(|error| error.to_string())?;
        match question.cancel_pid {
            _ if question.errors_since_time.is_some() => {
                super::errors::answer(hosting, traffic, &tenant, question).await
            }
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
            0 => match ending {
                Some(ending) => {
                    let ended = end_application(hosting.server(), &tenant, &ending.application).await;
                    let ended_count = Some(ended.map_err(|error| error.to_string())?);
                    Ok(MemberActivity { ended_count, ..Default::default() })
                }
                None => {
                    let (server, is_primary) = (hosting.server(), hosting.mode() == Mode::Primary);
                    let mut found =
                        activity(server, &tenant, is_primary).await.map_err(|error| error.to_string())?;
                    let since = question.statements_since.as_ref().and_then(time::length);
                    statements.add_to(&mut found, server, &tenant, is_primary, since).await;
                    Ok(found)
                }
            },
            _ => signal(hosting.server(), &tenant, question).await,
        }
    };
    let answered = tokio::time::timeout(TIMEOUT, work).await;
    let answered = answered.unwrap_or_else(|_| Err("PostgreSQL did not answer in time".to_owned()));
    answered.unwrap_or_else(|error| MemberActivity { error, ..Default::default() })
}
