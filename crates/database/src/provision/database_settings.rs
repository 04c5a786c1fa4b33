//! Applies the registry's settings to a tenant's database, and enables large objects if the tenant's channel allows
//! them.
//!
//! The comment on the tenant's `_ddl` role lists the applied settings, one per line. A tenant cannot change that
//! comment. The isolation check accepts exactly the listed settings, and restores them when it repairs the database.
//!
//! The list also has the settings that came with the tenant's profile. The registry may not know them; see `profile`.
//!
//! An adopted database came with settings of its own, which that comment lists too. Reeve never changes or resets
//! them. It only adds the settings that the database has never had.

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::{DatabaseSettings, check};
use reeve_domain::tenant::profile::semantics;

use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, literal, quoted};
use crate::server::adopted;
use crate::server::capabilities::Capability;
use crate::server::{Server, Statement};
use crate::tenant::TenantSpec;

/// The setting that turns off privilege checks on large objects.
///
/// A large object belongs to the login that created it. A tenant has two logins, and its application switches between
/// them at each password rotation. With this setting, both logins and the dump role can use every large object.
pub(crate) const SHARED_LARGE_OBJECTS: &str = "lo_compat_privileges";
/// The functions that create a large object.
pub const CREATE_LARGE_OBJECTS: &str = "lo_create(oid), lo_creat(integer), lo_from_bytea(oid, bytea)";
const INVALID_VALUE: &str = "22023";
/// The name and value of each setting of database `$1`.
const CURRENT: &str = "SELECT lower(split_part(one, '=', 1)), substr(one, strpos(one, '=') + 1) \
    FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) AS one \
    WHERE d.datname = $1 AND s.setrole = 0";
/// The name and value of each setting that is listed for tenant `$1`.
const LISTED: &str = "SELECT lower(split_part(line, '=', 1)), substr(line, strpos(line, '=') + 1) \
    FROM pg_roles r, string_to_table(shobj_description(r.oid, 'pg_authid'), chr(10)) AS line \
    WHERE r.rolname = $1 || '_ddl' AND strpos(line, '=') > 0";
/// Replaces the lines of some settings in the comment that lists them for the isolation check.
/// The other lines stay, so a setting that was made by hand is still a finding. A `DO`
/// block takes no parameters, so it reads the role, the database and the names from the transaction's settings.
const UPDATE_LIST: &str = "DO $reeve$ DECLARE \
        ddl text := current_setting('reeve.role'); \
        names text[] := string_to_array(current_setting('reeve.settings'), ','); \
    BEGIN EXECUTE format('COMMENT ON ROLE %I IS %L', ddl, (SELECT string_agg(line, chr(10)) FROM ( \
        SELECT line FROM string_to_table(shobj_description(to_regrole(ddl)::oid, 'pg_authid'), chr(10)) AS line \
        WHERE lower(split_part(line, '=', 1)) <> ALL (names) \
        UNION ALL SELECT line \
        FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) AS line \
        WHERE d.datname = current_setting('reeve.database') AND s.setrole = 0 \
        AND lower(split_part(line, '=', 1)) = ANY (names)) AS lines)); \
    END $reeve$";

/// Applies the settings to the tenant's own database, or to a side database (see `backup::side`). Open sessions keep
/// their earlier settings.
pub async fn apply(server: &Server, tenant: &TenantSpec, database: &str) -> Result<(), Error> {
    let mut settings = tenant.database_settings.clone();
    if tenant.large_objects {
        require_large_objects(server)?;
        settings.insert(SHARED_LARGE_OBJECTS.to_owned(), "on".to_owned());
    }
    if settings.is_empty() {
        return Ok(());
    }
    for (name, value) in listed(server, &tenant.id).await? {
        if settings.get(&name).is_some_and(|half| semantics::completes(&name, &value, half)) {
            settings.insert(name, value);
        } else if name != SHARED_LARGE_OBJECTS
            && check(&name, &value).is_err()
            && !server.is_adopted(&tenant.id)
        {
            settings.entry(name).or_insert(value);
        }
    }
    let statements = statements(server, &tenant.id, database, &settings).await?;
    let applied = server.execute_ending_blockers("postgres", &statements).await;
    applied.map_err(|error| match error.code() {
        INVALID_VALUE => {
            let names: Vec<&str> = tenant.database_settings.keys().map(String::as_str).collect();
            let why = format!(
                "PostgreSQL rejected the value of one of these database settings: {}",
                names.join(", ")
            );
            Error::permanent("DATABASE_SETTING", why)
        }
        super::NOT_PERMITTED => {
            let names: Vec<&str> = tenant.database_settings.keys().map(String::as_str).collect();
            let why = format!(
                "the account may not set one of these database settings: {}; it needs GRANT SET ON PARAMETER for \
                 custom settings, and for settings that only a superuser can set",
                names.join(", ")
            );
            Error::permanent("DATABASE_SETTING", why)
        }
        _ => error,
    })?;
    if tenant.large_objects {
        let group = Ident::of(&tenant.id).quoted();
        let grant = format!("GRANT EXECUTE ON FUNCTION {CREATE_LARGE_OBJECTS} TO {group}");
        server.execute_ending_blockers(database, &[grant]).await?;
    }
    Ok(())
}

