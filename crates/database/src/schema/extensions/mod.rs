//! Checks the extensions that migration files create, and creates those that need a superuser.

use std::collections::BTreeSet;

use reeve_domain::TenantId;
use reeve_domain::group::config::protected::ABOUT_PG_CRON;
use reeve_schema::{Action, Extension, Migration, STATISTICS, Setup};
use sqlx::PgConnection;

use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, literal, quoted};
use crate::server::Server;
use crate::server::capabilities::Capability;

/// Selects the extension `$1`. If `$2` (CASCADE) is true, it also selects the extensions that `$1` requires. Each row
/// has the extension's name, whether it needs a superuser, and its fixed schema.
const AVAILABLE: &str = "
    WITH RECURSIVE available AS MATERIALIZED (
        SELECT v.* FROM pg_available_extension_versions v
        JOIN pg_available_extensions e ON (e.name, e.default_version) = (v.name, v.version)),
    needed AS (
        SELECT * FROM available WHERE name = $1
        UNION SELECT a.* FROM available a JOIN needed n ON $2 AND a.name = ANY (n.requires))
    SELECT name::text, superuser AND NOT trusted, schema::text FROM needed ORDER BY name <> $1";

const SET_ASIDE: &str = include_str!("set_aside.sql");
const PUT_BACK: &str = include_str!("put_back.sql");

/// The extensions that the agent created in advance. They already exist when the migration files' `CREATE EXTENSION`
/// statements run.
#[derive(Default)]
pub struct Created {
    extensions: BTreeSet<String>,
    schemas: BTreeSet<String>,
    /// The files create `pg_stat_statements`, but the agent does not allow it. The statement's failure is ignored.
    lacks_statistics: bool,
}

impl Created {
    pub(super) fn has_extension(&self, name: &str) -> bool {
        self.extensions.contains(name)
    }

    pub(super) fn is_left_out(&self, name: &str) -> bool {
        self.lacks_statistics && name == STATISTICS
    }

    pub(super) fn has_schema_named_in(&self, message: &str) -> bool {
        let is_named = |schema: &String| message.contains(&format!("\"{schema}\""));
        self.schemas.iter().any(is_named)
    }
}

/// Checks the extensions that the migrations create, and fails if one is not allowed or not installed. Creates in
/// advance the extensions that PostgreSQL does not mark as trusted.
pub async fn prepare(
    server: &Server,
    tenant: &TenantId,
    allowed: &[String],
    setup: &Setup,
    migrations: &[&Migration],
) -> Result<Created, Error> {
    let mut created = Created::default();
    let mut wanted = Vec::new();
    let mut seen = BTreeSet::new();
    for migration in migrations {
        for statement in &migration.up.statements {
            if let Action::CreateExtension(extension) = &statement.action
                && seen.insert(&extension.name)
            {
                wanted.push((extension, format!("{}:{}", migration.file.path, statement.line)));
            }
        }
    }
    if wanted.is_empty() {
        return Ok(created);
    }
    let mut session = server.control(&server.database(tenant)).await?;
    for (extension, location) in wanted {
        if extension.name == STATISTICS && !allowed.contains(&extension.name) {
            created.lacks_statistics = true;
            continue;
        }
        let schema = check(&mut session, extension, allowed, setup.extension_schema()).await;
        let Some(schema) = schema.map_err(|error| error.of(&location))? else {
            continue;
        };
        let made = create(server, &mut session, tenant, extension, &schema).await;
        made.map_err(|error| error.of(&location))?;
        created.extensions.insert(extension.name.clone());
        created.schemas.insert(schema);
    }
    Ok(created)
}

/// Like [`prepare`], for one extension of a dump that is being loaded into `database`.
pub async fn create_if_privileged(
    server: &Server,
    database: &str,
    tenant: &TenantId,
    allowed: &[String],
    extension: &Extension,
) -> Result<(), Error> {
    let mut session = server.control(database).await?;
    match check(&mut session, extension, allowed, "public").await? {
        Some(schema) => create(server, &mut session, tenant, extension, &schema).await,
        None => Ok(()),
    }
}

