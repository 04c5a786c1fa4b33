//! Finds the nodes whose key provider cannot decrypt the key ring, for `reeve cluster check`.

use reeve_client::v1;
use reeve_domain::monitoring::alert::Kind;

use super::alarms::{Alarm, Level};
use crate::failure::Failure;
use crate::session::Session;

pub async fn alarms(session: &Session, has_leader: bool) -> Result<Vec<Alarm>, Failure> {
    let unchecked = |why: &str| Alarm {
        level: Level::Note,
        kind: "key_provider_unchecked",
        node_id: 0,
        what: format!("the key provider was not checked: {why}"),
        fix: "read the nodes' logs: each node checks the key provider and logs any failure".to_owned(),
    };
    if !has_leader {
        return Ok(vec![unchecked("the registry has no leader")]);
    }
    let failing = |what| Alarm {
        level: Level::Failure,
        kind: "key_provider_failing",
        node_id: 0,
        what,
        fix: format!(
            "do not restart any node until this check passes; {}",
            Kind::KeyProviderFailing.runbook_path()
        ),
    };
    Ok(match session.api()?.keys().list_keys(session.ask(v1::ListKeysRequest {})).await {
        Ok(listed) => listed.into_inner().provider_failures.into_iter().map(failing).collect(),
        Err(status) => vec![unchecked(status.message())],
    })
}
