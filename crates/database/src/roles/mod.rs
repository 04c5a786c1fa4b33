//! The roles that Reeve itself uses: their names, and the SQL that creates them when they are first needed.

pub mod admin_option;
mod dump_login;
pub mod expiring;
pub mod migrator;

use sqlx::{AssertSqlSafe, PgConnection};

use crate::error::{Error, OWNS_SHARED_OBJECT};
use crate::identifiers::{Ident, literal, quoted};
pub use crate::server::connector::DUMP_ROLE;
use crate::server::{Server, Statement, adopted};

/// The role with which a group's standbys replicate.
pub const REPLICATOR: &str = "ctl_replicator";

/// A role without privileges. `pg_hba.conf` lets each member of this role log in over the socket, to the database with
/// the same name as the member. See `backup::side`.
pub(crate) const LOAD_ROLE: &str = "ctl_load";

/// A role without privileges. `pg_hba.conf` lets each member of this role log in over the network, to the database
/// with the same name as the member. The member needs both its password and a certificate issued by the cluster. See
/// `online::login`.
pub(crate) const MOVE_ROLE: &str = "ctl_move";

/// Lets the dump role log in to a database. If the agent runs the server and the role can already log in, nothing is
/// written.
pub async fn admit_dump(server: &Server, database: &str) -> Result<(), Error> {
    match server.is_external() {
        true => dump_login::admit(server, database).await,
        false => admit_dump_in(server, &mut server.control("postgres").await?, database).await,
    }
}

/// Like [`admit_dump`], in an open admin session.
pub async fn admit_dump_in(server: &Server, session: &mut PgConnection, database: &str) -> Result<(), Error> {
    if server.is_external() {
        return dump_login::admit(server, database).await;
    }
    if !is_dump_admitted(session, database).await? {
        if let Some(tenant) = server.tenant_of_database(database) {
            adopted::refuse_foreign_database(server, &tenant).await?;
        }
        let mut definition = "LOGIN BYPASSRLS IN ROLE pg_read_all_data".to_owned();
        if server.is_shared() {
            // Old logins may create large objects, which `pg_read_all_data` does not cover. The setting is made
            // together with the role, because two sessions cannot alter a role at once.
            definition += &format!("; ALTER ROLE {DUMP_ROLE} SET lo_compat_privileges = on");
        }
        let create = create_if_missing(DUMP_ROLE, &definition);
        let script = format!("{create}; GRANT CONNECT ON DATABASE {} TO {DUMP_ROLE}", quoted(database));
        sqlx::raw_sql(AssertSqlSafe(script)).execute(session).await?;
    }
    Ok(())
}

/// Whether the dump role exists and may connect to the database.
pub async fn is_dump_admitted(session: &mut PgConnection, database: &str) -> Result<bool, Error> {
    let query = "SELECT has_database_privilege(oid, $2::text, 'CONNECT') FROM pg_roles WHERE rolname = $1";
    let admitted = sqlx::query_scalar(query).bind(DUMP_ROLE).bind(database);
    Ok(admitted.fetch_optional(session).await?.unwrap_or(false))
}

/// Completes the options of `CREATE ROLE` for any of Reeve's roles.
///
/// On a shared server, each Reeve cluster has a marker role, which is a member of every role that the cluster creates.
/// This function adds that membership. The admin account is a member of the marker role, and so inherits the new
/// role's privileges. On PostgreSQL 15, the membership includes [`admin_option`].
pub(crate) fn joined(server: &Server, options: &str) -> String {
    match server.mark_role() {
        Some(mark) if server.connector().major < admin_option::REQUIRED_SINCE => {
            format!("{options} ADMIN {mark}")
        }
        Some(mark) => format!("{options} ROLE {mark}"),
        None => options.to_owned(),
    }
}

/// Statements that reassign these roles' objects in one database to `heir`, and revoke the roles' privileges. `heir`
/// is a quoted role name. See [`reassign`].
pub fn disown(server: &Server, roles: &[String], heir: &str) -> Vec<Statement> {
    let mut statements = reassign(server, roles, heir);
    let names: Vec<String> = roles.iter().map(|role| quoted(role)).collect();
    statements.push(format!("DROP OWNED BY {}", names.join(", ")));
    statements
}

/// Like [`disown`], but the roles keep their privileges.
///
/// `REASSIGN OWNED` also transfers databases and tablespaces. On a shared server, the statements fail if one of the
/// roles owns a database or tablespace. Reeve did not create such an object, and must not touch it.
pub(crate) fn reassign(server: &Server, roles: &[String], heir: &str) -> Vec<Statement> {
    let list = |form: fn(&str) -> String| roles.iter().map(|role| form(role)).collect::<Vec<_>>().join(", ");
    let guard = format!(
        "DO $reeve$ BEGIN IF EXISTS (SELECT FROM pg_shdepend s JOIN pg_roles r ON r.oid = s.refobjid \
            WHERE s.refclassid = 'pg_authid'::regclass AND s.dbid = 0 AND s.deptype = 'o' AND r.rolname IN ({})) \
         THEN RAISE SQLSTATE '{OWNS_SHARED_OBJECT}'; END IF; END $reeve$",
        list(literal)
    );
    let mut statements = Vec::from_iter(server.is_shared().then_some(guard));
    statements.push(format!("REASSIGN OWNED BY {} TO {heir}", list(quoted)));
    statements
}

/// SQL that creates a role unless it exists. It is safe to run in two sessions at once.
pub(crate) fn create_if_missing(role: &str, options: &str) -> String {
    format!(
        "DO $reeve$ BEGIN IF to_regrole('{role}') IS NULL THEN CREATE ROLE {role} {options}; END IF; \
         EXCEPTION WHEN unique_violation OR duplicate_object THEN NULL; END $reeve$"
    )
}

/// The statement with which an administrator lets `member` act for `role`, on this major version. Both are quoted.
///
/// Since PostgreSQL 16, a role's creator is already its member, without these options. A plain `GRANT` leaves that so.
pub(crate) fn grant_advice(major: u32, role: &str, member: &str) -> String {
    let options = if major >= 16 { " WITH INHERIT TRUE, SET TRUE" } else { "" };
    format!("GRANT {role} TO {member}{options}")
}

/// The setting that each superuser and personal login gets, in the format of `pg_db_role_setting`.
pub const EVERY_STATEMENT: &str = "log_statement=all";
/// An additional setting for personal logins. In the extended protocol, `log_statement` misses a statement that fails
/// before it runs. This setting logs such a statement with its error.
pub const FAILED_STATEMENTS: &str = "log_min_error_statement=error";

/// SQL that makes PostgreSQL log every statement of a superuser or a personal login.
pub fn log_every_statement(role: &str) -> Vec<Statement> {
    let mut settings = vec![EVERY_STATEMENT];
    settings.extend(Ident::parse_login(role).map(|_| FAILED_STATEMENTS));
    let pairs = settings.iter().filter_map(|setting| setting.split_once('='));
    pairs.map(|(name, value)| format!("ALTER ROLE {} SET {name} = '{value}'", quoted(role))).collect()
}