/// Returns the extension's schema if the agent has to create the extension. Returns `None` if the migration file can
/// create the extension itself.
async fn check(
    session: &mut PgConnection,
    extension: &Extension,
    allowed: &[String],
    default_schema: &str,
) -> Result<Option<String>, Error> {
    if extension.name == "pg_cron" {
        return Err(refused(ABOUT_PG_CRON.to_owned()));
    }
    refuse_reaching_outside(&extension.name)?;
    let query = sqlx::query_as(AVAILABLE).bind(&extension.name).bind(extension.cascade);
    let needed: Vec<(String, bool, Option<String>)> = query.fetch_all(session).await?;
    let Some((_, _, fixed_schema)) = needed.first() else {
        return Err(refused(format!(
            "extension {} is not installed on this PostgreSQL server; install it and add it to \
             isolation.extensions in the agent's configuration",
            extension.name
        )));
    };
    needed.iter().try_for_each(|(name, ..)| refuse_reaching_outside(name))?;
    if let Some((name, ..)) = needed.iter().find(|(name, ..)| !allowed.contains(name)) {
        return Err(refused(format!(
            "extension {name} is not allowed; add it to isolation.extensions in the agent's configuration"
        )));
    }
    let needs_superuser = needed.iter().any(|(_, needs_superuser, _)| *needs_superuser);
    let schema = fixed_schema.as_ref().or(extension.schema.as_ref());
    Ok(needs_superuser.then(|| schema.map_or(default_schema, String::as_str).to_owned()))
}

/// Refuses an extension that creates a foreign data wrapper, even if the agent's configuration lists it.
fn refuse_reaching_outside(name: &str) -> Result<(), Error> {
    if name != "dblink" && !name.ends_with("_fdw") {
        return Ok(());
    }
    Err(refused(format!(
        "extension {name} cannot be allowed, because it reaches outside the tenant's database (isolation rule F13); \
         remove it, and let the application read the outside data"
    )))
}

async fn create(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    extension: &Extension,
    schema: &str,
) -> Result<(), Error> {
    let exists = sqlx::query_scalar("SELECT EXISTS (SELECT FROM pg_extension WHERE extname = $1)");
    if exists.bind(&extension.name).fetch_one(&mut *session).await? {
        return Ok(());
    }
    if ["postgis_topology", "postgis_tiger_geocoder"].contains(&extension.name.as_str()) {
        return Err(refused(format!(
            "extension {} is not supported, because it sets the database's search_path, which Reeve manages",
            extension.name
        )));
    }
    let what = format!("extension {}", extension.name);
    let mut statements =
        vec!["SET LOCAL statement_timeout = '10min'; SET LOCAL lock_timeout = '1500ms'".to_owned()];
    if server.capabilities().has(Capability::LogSettings) {
        // PostGIS refuses to install if pgaudit is set to log each statement of the installation script.
        statements.insert(0, "SET LOCAL pgaudit.log = 'none'".to_owned());
    }
    if !schema.starts_with("pg_") {
        let owner = Ident::role(tenant, RoleSuffix::Ddl).quoted();
        statements.push(format!("CREATE SCHEMA IF NOT EXISTS {} AUTHORIZATION {owner}", quoted(schema)));
    }
    let mut create = format!("CREATE EXTENSION {} SCHEMA {}", quoted(&extension.name), quoted(schema));
    create.extend(extension.version.iter().map(|version| format!(" VERSION {}", literal(version))));
    if extension.cascade {
        create.push_str(" CASCADE");
    }
    let [set_aside, put_back] =
        [SET_ASIDE, PUT_BACK].map(|sql| sql.replace("$tenant", &literal(tenant.as_str())));
    statements.extend([set_aside.replace("$schema", &literal(schema)), create, put_back]);
    // Several statements in one message are one transaction.
    let created = sqlx::raw_sql(sqlx::AssertSqlSafe(statements.join(";\n"))).execute(session).await;
    // The statements are tried even if the admin account is not a superuser, because some providers let such an
    // account create these extensions. If the statements fail, the error message explains that a superuser may be
    // needed.
    let what = match server.capabilities().has(Capability::UntrustedExtensions) {
        true => what,
        false => {
            format!(
                "{what}, which only a superuser can create unless the provider allows the account to do so"
            )
        }
    };
    created.map(drop).map_err(|error| describe(error).of(what))
}

/// Converts the error without redacting PostgreSQL's message. The message is safe to show, because an extension's
/// script reads none of the tenant's rows.
fn describe(error: sqlx::Error) -> Error {
    let message = error.as_database_error().map(|error| error.message().replace(char::is_control, " "));
    match (Error::from(error), message) {
        // 58P01 means that the extension's library or script is missing, so a retry would not help.
        (error, Some(message)) if error.is_permanent() || error.code() == "58P01" => {
            refused(format!("{message} (SQLSTATE {})", error.code()))
        }
        (error, Some(message)) => Error::retry(error.code(), message),
        (error, None) => error,
    }
}

fn refused(why: String) -> Error {
    Error::permanent("EXTENSION", why)
}