/// Updates the database if the tenant's channel has added settings or allowed large objects since the database was
/// created.
pub async fn catch_up(server: &Server, tenant: &TenantSpec) -> Result<(), Error> {
    let (database, is_adopted) = (server.database(&tenant.id), server.is_adopted(&tenant.id));
    if !tenant.database_settings.is_empty() {
        let found = read(server, CURRENT, &database).await?;
        let is_set = |(name, value): (&String, &String)| {
            found
                .get(name)
                .is_some_and(|found| is_adopted || found == value || semantics::completes(name, found, value))
        };
        if !tenant.database_settings.iter().all(is_set) {
            return add(server, tenant, &database).await;
        }
    }
    if !tenant.large_objects {
        return Ok(());
    }
    require_large_objects(server)?;
    let query = "SELECT has_function_privilege($1::name, 'lo_creat(integer)', 'EXECUTE')";
    let mut session = server.control(&database).await?;
    let is_granted = sqlx::query_scalar(query).bind(tenant.id.as_str());
    match is_granted.fetch_one(&mut session).await? {
        true => Ok(()),
        false => add(server, tenant, &database).await,
    }
}

/// Like [`apply`], but keeps every listed setting. The registry learns of a profile's only when the operation switches.
async fn add(server: &Server, tenant: &TenantSpec, database: &str) -> Result<(), Error> {
    let mut database_settings = DatabaseSettings::new();
    if !server.is_adopted(&tenant.id) {
        database_settings = listed(server, &tenant.id).await?;
        database_settings.remove(SHARED_LARGE_OBJECTS);
    }
    database_settings.extend(tenant.database_settings.clone());
    apply(server, &TenantSpec { database_settings, ..tenant.clone() }, database).await
}

/// Whether the tenant's database has been set up for large objects.
pub async fn allows_large_objects(server: &Server, tenant: &TenantId) -> Result<bool, Error> {
    let query = "SELECT EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase \
        WHERE d.datname = $1 AND s.setrole = 0 AND $2 || '=on' = ANY (s.setconfig))";
    let query = sqlx::query_scalar(query).bind(server.database(tenant));
    Ok(query.bind(SHARED_LARGE_OBJECTS).fetch_one(server).await?)
}

pub(super) fn require_large_objects(server: &Server) -> Result<(), Error> {
    let what = "a channel that allows large objects";
    server.capabilities().require(Capability::BuiltInPrivileges, what)
}

/// The settings that the isolation check accepts on the tenant's database.
pub(crate) async fn listed(server: &Server, tenant: &TenantId) -> Result<DatabaseSettings, Error> {
    read(server, LISTED, tenant.as_str()).await
}

/// The statements that give the tenant's database the settings that were last applied.
pub async fn reapply(server: &Server, tenant: &TenantId) -> Result<Vec<Statement>, Error> {
    let listed = listed(server, tenant).await?;
    if listed.is_empty() || !super::exists(server, tenant).await? {
        return Ok(Vec::new());
    }
    statements(server, tenant, &server.database(tenant), &listed).await
}

/// The database's own settings that decide which instant or date a literal stands for.
pub async fn of_time(server: &Server, database: &str) -> Result<DatabaseSettings, Error> {
    let mut settings = read(server, CURRENT, database).await?;
    settings.retain(|name, _| ["timezone", "timezone_abbreviations", "datestyle"].contains(&name.as_str()));
    Ok(settings)
}

