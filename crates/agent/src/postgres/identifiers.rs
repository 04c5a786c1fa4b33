//! Quotes identifiers and literals. All dynamically built SQL passes through here.

use reeve_domain::TenantId;
use sqlx::AssertSqlSafe;

/// A role or database of a tenant, or one of the control roles: letters, digits and '_' only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ident(String);

impl Ident {
    /// The tenant's database, and its group role.
    pub fn of(tenant: &TenantId) -> Ident {
        Ident(tenant.to_string())
    }

    /// A tenant's role with this suffix: "ddl", "a", "b" or "mig".
    pub fn role(tenant: &TenantId, ending: RoleSuffix) -> Ident {
        Ident(format!("{tenant}_{}", ending.as_str()))
    }

    /// The bare name, for parameters and connections.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Quoted, for statements.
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

/// Quotes any name from a catalog. Roles and databases that the agent did not create can have arbitrary names.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A text as a literal. Backslashes are ordinary: standard_conforming_strings is on.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\0', "").replace('\'', "''"))
}

/// Marks the agent's own SQL, built only from quoted parts, as safe.
pub(super) fn ours(sql: String) -> AssertSqlSafe<String> {
    AssertSqlSafe(sql)
}

/// SQL of a tenant's migration files, or sent between them. It runs as the tenant's own migration role and never as a
/// superuser.
pub(crate) fn tenants_own(sql: String) -> AssertSqlSafe<String> {
    AssertSqlSafe(sql)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_from_ids_alone_and_texts_cannot_end_their_literal() {
        let tenant = TenantId::from_random(1);
        assert_eq!(Ident::of(&tenant).quoted(), "\"t_000000000001\"");
        assert_eq!(
            Ident::role(&tenant, RoleSuffix::Mig).as_str(),
            "t_000000000001_mig"
        );
        assert_eq!(quoted("a\"; DROP ROLE x; --"), "\"a\"\"; DROP ROLE x; --\"");
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(literal("a\0'; DROP"), "'a''; DROP'");
        for odd in [
            "t_\"; DROP ROLE x; --",
            "t_ABCDEFABCDEF",
            "pg_read_all_data",
            "t_00000000000é",
        ] {
            assert!(TenantId::parse(odd).is_err(), "{odd}");
        }
    }
}
