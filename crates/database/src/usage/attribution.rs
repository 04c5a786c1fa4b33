//! Decides in SQL whose a session or a statement is.
//!
//! Until an adopted tenant is sealed, its application may still use its old logins. They count as the tenant's services
//! in that tenant's database, and nowhere else.

use sqlx::AssertSqlSafe;

use crate::server::Server;

const UNADOPTED_DATABASES: &str = "(SELECT *, datname AS known_as FROM pg_database)";
/// Whether the database was adopted, and the role is named after its tenant.
const IS_OF_ADOPTED: &str = "(datname, left(usename, 14)) IN (SELECT a.datname, a.tenant FROM {adopted} a)";
const IS_OLD_LOGIN: &str = "coalesce(\
    datname IN (SELECT a.datname FROM {adopted} a WHERE NOT a.is_sealed) \
    AND usename <> {account} AND usename !~ '^(t_[0-9a-f]{12}(_|$)|ctl_)', false)";

/// Like [`Server::fill`], with more placeholders. Each is a condition on the columns `datname` and `usename`.
///
/// | Placeholder | Whether the role is, in that database |
/// |---|---|
/// | `{is_tenants}` | Any of the tenant's roles, or an old login |
/// | `{is_service}` | One of the two logins of the tenant's services, or an old login |
/// | `{is_old_login}` | An old login of a tenant that is not sealed |
pub(crate) fn fill(server: &Server, sql: &str) -> AssertSqlSafe<String> {
    server.fill(&expand(sql, server.has_adopted()))
}

/// Without adopted databases, the query does not read the adoptions. Some of the queries run ten times a second.
fn expand(sql: &str, has_adopted: bool) -> String {
    let (is_own, is_old) = match has_adopted {
        true => (format!("(left(usename, 14) = datname OR {IS_OF_ADOPTED})"), IS_OLD_LOGIN),
        false => ("left(usename, 14) = datname".to_owned(), "false"),
    };
    let databases = if has_adopted { "{databases}" } else { UNADOPTED_DATABASES };
    sql.replace("{databases}", databases)
        .replace("{is_tenants}", &format!("({is_own} OR {is_old})"))
        .replace("{is_service}", &format!("(substr(usename, 15) IN ('_a', '_b') AND {is_own} OR {is_old})"))
        .replace("{is_old_login}", is_old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adoptions_are_read_only_on_a_server_that_has_one() {
        assert!(expand("{databases}", true).contains('{') && !expand("{databases}", false).contains('{'));
        for placeholder in ["{is_tenants}", "{is_service}", "{is_old_login}"] {
            assert!(!expand(placeholder, false).contains("SELECT"), "{placeholder}");
            assert!(expand(placeholder, true).contains("NOT a.is_sealed"), "{placeholder}");
        }
    }
}
