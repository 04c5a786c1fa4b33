//! Manages a tenant's side databases. There are two kinds: a new database into which a dump is being loaded
//! (`TENANT_new_…`), and a former database that a restore has replaced (`TENANT_old_…`).
//!
//! The tenant's logins cannot connect to a side database. Normally they are kept out because no HBA rule admits them.
//! On a server that Reeve shares with others, they are kept out because they lack the `CONNECT` privilege.
//!
//! A temporary login role loads the dump. That role is named after the side database, and has the privileges of the
//! tenant's migration role.

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;
use sqlx::PgConnection;
use zeroize::Zeroizing;

use super::bad_order;
use crate::cdc::slots;
use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, literal, ours, quoted};
use crate::provision::{self, READY, database_settings};
use crate::roles::{self, LOAD_ROLE};
use crate::scram::random_password;
use crate::server::capabilities::Capability;
use crate::server::time_settings::connect_as_psql;
use crate::server::{Server, Statement};
use crate::tenant::TenantSpec;

/// The comment on the empty database that stands in for an adopted database that was lost.
const PLACEHOLDER: &str = "reeve: empty, in place of a lost database";

/// Identifies one of a tenant's side databases. The database need not exist.
pub struct SideDatabase<'a> {
    pub(crate) server: &'a Server,
    pub(crate) tenant: &'a TenantId,
    name: &'a str,
}

/// The temporary login role that loads a dump into a side database.
pub struct Loader<'a> {
    side: &'a SideDatabase<'a>,
    password: Zeroizing<String>,
}

impl<'a> SideDatabase<'a> {
    /// Refuses a name that is not one of this tenant's side databases.
    pub fn new(server: &'a Server, tenant: &'a TenantId, name: &'a str) -> Result<SideDatabase<'a>, Error> {
        match is_side_of(tenant, name) {
            true => Ok(SideDatabase { server, tenant, name }),
            false => Err(bad_order(format!("{name:?} is not a side database of {tenant}"))),
        }
    }

    /// Drops all side databases of a tenant, and their login roles. With `keeps_retired`, an `_old_` database is kept
    /// if nothing in it depends on the tenant's roles. Moving a tenant to another server leaves such a database
    /// behind.
    pub async fn drop_all(server: &Server, tenant: &TenantId, keeps_retired: bool) -> Result<(), Error> {
        let query = "SELECT datname::text FROM pg_database d WHERE starts_with(datname, $1) AND oid IN {our_databases} \
                AND NOT ($2 AND datname ~ '_old_' AND NOT EXISTS (SELECT FROM pg_shdepend s JOIN pg_roles r ON r.oid = s.refobjid \
                    WHERE starts_with(rolname, $1) AND (s.dbid = d.oid OR (s.classid, s.objid) = (d.tableoid, d.oid)))) \
            UNION SELECT rolname::text FROM pg_roles WHERE starts_with(rolname, $1) AND oid IN {our_roles}";
        let names: Vec<String> = sqlx::query_scalar(server.fill(query))
            .bind(tenant.as_str())
            .bind(keeps_retired)
            .fetch_all(server)
            .await?;
        for name in names.iter().filter(|name| is_side_of(tenant, name)) {
            SideDatabase { server, tenant, name }.remove().await?;
        }
        Ok(())
    }

    /// Creates an empty database under the name of an adopted database that was lost, so that a swap has a database to
    /// rename. It gets that name and its comment in one transaction, so it is never mistaken for the original.
    pub async fn create_placeholder(server: &Server, spec: &TenantSpec) -> Result<(), Error> {
        let temporary = format!("{}_new_{:016}", spec.id, 0);
        provision::drop_by_name(server, &temporary).await?;
        let create = provision::create_with(server, &temporary, "");
        server.execute_outside_transaction(format!("{create} ALLOW_CONNECTIONS false")).await?;
        let mut statements = provision::grants_on(server, &temporary, &spec.id);
        statements.extend([
            format!("COMMENT ON DATABASE {temporary} IS {}", literal(PLACEHOLDER)),
            format!("ALTER DATABASE {temporary} ALLOW_CONNECTIONS true"),
            format!("ALTER DATABASE {temporary} RENAME TO {}", quoted(&server.database(&spec.id))),
        ]);
        server.in_one_transaction("postgres", &statements).await
    }

    pub fn name(&self) -> &str {
        self.name
    }

    /// Whether this was the tenant's database until a swap replaced it.
    pub fn was_replaced(&self) -> bool {
        self.name.starts_with(&format!("{}_old_", self.tenant))
    }

    /// Drops the database if it exists, even if sessions are connected.
    pub async fn remove(&self) -> Result<(), Error> {
        let name = quoted(self.name);
        // A slot that is in use would block the drop. A move creates the slots of change streams in its copy.
        slots::drop_all(self.server, Some(self.name)).await?;
        provision::drop_by_name(self.server, self.name).await?;
        self.server.execute_ending_blockers("postgres", &[format!("DROP ROLE IF EXISTS {name}")]).await
    }

    /// Creates an empty database with the same grants as a new tenant's database. If an earlier attempt left the
    /// database behind, it is dropped first.
    pub async fn create(&self, spec: &TenantSpec) -> Result<Loader<'_>, Error> {
        self.create_by(spec, provision::create_statement(self.server, spec, self.name).await?).await
    }

