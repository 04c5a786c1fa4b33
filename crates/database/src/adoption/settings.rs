//! Keeps the record of an adoption in step with the database settings that an operator changes.

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_domain::tenant::profile::Setting;

use super::record::Record;
use crate::error::Error;
use crate::server::{Server, Statement};

/// The statement that adds the changes to the record, so that a release keeps them. An empty value removes a setting.
/// `None` unless the tenant's database is adopted.
pub(crate) async fn record_settings(
    server: &Server,
    tenant: &TenantId,
    changes: &DatabaseSettings,
) -> Result<Option<Statement>, Error> {
    if !server.is_adopted(tenant) {
        return Ok(None);
    }
    let Some(mut record) = Record::read(server, tenant).await? else {
        return Ok(None);
    };
    let settings = &mut record.properties.settings;
    settings.retain(|one| one.role.is_some() || !changes.contains_key(&one.name.to_ascii_lowercase()));
    let set = changes.iter().filter(|(_, value)| !value.is_empty());
    settings.extend(set.map(|(name, value)| Setting::of_database(name, value)));
    record.statement().map(Some)
}
