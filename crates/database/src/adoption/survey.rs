//! Reads what the shared catalogs say about a database, and about the roles that are not Reeve's.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_domain::tenant::locale;
use serde::{Deserialize, Serialize};

use super::objects::from_json;
use crate::error::Error;
use crate::identifiers::{literal, quoted, tenant_of};
use crate::server::{Server, Statement};

const SURVEY: &str = include_str!("survey.sql");
const DATABASES: &str = "SELECT datname::text, known_as::text, oid IN {our_databases} FROM {databases} d \
    WHERE NOT datistemplate AND datname NOT IN ('rdsadmin', 'cloudsqladmin', 'azure_maintenance', 'azure_sys') \
    AND NOT starts_with(datname, 'ctl_canary') ORDER BY 1";

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Survey {
    pub owner: String,
    pub is_template: bool,
    pub allows_connections: bool,
    pub is_open_to_public: bool,
    pub is_open_to_account: bool,
    #[serde(flatten)]
    pub properties: Properties,
    pub roles: BTreeMap<String, Role>,
}

/// What a database has besides its objects and its grants. A dump of the database does not hold this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Properties {
    pub encoding: String,
    pub comment: Option<String>,
    pub connection_limit: i32,
    collate: String,
    ctype: String,
    locale_provider: char,
    locale: Option<String>,
    icu_rules: Option<String>,
    pub settings: Vec<Setting>,
}

/// A setting of the database, or of one role in the database.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Setting {
    pub role: Option<String>,
    pub name: String,
    pub value: String,
    /// Whether any role may store a value for this parameter. That is not so for a custom one, such as `app.org`.
    pub is_unprivileged: bool,
    /// Whether the agent's account has the privilege `SET` on this parameter.
    pub is_granted: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Role {
    pub can_log_in: bool,
    pub is_superuser: bool,
    pub is_account: bool,
    pub can_replicate: bool,
    /// Whether anything in the database names the role, even a grant on a catalog.
    pub is_named_here: bool,
    /// Whether the role owns a database, or has objects or privileges in a database other than `postgres`.
    pub is_named_elsewhere: bool,
    pub bypasses_row_security: bool,
    pub inherits: bool,
    pub can_connect: bool,
    pub has_session: bool,
    /// Whether the agent's account has this role's privileges, and can make it an owner.
    pub is_usable: bool,
    /// Whether the agent's account may run `ALTER ROLE` on this role.
    pub can_be_altered: bool,
    /// The names of the role's own settings that apply in the database.
    pub settings: BTreeSet<String>,
    /// Its direct and indirect memberships. Those of the agent's account are left out.
    pub member_of: BTreeSet<String>,
}

/// The server's databases that are a tenant's or could become one, each with its tenant.
pub async fn databases(server: &Server) -> Result<Vec<(String, Option<TenantId>)>, Error> {
    let rows: Vec<(String, String, bool)> = sqlx::query_as(server.fill(DATABASES)).fetch_all(server).await?;
    let shadow = server.shadow_id();
    let listed = rows.into_iter().filter_map(|(name, known_as, is_ours)| {
        let tenant = TenantId::parse(&known_as).ok().filter(|tenant| is_ours && *tenant != shadow);
        (tenant.is_some() || tenant_of(&name).is_none()).then_some((name, tenant))
    });
    Ok(listed.collect())
}

impl Survey {
    /// `None` if there is no such database.
    pub async fn read(server: &Server, database: &str) -> Result<Option<Survey>, Error> {
        let found: Option<String> = sqlx::query_scalar(SURVEY).bind(database).fetch_optional(server).await?;
        found.as_deref().map(from_json).transpose()
    }

    /// Whether the role exists, is not Reeve's, and passes the test.
    pub fn is(&self, role: &str, test: impl Fn(&Role) -> bool) -> bool {
        self.roles.get(role).is_some_and(test)
    }

    /// The logins that are this role or a member of it, except superusers and the agent's account.
    pub fn logins_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a String, &'a Role)> {
        self.roles.iter().filter(move |(login, role)| {
            role.can_log_in && !role.is_exempt() && (*login == name || role.member_of.contains(name))
        })
    }
}

impl Role {
    /// Whether the role reaches the database whatever Reeve grants or revokes.
    pub fn is_exempt(&self) -> bool {
        self.is_superuser || self.is_account
    }
}

impl Properties {
    /// The options of `CREATE DATABASE` for a database like this one.
    pub fn create_options(&self) -> String {
        let locale = literal(self.locale.as_deref().unwrap_or_default());
        let provider = match self.locale_provider {
            'i' => format!("icu ICU_LOCALE {locale}"),
            'b' => format!("builtin BUILTIN_LOCALE {locale}"),
            _ => "libc".to_owned(),
        };
        let rules = self.icu_rules.as_ref().map(|rules| format!(" ICU_RULES {}", literal(rules)));
        format!(
            " ENCODING {} LC_COLLATE {} LC_CTYPE {} LOCALE_PROVIDER {provider}{} CONNECTION LIMIT {}",
            literal(&self.encoding),
            literal(&self.collate),
            literal(&self.ctype),
            rules.unwrap_or_default(),
            self.connection_limit
        )
    }

    /// The ICU locale that sorts most like this database. Empty if it sorts by code point.
    pub fn icu_locale(&self) -> String {
        let name = self.locale.as_ref().unwrap_or(&self.collate);
        locale::parse(name.split(['.', '@']).next().unwrap_or_default()).unwrap_or_default()
    }

    /// The settings of the database itself.
    pub fn own_settings(&self) -> impl Iterator<Item = &Setting> {
        self.settings.iter().filter(|setting| setting.role.is_none())
    }

    /// The statements that add the settings that `database`, which is described by `current`, lacks.
    pub fn add_settings(&self, database: &str, current: &Survey) -> Vec<Statement> {
        let has = |one: &Setting| {
            let mut all = current.properties.settings.iter();
            all.any(|other| (&other.role, &other.name, &other.value) == (&one.role, &one.name, &one.value))
        };
        let has_role = |one: &Setting| one.role.as_ref().is_none_or(|role| current.roles.contains_key(role));
        let missing = self.settings.iter().filter(|one| has_role(one) && !has(one));
        missing.map(|one| one.statement(database)).collect()
    }
}

impl Setting {
    fn statement(&self, database: &str) -> Statement {
        let (database, name, value) = (quoted(database), quoted(&self.name), literal(&self.value));
        let target = match &self.role {
            // A member of a role may not alter that role, but the role may change its own settings.
            Some(role) if self.is_unprivileged => {
                format!("SET LOCAL ROLE {}; ALTER ROLE CURRENT_USER IN DATABASE {database}", quoted(role))
            }
            Some(role) => format!("ALTER ROLE {} IN DATABASE {database}", quoted(role)),
            None => format!("ALTER DATABASE {database}"),
        };
        match self.name.as_str() {
            // `SET` would read the entire list as the name of one schema.
            "search_path" => format!(
                "SELECT pg_catalog.set_config('search_path', {value}, true); {target} SET {name} FROM CURRENT; \
                 SET LOCAL search_path TO DEFAULT; SET LOCAL ROLE NONE"
            ),
            _ => format!("{target} SET {name} = {value}; SET LOCAL ROLE NONE"),
        }
    }
}