    /// Like [`SideDatabase::create`], for a database that gets its options and its settings from a profile.
    pub async fn create_with(&self, spec: &TenantSpec, options: &str) -> Result<Loader<'_>, Error> {
        let spec = TenantSpec { database_settings: DatabaseSettings::new(), ..spec.clone() };
        self.create_by(&spec, provision::create_with(self.server, self.name, options)).await
    }

    async fn create_by(&self, spec: &TenantSpec, create: Statement) -> Result<Loader<'_>, Error> {
        self.remove().await?;
        let (name, password) = (quoted(self.name), random_password());
        self.server.execute_outside_transaction(format!("{create} ALLOW_CONNECTIONS false")).await?;
        let mut statements = provision::grants_on(self.server, self.name, self.tenant);
        statements.push(format!("ALTER DATABASE {name} ALLOW_CONNECTIONS true"));
        statements.extend(self.create_login(&self.server.password_value(&password)));
        self.server.in_one_transaction("postgres", &statements).await?;
        provision::grant_schemas(self.server, self.name, self.tenant).await?;
        database_settings::apply(self.server, spec, self.name).await?;
        roles::admit_dump(self.server, self.name).await?;
        Ok(Loader { side: self, password })
    }

    /// The statements that create the login role that loads this database.
    pub(crate) fn create_login(&self, verifier: &str) -> Vec<Statement> {
        let (name, has_hba) = (quoted(self.name), !self.server.is_external());
        let login = format!(
            "LOGIN PASSWORD {} IN ROLE {}{}, {}",
            literal(verifier),
            if has_hba { format!("{LOAD_ROLE}, ") } else { String::new() },
            Ident::of(self.tenant).quoted(),
            self.owner().quoted()
        );
        let mut statements = Vec::from_iter(has_hba.then(|| roles::create_if_missing(LOAD_ROLE, "NOLOGIN")));
        statements.push(format!("CREATE ROLE {name} {}", roles::joined(self.server, &login)));
        statements
            .extend(self.server.is_shared().then(|| format!("GRANT CONNECT ON DATABASE {name} TO {name}")));
        if self.server.capabilities().has(Capability::TempFileLimit) {
            // Lift the limit on temporary files: the restore must rebuild every index, however large.
            statements.push(format!("ALTER ROLE {name} SET temp_file_limit = -1"));
        }
        statements
    }

    /// Drops the login role that loaded this database. Objects that the role owns are reassigned to the tenant's owner
    /// role.
    pub async fn drop_login(&self) -> Result<(), Error> {
        let name = quoted(self.name);
        let end = sqlx::query(self.server.fill(
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = $1 AND usesysid IN {our_roles}",
        ));
        end.bind(self.name).execute(self.server).await?;
        let mut statements = roles::disown(self.server, &[self.name.to_owned()], &self.owner().quoted());
        statements.push(format!("DROP ROLE {name}"));
        self.server.execute_ending_blockers(self.name, &statements).await
    }

    /// Marks the database as completely loaded. Without this mark, a standby that is promoted during the load could not
    /// tell that it has only part of the data.
    pub async fn mark_ready(&self) -> Result<(), Error> {
        let comment = format!("COMMENT ON DATABASE {} IS {}", quoted(self.name), literal(READY));
        self.server.execute_outside_transaction(comment).await
    }

    /// Whether the database is complete, and so may replace the tenant's database.
    pub async fn is_ready(&self) -> Result<bool, Error> {
        let comment = provision::comment(self.server, self.name).await?;
        // An adopted database keeps its own comment. It was complete when a restore replaced it.
        let was_adopted = self.server.is_adopted(self.tenant) && self.was_replaced();
        if was_adopted && comment.as_deref() != Some(PLACEHOLDER) {
            return provision::has_database(self.server, self.name).await;
        }
        Ok(comment.as_deref() == Some(READY))
    }

    /// A statement that gives this database the comment of the tenant's adopted database. Run it in the transaction of
    /// the swap, before the renames. `None` unless the tenant was adopted.
    pub async fn take_comment(&self) -> Result<Option<Statement>, Error> {
        if !self.server.is_adopted(self.tenant) {
            return Ok(None);
        }
        let comment = provision::comment(self.server, &self.server.database(self.tenant)).await?;
        let comment = comment.as_deref().filter(|comment| *comment != PLACEHOLDER).unwrap_or_default();
        Ok(Some(format!("COMMENT ON DATABASE {} IS {}", quoted(self.name), literal(comment))))
    }

    /// The role that owns the tenant's objects.
    pub fn owner(&self) -> Ident {
        Ident::role(self.tenant, RoleSuffix::Ddl)
    }
}

