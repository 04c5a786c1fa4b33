//! The roles that Reeve itself uses: their names, and the SQL that creates them when they are first needed.

pub mod expiring;
pub mod migrator;

use sqlx::{AssertSqlSafe, PgConnection};

use crate::error::Error;
use crate::identifiers::{Ident, literal, quoted};
use crate::scram::verifier;
use crate::server::capabilities::Capability;
pub use crate::server::connector::DUMP_ROLE;
use crate::server::{Server, Statement, connect};

/// The role that members replicate as.
pub const REPLICATOR: &str = "ctl_replicator";

/// Has no privileges. A member may log in over the socket to the database of its own name; see `backup::side`.
pub(crate) const LOAD_ROLE: &str = "ctl_load";

const WRONG_PASSWORD: &str = "28P01";

/// Lets the dump role log in to a database. Writes nothing if it can already.
pub async fn admit_dump(server: &Server, database: &str) -> Result<(), Error> {
    admit_dump_in(server, &mut server.control("postgres").await?, database).await
}

/// The same, in an admin session that is open.
pub async fn admit_dump_in(server: &Server, session: &mut PgConnection, database: &str) -> Result<(), Error> {
    if !is_dump_admitted(session, database).await? {
        let capabilities = server.capabilities();
        capabilities.require(Capability::GrantReadAllData, "reading a tenant's rows")?;
        let options = match capabilities.has(Capability::BypassRls) {
            true => "LOGIN BYPASSRLS IN ROLE pg_read_all_data",
            false => "LOGIN IN ROLE pg_read_all_data",
        };
        let create = create_if_missing(DUMP_ROLE, options);
        let script = format!(
            "{create}; GRANT CONNECT ON DATABASE {} TO {DUMP_ROLE}",
            quoted(database)
        );
        sqlx::raw_sql(AssertSqlSafe(script)).execute(session).await?;
    }
    set_dump_password(server, database).await
}

/// Only a login shows whether the role has its password: the account may be unable to read verifiers.
async fn set_dump_password(server: &Server, database: &str) -> Result<(), Error> {
    let Some(password) = server.connector().password_of(DUMP_ROLE) else {
        return Ok(());
    };
    let options = server.bulk_options(DUMP_ROLE, database);
    match connect(&options).await.map_err(Error::from) {
        Err(error) if error.code() == WRONG_PASSWORD => {}
        other => return other.map(drop),
    }
    let statements = [
        // Of two concurrent changes of one role, one would fail.
        format!("SELECT pg_advisory_xact_lock('{DUMP_ROLE}'::regrole::oid::bigint)"),
        format!(
            "ALTER ROLE {DUMP_ROLE} PASSWORD {}",
            literal(&verifier(&password))
        ),
    ];
    server.in_one_transaction("postgres", &statements).await
}

/// Whether the dump role exists and may connect to the database.
pub async fn is_dump_admitted(session: &mut PgConnection, database: &str) -> Result<bool, Error> {
    let query = "SELECT has_database_privilege(oid, $2::text, 'CONNECT') FROM pg_roles WHERE rolname = $1";
    let admitted = sqlx::query_scalar(query).bind(DUMP_ROLE).bind(database);
    Ok(admitted.fetch_optional(session).await?.unwrap_or(false))
}

/// The options of `CREATE ROLE` for a role that owns or is granted something. The account joins it, unless it has that
/// role's privileges anyway.
pub(crate) fn joined(server: &Server, options: &str) -> String {
    match server.capabilities().has(Capability::ActAsAnyRole) {
        true => options.to_owned(),
        false => format!("{options} ROLE CURRENT_USER"),
    }
}

/// Two sessions may do this at once.
pub(crate) fn create_if_missing(role: &str, options: &str) -> String {
    format!(
        "DO $reeve$ BEGIN IF to_regrole('{role}') IS NULL THEN CREATE ROLE {role} {options}; END IF; \
         EXCEPTION WHEN unique_violation OR duplicate_object THEN NULL; END $reeve$"
    )
}

/// The setting of each superuser and personal login, as `pg_db_role_setting` has it.
pub const EVERY_STATEMENT: &str = "log_statement=all";
/// A statement of the extended protocol that fails before it runs is logged only with its error.
pub const FAILED_STATEMENTS: &str = "log_min_error_statement=error";

/// Has PostgreSQL log every statement of a superuser or a personal login.
pub fn log_every_statement(role: &str) -> Vec<Statement> {
    let mut settings = vec![EVERY_STATEMENT];
    settings.extend(Ident::parse_login(role).map(|_| FAILED_STATEMENTS));
    let pairs = settings.iter().filter_map(|setting| setting.split_once('='));
    pairs
        .map(|(name, value)| format!("ALTER ROLE {} SET {name} = '{value}'", quoted(role)))
        .collect()
}
