//! Settings of single sign-on.

use std::path::PathBuf;

use reeve_domain::policy::Role;
use serde::{Deserialize, Serialize};

use super::Error;
use crate::sign_in::issuer;

/// The OpenID Connect provider, and which of its groups get which role. Use the same on every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Sso {
    /// The provider's issuer URL, exactly as its ID tokens name it. Plain HTTP is allowed only on loopback. Empty: no
    /// single sign-on.
    pub issuer: String,
    /// Reeve's client id at the provider.
    pub client_id: String,
    /// A file with the client's secret, which is read for each sign-in. Empty: a public client.
    pub client_secret_file: PathBuf,
    /// A PEM file with the only CAs to trust for the provider. Empty: the default CAs.
    pub ca_file: PathBuf,
    /// The scopes to request, separated by spaces. Some providers need `groups` as well.
    pub scopes: String,
    /// The claim that a person's principal is named after.
    pub name_claim: String,
    /// The claim that lists a person's groups. Dots lead into nested claims, as in `realm_access.roles`.
    pub groups_claim: String,
    /// The groups whose members are admins.
    pub admin_groups: Vec<String>,
    /// The groups whose members are operators, unless they are admins.
    pub operator_groups: Vec<String>,
    /// The groups whose members are auditors, unless they have one of the other roles.
    pub auditor_groups: Vec<String>,
}

impl Default for Sso {
    fn default() -> Sso {
        Sso {
            issuer: String::new(),
            client_id: String::new(),
            client_secret_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            scopes: "openid profile email".to_owned(),
            name_claim: "preferred_username".to_owned(),
            groups_claim: "groups".to_owned(),
            admin_groups: Vec::new(),
            operator_groups: Vec::new(),
            auditor_groups: Vec::new(),
        }
    }
}

impl Sso {
    pub fn is_enabled(&self) -> bool {
        !self.issuer.is_empty()
    }

    /// The role of a member of these groups.
    pub fn role(&self, groups: &[String]) -> Option<Role> {
        let mut mapping = self.mapping().into_iter();
        let found = mapping.find(|(_, mapped)| mapped.iter().any(|group| groups.contains(group)));
        found.map(|(role, _)| role)
    }

    fn mapping(&self) -> [(Role, &Vec<String>); 3] {
        [
            (Role::Admin, &self.admin_groups),
            (Role::Operator, &self.operator_groups),
            (Role::Auditor, &self.auditor_groups),
        ]
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        if *self == Sso::default() {
            return Ok(());
        }
        let checks = [
            (
                issuer::is_valid_url(&self.issuer),
                "sso.issuer",
                "must be an https URL without a query, or an http URL on loopback",
            ),
            (
                !self.client_id.is_empty(),
                "sso.client_id",
                "is required with sso.issuer",
            ),
            (
                self.scopes.split(' ').any(|scope| scope == "openid"),
                "sso.scopes",
                "must include openid",
            ),
            (
                !self.groups_claim.is_empty(),
                "sso.groups_claim",
                "must name a claim",
            ),
            (
                self.mapping().iter().any(|(_, groups)| !groups.is_empty()),
                "sso.admin_groups",
                "is empty, as are sso.operator_groups and sso.auditor_groups, so no person could sign in",
            ),
        ];
        match checks.into_iter().find(|(holds, ..)| !holds) {
            Some((_, field, why)) => Err(Error::field(field, why)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid() -> Sso {
        Sso {
            issuer: "https://id.example/realm".into(),
            client_id: "reeve".into(),
            admin_groups: vec!["dba".into()],
            operator_groups: vec!["support".into()],
            auditor_groups: vec!["audit".into()],
            ..Sso::default()
        }
    }

    #[test]
    fn the_first_role_with_a_matching_group_applies() {
        let role = |groups: &str| valid().role(&groups.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(role("audit support dba"), Some(Role::Admin));
        assert_eq!(role("audit support"), Some(Role::Operator));
        assert_eq!(role("audit staff"), Some(Role::Auditor));
        assert_eq!(role("DBA staff"), None);
    }

    #[test]
    fn incomplete_or_unsafe_settings_are_refused() {
        assert!(Sso::default().validate().is_ok() && valid().validate().is_ok());
        for issuer in [
            "",
            "id.example",
            "http://id.example",
            "https://id.example?a",
            "https://id.example#a",
            "https://a:b@id.example",
        ] {
            let sso = Sso {
                issuer: issuer.into(),
                ..valid()
            };
            assert!(
                sso.validate().unwrap_err().to_string().contains("sso.issuer"),
                "{issuer}"
            );
        }
        let no_groups = Sso {
            issuer: valid().issuer,
            client_id: "reeve".into(),
            ..Sso::default()
        };
        for (sso, field) in [
            (
                Sso {
                    client_id: String::new(),
                    ..valid()
                },
                "sso.client_id",
            ),
            (
                Sso {
                    scopes: "profile".into(),
                    ..valid()
                },
                "sso.scopes",
            ),
            (no_groups, "sso.admin_groups"),
        ] {
            assert!(sso.validate().unwrap_err().to_string().contains(field), "{field}");
        }
    }
}