impl Loader<'_> {
    /// A new session that acts as the owner of the tenant's objects. Constraints and materialized views are computed
    /// in the database's time zone.
    pub async fn session(&self) -> Result<PgConnection, Error> {
        let side = self.side;
        let options = side.server.bulk_options(side.name, side.name).password(&self.password);
        // Asynchronous commits are safe here, because the later commit that marks the database as ready flushes all
        // earlier WAL.
        let options = options.options([("role", side.owner().as_str()), ("synchronous_commit", "off")]);
        let mut session = connect_as_psql(options).await.map_err(Error::of_login)?;
        // Clear `restrict_nonsystem_relation_kind`, so that the session can read views. This cannot be done with a
        // connection option, because minor versions from before August 2024 lack the setting and would refuse the
        // connection.
        let read_views = "SELECT set_config(name, '', false) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'";
        sqlx::raw_sql(read_views).execute(&mut session).await?;
        Ok(session)
    }

    /// A new session for creating large objects. All of the tenant's logins can use the objects that it creates.
    pub(super) async fn session_for_large_objects(&self) -> Result<PgConnection, Error> {
        let mut session = self.session().await?;
        // With the capability `BuiltInPrivileges`, privilege checks on large objects are disabled, so their owner
        // does not matter. Without the capability, the tenant's group role must own the objects.
        if !self.side.server.capabilities().has(Capability::BuiltInPrivileges) {
            let become_group = format!("SET ROLE {}", Ident::of(self.side.tenant).quoted());
            sqlx::raw_sql(ours(become_group)).execute(&mut session).await?;
        }
        Ok(session)
    }
}

/// Whether the tenant's database is on the server, and is not an empty one that stands in for a lost database.
pub async fn is_live(server: &Server, tenant: &TenantId) -> Result<bool, Error> {
    let comment = provision::comment(server, &server.database(tenant)).await?;
    match server.is_adopted(tenant) {
        true => Ok(comment.as_deref() != Some(PLACEHOLDER) && provision::exists(server, tenant).await?),
        false => Ok(comment.as_deref() == Some(READY)),
    }
}

fn is_side_of(tenant: &TenantId, name: &str) -> bool {
    let rest = name.strip_prefix(tenant.as_str()).unwrap_or_default();
    let digits = rest.strip_prefix("_new_").or_else(|| rest.strip_prefix("_old_"));
    digits.is_some_and(|digits| {
        digits.len() == 16 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tenants_own_side_databases_can_be_named() {
        let tenant = TenantId::from_random(1);
        assert!(is_side_of(&tenant, "t_000000000001_new_0123456789abcdef"));
        assert!(is_side_of(&tenant, "t_000000000001_old_0123456789abcdef"));
        for other in [
            "t_000000000001",
            "t_000000000001_old_copy",
            "t_000000000001_old_0123456789abcdeg",
            "t_000000000002_old_0123456789abcdef",
            "_old_0123456789abcdef",
        ] {
            assert!(!is_side_of(&tenant, other), "{other}");
        }
    }
}