/// The settings that a database has now.
pub(crate) async fn current(server: &Server, database: &str) -> Result<DatabaseSettings, Error> {
    read(server, CURRENT, database).await
}

/// The statement that gives a database this value of a setting. An empty value removes the setting.
pub(crate) fn change(database: &str, name: &str, value: &str) -> Statement {
    match value.is_empty() {
        true => format!("ALTER DATABASE {} RESET {}", quoted(database), quoted(name)),
        false => set(database, name, value),
    }
}

async fn read(server: &Server, query: &'static str, name: &str) -> Result<DatabaseSettings, Error> {
    let rows: Vec<(String, String)> = sqlx::query_as(query).bind(name).fetch_all(server).await?;
    Ok(rows.into_iter().collect())
}

async fn statements(
    server: &Server,
    tenant: &TenantId,
    database: &str,
    settings: &DatabaseSettings,
) -> Result<Vec<Statement>, Error> {
    match server.is_adopted(tenant) {
        true => add_missing(server, tenant, database, settings).await,
        false => Ok(replace_all(tenant, database, settings)),
    }
}

/// `database` must not be an adopted name, because it goes into a dollar-quoted block.
fn replace_all(tenant: &TenantId, database: &str, settings: &DatabaseSettings) -> Vec<Statement> {
    let mut statements = vec![format!("ALTER DATABASE {} RESET ALL", quoted(database))];
    statements.extend(settings.iter().map(|(name, value)| set(database, name, value)));
    statements.extend((database == tenant.as_str()).then(|| list(tenant, database)));
    statements
}

/// The statement that lists exactly the settings of `database`, which must not be an adopted name.
pub fn list(tenant: &TenantId, database: &str) -> Statement {
    format!(
        "DO $reeve$ BEGIN EXECUTE format('COMMENT ON ROLE %I IS %L', {owner}, ( \
            SELECT array_to_string(setconfig, chr(10)) FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase \
            WHERE d.datname = {database} AND s.setrole = 0)); END $reeve$",
        owner = literal(Ident::role(tenant, RoleSuffix::Ddl).as_str()),
        database = literal(database),
    )
}

/// Sets only the settings that the database lacks. If the adopted database lacks a listed one, its administrator has
/// reset it, and it stays so. A side database gets the listed value.
async fn add_missing(
    server: &Server,
    tenant: &TenantId,
    database: &str,
    settings: &DatabaseSettings,
) -> Result<Vec<Statement>, Error> {
    adopted::refuse_foreign_database(server, tenant).await?;
    let current = read(server, CURRENT, database).await?;
    let listed = read(server, LISTED, tenant.as_str()).await?;
    let (mut statements, mut unlisted) = (Vec::new(), Vec::new());
    let is_own = database == server.database(tenant);
    for (name, value) in settings.iter().filter(|(name, _)| !current.contains_key(*name)) {
        if is_own && listed.contains_key(name) && name != SHARED_LARGE_OBJECTS {
            continue;
        }
        statements.push(set(database, name, listed.get(name).unwrap_or(value)));
        if !listed.contains_key(name) {
            unlisted.push(name.as_str());
        }
    }
    if !unlisted.is_empty() {
        statements.extend(update_list(tenant, database, &unlisted));
    }
    Ok(statements)
}

/// The statements that give the list the database's present values of these settings.
pub(crate) fn update_list(tenant: &TenantId, database: &str, names: &[&str]) -> [Statement; 2] {
    let arguments = format!(
        "SELECT set_config('reeve.role', {}, true), set_config('reeve.database', {}, true), \
            set_config('reeve.settings', {}, true)",
        literal(Ident::role(tenant, RoleSuffix::Ddl).as_str()),
        literal(database),
        literal(&names.join(","))
    );
    [arguments, UPDATE_LIST.to_owned()]
}

fn set(database: &str, name: &str, value: &str) -> Statement {
    let (alter, value) =
        (format!("ALTER DATABASE {} SET {}", quoted(database), quoted(name)), literal(value));
    match name {
        // `SET` would read the entire list as the name of one schema.
        "search_path" | "temp_tablespaces" => format!(
            "SELECT set_config('{name}', {value}, true); {alter} FROM CURRENT; SET LOCAL {name} TO DEFAULT"
        ),
        _ => format!("{alter} = {value}"),
    }
}
