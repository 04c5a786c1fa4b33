//! Quotes identifiers and literals. All dynamically built SQL passes through here.

use reeve_domain::TenantId;
use reeve_domain::access::database_login::{self, Access};
use reeve_domain::ids::LoginId;
use sqlx::AssertSqlSafe;

/// The name of a tenant's role, or of a control role. It contains only letters, digits and '_'.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ident(String);

impl Ident {
    /// The tenant's group role. For its database, see `Server::database`.
    pub fn of(tenant: &TenantId) -> Ident {
        Ident(tenant.to_string())
    }

    /// A tenant's role with this suffix: "ddl", "a", "b" or "mig".
    pub fn role(tenant: &TenantId, ending: RoleSuffix) -> Ident {
        Ident(format!("{tenant}_{}", ending.as_str()))
    }

    /// The role whose members can read the tenant's database.
    pub fn reader(tenant: &TenantId) -> Ident {
        Ident(format!("{tenant}_read"))
    }

    /// The role that personal logins join. `pg_hba.conf` allows its members to connect to the tenant's database.
    pub fn admitted(tenant: &TenantId) -> Ident {
        Ident(format!("{tenant}_login"))
    }

    /// The login role that dumps the tenant's databases on an external server.
    pub fn dump(tenant: &TenantId) -> Ident {
        Ident(format!("{tenant}_dump"))
    }

    /// The role through which an adopted database's old logins connect. Its comment records the adoption.
    pub fn former(tenant: &TenantId) -> Ident {
        Ident(format!("{tenant}_former"))
    }

    /// The role of a personal login.
    pub fn login(tenant: &TenantId, access: Access, id: &LoginId) -> Ident {
        Ident(database_login::role(tenant, access, id))
    }

    /// Parses the name of a personal login's role.
    pub fn parse_login(name: &str) -> Option<(Ident, TenantId, Access)> {
        let (tenant, suffix) = name.rsplit_once('_')?;
        let (access, digits) = match suffix.split_at_checked(2)? {
            ("ro", digits) => (Access::ReadOnly, digits),
            ("rw", digits) => (Access::ReadWrite, digits),
            _ => return None,
        };
        let (tenant, id) = (TenantId::parse(tenant).ok()?, LoginId::parse(&format!("l_{digits}")).ok()?);
        Some((Ident::login(&tenant, access, &id), tenant, access))
    }

    /// Whether `name` is a tenant role that exists only for personal logins, old logins or dumps.
    pub fn is_for_logins(name: &str) -> bool {
        let tenant =
            ["_read", "_login", "_dump", "_former"].into_iter().find_map(|suffix| name.strip_suffix(suffix));
        tenant.is_some_and(|tenant| TenantId::parse(tenant).is_ok()) || Ident::parse_login(name).is_some()
    }

    /// The bare name, for parameters and connections.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The quoted name, for use in statements.
    pub fn quoted(&self) -> String {
        quoted(&self.0)
    }
}

/// The suffixes of tenants' role names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleSuffix {
    Ddl,
    A,
    B,
    Mig,
}

impl RoleSuffix {
    pub const ALL: [RoleSuffix; 4] = [RoleSuffix::Ddl, RoleSuffix::A, RoleSuffix::B, RoleSuffix::Mig];

    fn as_str(self) -> &'static str {
        match self {
            RoleSuffix::Ddl => "ddl",
            RoleSuffix::A => "a",
            RoleSuffix::B => "b",
            RoleSuffix::Mig => "mig",
        }
    }
}

/// The tenant whose database or role would have this name.
pub fn tenant_of(name: &str) -> Option<TenantId> {
    let (id, rest) = name.split_at_checked("t_0123456789ab".len())?;
    (rest.is_empty() || rest.starts_with('_')).then(|| TenantId::parse(id).ok())?
}

/// Quotes any name from a catalog. Roles and databases that the agent did not create can have arbitrary names.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes text as a string literal. Backslashes need no escaping, because `standard_conforming_strings` is on.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\0', "").replace('\'', "''"))
}

/// Marks the agent's own SQL as safe. Every name and value in it must already be quoted.
pub fn ours(sql: String) -> AssertSqlSafe<String> {
    AssertSqlSafe(sql)
}

/// Marks SQL that a tenant wrote as safe to run. Also use this function for any other SQL that runs in the same
/// session. The session must use the tenant's own migration role, never a superuser.
pub fn tenants_own(sql: String) -> AssertSqlSafe<String> {
    AssertSqlSafe(sql)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_roles_of_personal_logins_are_recognised() {
        for (name, is_for_logins) in [
            ("t_000000000001_read", true),
            ("t_000000000001_login", true),
            ("t_000000000001_ro0123456789ab", true),
            ("t_000000000001_rw0123456789ab", true),
            ("t_000000000001_rx0123456789ab", false),
            ("t_000000000001_ro0123", false),
            ("t_000000000001_a", false),
            ("last_login", false),
            ("x_ro0123456789ab", false),
            ("read", false),
        ] {
            assert_eq!(Ident::is_for_logins(name), is_for_logins, "{name}");
        }
    }

    #[test]
    fn names_and_literals_cannot_inject_sql() {
        let tenant = TenantId::from_random(1);
        assert_eq!(Ident::of(&tenant).quoted(), "\"t_000000000001\"");
        assert_eq!(Ident::role(&tenant, RoleSuffix::Mig).as_str(), "t_000000000001_mig");
        assert_eq!(quoted("a\"; DROP ROLE x; --"), "\"a\"\"; DROP ROLE x; --\"");
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(literal("a\0'; DROP"), "'a''; DROP'");
        for odd in ["t_\"; DROP ROLE x; --", "t_ABCDEFABCDEF", "pg_read_all_data", "t_00000000000é"] {
            assert!(TenantId::parse(odd).is_err(), "{odd}");
        }
    }
}
