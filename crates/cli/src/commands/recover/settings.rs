//! Gives the new group a lost group's time zone, and its other settings that change what SQL means.

use reeve_client::v1;
use reeve_domain::tenant::profile::semantics;

use crate::failure::{Failure, refused};
use crate::session::Session;

/// Copies the settings, unless the new group already has some. Settings such as `shared_buffers` are left out, because
/// they suit the lost machine.
pub(super) async fn copy(from: &str, to: &str, admin: &Session) -> Result<(), Failure> {
    let mut set = config(from, admin).await?.settings;
    set.retain(|setting| semantics::is_compared(&setting.name));
    if set.is_empty() || config(to, admin).await?.revision > 0 {
        return Ok(());
    }
    let request = v1::UpdateGroupConfigRequest {
        request_id: reeve_client::request_id(),
        group: to.to_owned(),
        set: set.into_iter().map(|setting| v1::PostgresSetting { revision: 0, ..setting }).collect(),
        reason: format!("reeve recover: as in {from}"),
        ..Default::default()
    };
    let response = admin.api()?.groups().update_group_config(admin.ask(request)).await;
    response.map(drop).map_err(refused(format!("{to} did not get the settings of {from}")))
}

async fn config(group: &str, admin: &Session) -> Result<v1::GroupConfig, Failure> {
    let request = v1::GetGroupConfigRequest { group: group.to_owned(), read: None };
    let response = admin.api()?.groups().get_group_config(admin.ask(request)).await?;
    Ok(response.into_inner().config.unwrap_or_default())
}
