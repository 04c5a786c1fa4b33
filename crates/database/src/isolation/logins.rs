//! Checks the isolation rules F10 and F11: only the roles that the agent enabled can log in, and they have the
//! passwords that the agent set.

use std::collections::BTreeMap;

use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use sqlx::PgConnection;

use super::{CheckTarget, found, tenant};
use crate::error::Error;
use crate::server::Server;
use crate::server::capabilities::Capability;

/// Lists the tenants' roles, each with the checksum of its password verifier. `$1` is a tenant's id, or NULL for all
/// tenants.
const ROLES: &str = "SELECT left(rolname, 14), rolname::text, rolcanlogin, \
    rolpassword IS NOT NULL, coalesce(rolpassword LIKE 'SCRAM-SHA-256$%', true), \
    coalesce(rolvaliduntil < now(), false), encode(sha256(convert_to(coalesce(rolpassword, ''), 'UTF8')), 'hex') \
    FROM {roles} WHERE ($1::text IS NULL OR rolname BETWEEN $1::name AND ($1 || '~')::name) \
        AND rolname ~ '^t_[0-9a-f]{12}(_(a|b|ddl|mig))?$' AND oid IN {our_roles}";

/// The result of [`check`].
pub struct Checked {
    pub findings: Vec<ObservedFinding>,
    /// What was not checked, and why.
    pub not_checked: Option<String>,
}

/// One role's state in PostgreSQL's catalog.
struct Role {
    tenant: TenantId,
    name: String,
    can_log_in: bool,
    /// If false, the password fields are meaningless.
    is_password_known: bool,
    has_password: bool,
    is_scram: bool,
    is_over: bool,
    sum: String,
}

/// Compares the tenants' roles with `wanted`, which maps each login to the expected checksum of its password verifier.
///
/// An operation may change a tenant's passwords after the caller has built `wanted`. In that case, the caller must
/// discard the findings for that tenant.
pub async fn check(
    server: &Server,
    wanted: &BTreeMap<String, String>,
    session: &mut PgConnection,
    target: CheckTarget<'_>,
) -> Result<Checked, Error> {
    let is_password_known = server.capabilities().has(Capability::ReadVerifiers);
    type Row = (String, String, bool, bool, bool, bool, String);
    let rows: Vec<Row> =
        sqlx::query_as(server.fill(ROLES)).bind(target.only()).fetch_all(&mut *session).await?;
    let roles = rows.into_iter().filter_map(|row| {
        Some(Role {
            tenant: tenant(Some(row.0))?,
            name: row.1,
            can_log_in: row.2,
            is_password_known,
            has_password: row.3,
            is_scram: row.4,
            is_over: row.5,
            sum: row.6,
        })
    });
    let findings = roles.flat_map(|role| check_role(&role, wanted.get(&role.name).map(String::as_str)));
    let not_checked = || Capability::ReadVerifiers.needed_for("passwords (F10, F11): reading them");
    Ok(Checked { findings: findings.collect(), not_checked: (!is_password_known).then(not_checked) })
}

/// The findings for one role. `wanted` is the expected checksum of the role's verifier, or `None` if the role should
/// not be able to log in. An empty string means that the role should be able to log in, but the checksum is unknown.
fn check_role(role: &Role, wanted: Option<&str>) -> Vec<ObservedFinding> {
    let odd =
        |rule, why: &str| found(rule, Some(role.tenant.clone()), format!("role {}: {why}", role.name), "");
    let login = [
        (role.can_log_in && wanted.is_none(), "can log in, but should not"),
        (!role.can_log_in && wanted.is_some(), "cannot log in, but should"),
        (role.is_password_known && role.has_password && wanted.is_none(), "has a password, but should not"),
        (role.is_password_known && !role.is_scram, "has a password that is not a SCRAM verifier"),
        (role.can_log_in && role.is_over, "has an expired password"),
    ];
    let mut all: Vec<ObservedFinding> =
        login.into_iter().filter(|(is, _)| *is).map(|(_, why)| odd(Rule::Login, why)).collect();
    if role.is_password_known && wanted.is_some_and(|sum| !sum.is_empty() && sum != role.sum) {
        all.push(odd(Rule::Password, "its password is not the registry's"));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role() -> Role {
        Role {
            tenant: TenantId::from_random(1),
            name: "t_000000000001_a".into(),
            can_log_in: true,
            is_password_known: true,
            has_password: true,
            is_scram: true,
            is_over: false,
            sum: "5e".into(),
        }
    }

    fn codes(role: Role, wanted: Option<&str>) -> Vec<&'static str> {
        check_role(&role, wanted).iter().map(|f| f.rule.code()).collect()
    }

    #[test]
    fn each_difference_from_the_expected_role_is_a_finding() {
        assert!(codes(role(), Some("5e")).is_empty());
        assert_eq!(codes(role(), Some("other")), ["F11"]);
        assert_eq!(codes(role(), None), ["F10", "F10"]);
        let changes: [fn(&mut Role); 3] =
            [|role| role.is_scram = false, |role| role.is_over = true, |role| role.can_log_in = false];
        for (index, change) in changes.into_iter().enumerate() {
            let mut changed = role();
            change(&mut changed);
            assert_eq!(codes(changed, Some("5e")), ["F10"], "change {index}");
        }
        let disabled = Role { can_log_in: false, has_password: false, ..role() };
        assert!(codes(disabled, None).is_empty());
    }
}
