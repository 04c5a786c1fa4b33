//! Reads what the shared catalogs say about a database, and about the roles that are not Reeve's.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_domain::tenant::profile::Profile;
use serde::Deserialize;

use super::objects::from_json;
use crate::error::Error;
use crate::identifiers::tenant_of;
use crate::profile;
use crate::server::Server;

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
    #[serde(skip)]
    pub properties: Profile,
    pub roles: BTreeMap<String, Role>,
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
        let Some(survey) = found.as_deref().map(from_json::<Survey>).transpose()? else {
            return Ok(None);
        };
        Ok(Some(Survey { properties: profile::of_any_database(server, database).await?, ..survey }))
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
