//! Side databases: one that is being loaded (`TENANT_new_…`), and one that a restore replaced (`TENANT_old_…`).
//!
//! No HBA rule lets the tenant's logins into either. While one is loaded it has a login of the same name, which has
//! the privileges of the tenant's migration role and can connect to nothing else.

use reeve_domain::TenantId;
use sqlx::PgConnection;
use zeroize::Zeroizing;

use super::bad_order;
use super::dump::Server;
use super::roles::{self, LOAD_ROLE};
use crate::postgres::identifiers::{Ident, RoleSuffix, literal, quoted};
use crate::postgres::{Error, Instance, connect, random_password, verifier};
use crate::steps::{Context, database, database_settings};

pub(crate) struct SideDatabase<'a> {
    host: &'a Instance,
    tenant: &'a TenantId,
    name: &'a str,
}

/// The login of a side database that is being loaded.
pub(super) struct Loader<'a> {
    side: &'a SideDatabase<'a>,
    password: Zeroizing<String>,
}

impl<'a> SideDatabase<'a> {
    /// Refuses a name that is not one of this tenant's side databases.
    pub(crate) fn new(
        host: &'a Instance,
        tenant: &'a TenantId,
        name: &'a str,
    ) -> Result<SideDatabase<'a>, Error> {
        match is_side_of(tenant, name) {
            true => Ok(SideDatabase { host, tenant, name }),
            false => Err(bad_order(format!("{name:?} is not a side database of {tenant}"))),
        }
    }

    /// Drops all side databases of a tenant, and their logins.
    pub(crate) async fn drop_all(host: &Instance, tenant: &TenantId) -> Result<(), Error> {
        let query = "SELECT datname::text FROM pg_database WHERE starts_with(datname, $1) \
            UNION SELECT rolname::text FROM pg_roles WHERE starts_with(rolname, $1)";
        let names: Vec<String> = sqlx::query_scalar(query)
            .bind(tenant.as_str())
            .fetch_all(host)
            .await?;
        for name in names.iter().filter(|name| is_side_of(tenant, name)) {
            SideDatabase { host, tenant, name }.remove().await?;
        }
        Ok(())
    }

    pub(crate) fn name(&self) -> &str {
        self.name
    }

    /// Drops it if it exists, whoever is connected.
    pub(crate) async fn remove(&self) -> Result<(), Error> {
        let name = quoted(self.name);
        self.host
            .execute_outside_transaction_ending_blockers(format!(
                "DROP DATABASE IF EXISTS {name} WITH (FORCE)"
            ))
            .await?;
        self.host
            .execute_ending_blockers("postgres", &[format!("DROP ROLE IF EXISTS {name}")])
            .await
    }

    /// Creates it empty, with the privileges of a new tenant's database, in place of what an earlier attempt left.
    pub(super) async fn create(&self, context: &Context<'_>) -> Result<Loader<'_>, Error> {
        self.remove().await?;
        let (name, password) = (quoted(self.name), random_password());
        let create = database::create_statement(context, self.name).await?;
        self.host
            .execute_outside_transaction(format!("{create} ALLOW_CONNECTIONS false"))
            .await?;
        let mut statements = database::grants_on(self.name, self.tenant);
        statements.extend([
            format!("ALTER DATABASE {name} ALLOW_CONNECTIONS true"),
            roles::create_if_missing(LOAD_ROLE, "NOLOGIN"),
            format!(
                "CREATE ROLE {name} LOGIN PASSWORD {} IN ROLE {LOAD_ROLE}, {}, {}",
                literal(&verifier(&password)),
                Ident::of(self.tenant).quoted(),
                self.owner().quoted()
            ),
            // An index that the database had must be built again, however large it is.
            format!("ALTER ROLE {name} SET temp_file_limit = -1"),
        ]);
        self.host.in_one_transaction("postgres", &statements).await?;
        self.host
            .in_one_transaction(self.name, &database::inside(self.tenant))
            .await?;
        database_settings::apply(context, self.name).await?;
        roles::admit_dump(&mut self.host.control("postgres").await?, self.name).await?;
        Ok(Loader { side: self, password })
    }

    /// Drops its login. What the dump created as that login goes to the tenant.
    pub(super) async fn drop_login(&self) -> Result<(), Error> {
        let name = quoted(self.name);
        let end =
            sqlx::query("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = $1");
        end.bind(self.name).execute(self.host).await?;
        let statements = [
            format!("REASSIGN OWNED BY {name} TO {}", self.owner().quoted()),
            format!("DROP OWNED BY {name}"),
            format!("DROP ROLE {name}"),
        ];
        self.host.execute_ending_blockers(self.name, &statements).await
    }

    /// Marks it as complete. After a failover, an asynchronous standby may have only a part of it.
    pub(super) async fn mark_ready(&self) -> Result<(), Error> {
        let comment = format!(
            "COMMENT ON DATABASE {} IS {}",
            quoted(self.name),
            literal(database::READY)
        );
        self.host.execute_outside_transaction(comment).await
    }

    pub(super) async fn is_ready(&self) -> Result<bool, Error> {
        Ok(database::comment(self.host, self.name).await?.as_deref() == Some(database::READY))
    }

    /// The role that owns the tenant's objects.
    pub(super) fn owner(&self) -> Ident {
        Ident::role(self.tenant, RoleSuffix::Ddl)
    }
}

impl Loader<'_> {
    /// A new session that acts as the owner of the tenant's objects.
    pub(super) async fn session(&self) -> Result<PgConnection, Error> {
        let side = self.side;
        let options = Server::live(side.host)
            .options(side.name, side.name)
            .password(&self.password);
        // The commit that marks the database as ready flushes all of it.
        let options = options.options([("role", side.owner().as_str()), ("synchronous_commit", "off")]);
        let mut session = connect(&options).await?;
        // Minor versions from before August 2024 lack this setting, and would refuse a login that names it.
        let read_views = "SELECT set_config(name, '', false) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'";
        sqlx::raw_sql(read_views).execute(&mut session).await?;
        Ok(session)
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
