//! Changes or removes some of the settings of a tenant's database, because an operator has asked for it. This overrides
//! an adopted database's own values too.
//!
//! In `changes`, an empty value removes the setting. Open sessions keep their earlier settings.

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;

use crate::adoption;
use crate::error::Error;
use crate::provision::{self, database_settings};
use crate::server::{Server, Statement, adopted};
use crate::tenant::TenantSpec;

/// Makes all of the changes, or none.
pub async fn apply(server: &Server, tenant: &TenantId, changes: &DatabaseSettings) -> Result<(), Error> {
    adopted::refuse_foreign_database(server, tenant).await?;
    check_values(server, &server.database(tenant), changes).await?;
    write(server, tenant, changes).await
}

/// If the changes were made, gives those settings the values in `tenant` again. Returns whether they were made.
pub async fn undo(server: &Server, tenant: &TenantSpec, changes: &DatabaseSettings) -> Result<bool, Error> {
    let current = database_settings::current(server, &server.database(&tenant.id)).await?;
    let value = |all: &DatabaseSettings, name: &str| all.get(name).cloned().unwrap_or_default();
    let were_made = changes.iter().all(|(name, wanted)| value(&current, name) == *wanted);
    if !were_made || !provision::exists(server, &tenant.id).await? {
        return Ok(false);
    }
    let former: DatabaseSettings =
        changes.keys().map(|name| (name.clone(), value(&tenant.database_settings, name))).collect();
    write(server, &tenant.id, &former).await?;
    Ok(true)
}

/// Tries each value in the database itself. `ALTER DATABASE` accepts a value that names a missing object, such as a
/// text search configuration, and every later session would then ignore it.
async fn check_values(server: &Server, database: &str, changes: &DatabaseSettings) -> Result<(), Error> {
    let mut session = server.control(database).await?;
    for (name, value) in changes {
        if value.is_empty() {
            continue;
        }
        let tried = sqlx::query("SELECT pg_catalog.set_config($1, $2, true)").bind(name).bind(value);
        tried.execute(&mut session).await.map_err(|error| match Error::of_script(error, "") {
            Error::Permanent { message, .. } => Error::permanent("DATABASE_SETTING", message),
            transient => transient,
        })?;
    }
    Ok(())
}

async fn write(server: &Server, tenant: &TenantId, changes: &DatabaseSettings) -> Result<(), Error> {
    let database = server.database(tenant);
    let mut statements: Vec<Statement> =
        changes.iter().map(|(name, value)| database_settings::change(&database, name, value)).collect();
    let names: Vec<&str> = changes.keys().map(String::as_str).collect();
    statements.extend(database_settings::update_list(tenant, &database, &names));
    statements.extend(adoption::record_settings(server, tenant, changes).await?);
    server.execute_ending_blockers("postgres", &statements).await
}
