//! The rules of the isolation check, and their severities.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One kind of violation that an isolation check or a probe looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Rule {
    /// A privilege on a database is granted to another tenant's role, or to PUBLIC.
    Grant,
    /// A tenant's role is a member of a role that does not belong to that tenant.
    Membership,
    /// A role has an attribute that it must not have.
    Attribute,
    /// An object in a tenant's database names another tenant's role.
    Reference,
    /// A role or database is unknown to the registry, or has the wrong owner.
    Unknown,
    /// A role has a session in a database that does not belong to the role's tenant.
    Session,
    /// A session does not use TLS.
    Clear,
    /// `pg_hba.conf` admits connections that it must not, or differs from what the agent wrote.
    Hba,
    /// A role or database has a setting of its own that Reeve did not set.
    RoleSetting,
    /// A role can log in although it should not, or its login is not protected.
    Login,
    /// A role has a password that the registry did not issue.
    Password,
    /// The server's settings differ from the ones that Reeve configured.
    Setting,
    /// An object offers a way to reach another tenant. The object may be inside one database, or shared by all
    /// databases.
    Object,
    /// A probe succeeded, although PostgreSQL should have refused it.
    Leak,
    /// Probes have repeatedly been inconclusive: they neither succeeded nor were refused.
    Unproved,
    /// On an external server, tenants' logins can connect to a database that Reeve did not create.
    ForeignDatabase,
    /// An external server accepts connections without TLS, or without a password.
    OpenServer,
    /// An adopted database is not sealed, so logins from before the adoption can connect to it.
    OldLogin,
    /// The configuration that a taken-over server has kept leaves something open.
    Inherited,
}

/// The severity of a finding or an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// A role can read or write another tenant's data.
    Critical,
    /// Isolation has two layers of protection, and one of them is weaker than it should be.
    Warning,
}

impl Severity {
    /// The severity as operators see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
        }
    }
}

impl Rule {
    /// All rules, in the order of their codes.
    pub const ALL: [Rule; 19] = [
        Rule::Grant,
        Rule::Membership,
        Rule::Attribute,
        Rule::Reference,
        Rule::Unknown,
        Rule::Session,
        Rule::Clear,
        Rule::Hba,
        Rule::RoleSetting,
        Rule::Login,
        Rule::Password,
        Rule::Setting,
        Rule::Object,
        Rule::ForeignDatabase,
        Rule::OpenServer,
        Rule::OldLogin,
        Rule::Inherited,
        Rule::Leak,
        Rule::Unproved,
    ];

    /// The rule's stable code in findings, metrics and runbooks: "F1" to "F17" for checks, "P1" and "P2" for probes.
    pub fn code(self) -> &'static str {
        match self {
            Rule::Grant => "F1",
            Rule::Membership => "F2",
            Rule::Attribute => "F3",
            Rule::Reference => "F4",
            Rule::Unknown => "F5",
            Rule::Session => "F6",
            Rule::Clear => "F7",
            Rule::Hba => "F8",
            Rule::RoleSetting => "F9",
            Rule::Login => "F10",
            Rule::Password => "F11",
            Rule::Setting => "F12",
            Rule::Object => "F13",
            Rule::ForeignDatabase => "F14",
            Rule::OpenServer => "F15",
            Rule::OldLogin => "F16",
            Rule::Inherited => "F17",
            Rule::Leak => "P1",
            Rule::Unproved => "P2",
        }
    }

    /// What a finding of this rule means. The text is a clause that callers put at the end of a sentence.
    pub fn cause(self) -> &'static str {
        match self {
            Rule::Grant => "a database or a catalog has a wrong privilege or owner",
            Rule::Membership => "a role has a membership that it must not have",
            Rule::Attribute => "a role has an attribute that it must not have",
            Rule::Reference => "an object names another tenant's role",
            Rule::Unknown => "the server has a role, a database or a rule that Reeve does not know",
            Rule::Session => "a session is connected where it must not be",
            Rule::Clear => "a session is connected without TLS",
            Rule::Hba => "a configuration file was edited or admits too much",
            Rule::RoleSetting => "a setting was made outside Reeve",
            Rule::Login => "a login is wrongly enabled, disabled or protected",
            Rule::Password => "a login has a password that the registry did not issue",
            Rule::Setting => "a protected setting was changed",
            Rule::Object => "an object or a privilege could reach outside its database",
            Rule::ForeignDatabase => "tenants can connect to a database that Reeve did not create",
            Rule::OpenServer => "the server accepts connections without TLS or without a password",
            Rule::OldLogin => "a login from before the adoption can connect to the database",
            Rule::Inherited => "a taken-over server's own configuration leaves something open",
            Rule::Leak => "a probe succeeded where it must be refused",
            Rule::Unproved => "three probes in a row were inconclusive",
        }
    }

    /// The rule with this code.
    pub fn parse(code: &str) -> Option<Rule> {
        Rule::ALL.into_iter().find(|rule| rule.code() == code)
    }

    /// The severity of a violation.
    pub fn severity(self) -> Severity {
        match self {
            Rule::Grant
            | Rule::Membership
            | Rule::Attribute
            | Rule::Reference
            | Rule::Session
            | Rule::Clear
            | Rule::Hba
            | Rule::Login
            | Rule::Setting
            | Rule::Leak => Severity::Critical,
            Rule::Unknown
            | Rule::RoleSetting
            | Rule::Password
            | Rule::Object
            | Rule::ForeignDatabase
            | Rule::OpenServer
            | Rule::OldLogin
            | Rule::Inherited
            | Rule::Unproved => Severity::Warning,
        }
    }

    /// Whether a finding of this rule describes a state that the operator chose. Such a finding blocks no tenant, and
    /// raises no alert.
    pub fn is_expected(self) -> bool {
        matches!(self, Rule::OldLogin | Rule::Inherited)
    }

    /// Whether this rule is about an external server as a whole. Findings of such a rule are warnings that name no
    /// tenant, so they never prevent a tenant from becoming active.
    pub fn is_of_external_servers(self) -> bool {
        matches!(self, Rule::ForeignDatabase | Rule::OpenServer)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.code())
    }
}
