//! Distinguishes Reeve's databases and roles from all others on a shared server.
//!
//! Each Reeve cluster has an owner role, and a marker role (`mark` in the code) that cannot log in.
//! - A database belongs to this cluster if the owner role owns the database.
//! - A role belongs to this cluster if the marker role is a member of that role.
//!
//! The ownership and the membership are set by the statement that creates the object, and no tenant can change them.
//!
//! The admin account is a member of the marker role, and so has the privileges of all of the cluster's roles.
//!
//! A shared server is either external, or shared *locally*: the agent has taken it over and runs it. There Reeve also
//! has HBA rules, and the control roles of a server of its own, such as the dump role.

use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::hmac;
use reeve_domain::TenantId;
use sha2::{Digest, Sha256};
use sqlx::{AssertSqlSafe, PgConnection};
use zeroize::Zeroizing;

use super::Server;
use super::admin_pool::AdminPool;
use super::adopted::{ADOPTED, AdoptedNames, THIS_TENANT};
use super::capabilities::Capability;
use super::connector::DUMP_ROLE;
use super::fence::Fence;
use crate::error::Error;
use crate::identifiers::{self, Ident, literal};
use crate::redact::Names;
use crate::scram::derived_password;
use crate::tenant;

/// The error code for a database or role that has one of Reeve's names but does not belong to this cluster.
pub const FOREIGN: &str = "FOREIGN_OBJECT";
/// The name of the canary database on a server that is not shared. The canary is an unused database that no tenant may
/// connect to.
pub const CANARY: &str = "ctl_canary";
const OWNER: &str = "ctl_owner";
/// The roles that Reeve creates on each server that the agent runs, in addition to the owner role.
const LOCAL_ROLES: [&str; 5] = ["ctl_replicator", DUMP_ROLE, "ctl_load", "ctl_move", "ctl_audit"];
const CLAIMS: &str = "SELECT rolname::text, coalesce(shobj_description(oid, 'pg_authid'), '') FROM pg_roles \
    WHERE starts_with(rolname, 'ctl_mark_') ORDER BY rolname = $1 DESC, oid";

/// The size of the admin pool. Outside the pool, an idle agent keeps at most two connections. One holds the group's
/// advisory lock (see `acting`), and the other serves [`Server::observer`].
const IDLE_MAX: usize = 2;

const FOREIGN_NAMED: &str = "SELECT 'database ' || datname FROM pg_database \
        WHERE datname = ANY ($1::text[]::name[]) AND oid NOT IN {our_databases} \
    UNION ALL SELECT 'role ' || rolname FROM pg_roles r WHERE rolname = ANY ($1::text[]::name[]) \
        AND NOT EXISTS (SELECT FROM {our_roles} AS ours (id) WHERE ours.id = r.oid) ORDER BY 1";

/// Identifies Reeve's objects on a shared server.
pub(crate) struct Sharing {
    pub(crate) cluster_id: String,
    pub(crate) group: String,
    /// A hash of the cluster's id. The upper 32 bits appear in the names of the marker role, the owner role and the
    /// canary database.
    pub(crate) number: u64,
    pub(crate) mark: String,
    owner: String,
    canary: String,
    /// The passwords of dump logins are derived from this key, so that no password has to be stored.
    secret: hmac::Key,
    /// Whether the agent runs the server.
    is_local: bool,
}

impl Sharing {
    fn new(cluster_id: &str, group: &str, is_local: bool) -> Sharing {
        let hash = Sha256::digest(cluster_id.as_bytes());
        let number = hash.first_chunk().copied().map_or(0, u64::from_be_bytes);
        let named = |name: &str| format!("{name}_{:08x}", number >> 32);
        Sharing {
            cluster_id: cluster_id.to_owned(),
            group: group.to_owned(),
            number,
            mark: named("ctl_mark"),
            owner: named(OWNER),
            canary: named(CANARY),
            secret: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            is_local,
        }
    }

    /// The claim that a role's name and comment record, if it is a marker role.
    fn of_claim(role: &str, comment: &str) -> Option<Sharing> {
        let (cluster_id, group) = comment.strip_prefix("reeve cluster ")?.rsplit_once(", group ")?;
        Some(Sharing::new(cluster_id, group, true)).filter(|sharing| sharing.mark == role)
    }

    /// The comment on the marker role, up to the group's name.
    pub(crate) fn claim_start(&self) -> String {
        format!("reeve cluster {}, group ", self.cluster_id)
    }

    /// The `application_name` prefix for this cluster's sessions of the given kind. The prefix includes a hash of the
    /// cluster's id, because two clusters may use the same account.
    pub(crate) fn session_name(&self, kind: &str) -> String {
        format!("reeve-{kind} @{:08x}", self.number >> 32)
    }
}

impl Server {
    /// A new handle that treats this server as external, and so as shared. A shared server may also hold databases and
    /// roles that do not belong to this cluster.
    pub fn shared_as(&self, cluster_id: &str, group: &str) -> Server {
        Server {
            sharing: Some(Arc::new(Sharing::new(cluster_id, group, false))),
            fence: Some(Arc::new(Fence::default())),
            admin_pool: Arc::new(AdminPool::with_room_for(IDLE_MAX)),
            observer_pool: Arc::new(AdminPool::with_room_for(1)),
            ..self.clone()
        }
    }

    /// A new handle for a shared server that the agent runs. Only one agent can reach it, so it needs no lock.
    pub fn shared_locally(&self, cluster_id: &str, group: &str) -> Server {
        Server { sharing: Some(Arc::new(Sharing::new(cluster_id, group, true))), ..self.clone() }
    }

    /// A new handle for a scratch server, which may be the copy of any group's server at any time. It is shared
    /// locally if a cluster has claimed it, and knows the adopted databases that the server itself records.
    pub async fn as_found(&self) -> Result<Server, Error> {
        let unshared = Server {
            sharing: None,
            fence: None,
            names: Names::default(),
            adopted: AdoptedNames::default(),
            ..self.clone()
        };
        let claims = sqlx::query_as(CLAIMS).bind(self.mark_role().unwrap_or_default());
        let claims: Vec<(String, String)> = claims.fetch_all(&unshared).await?;
        let sharing = claims.iter().find_map(|(role, comment)| Sharing::of_claim(role, comment));
        let found = Server { sharing: sharing.map(Arc::new), ..unshared };
        found.load_adopted().await?;
        Ok(found)
    }

    /// A handle for reading only. It works even if this agent does not hold the group's advisory lock, and its
    /// sessions stay open when another agent takes over the server.
    pub fn observer(&self) -> Server {
        Server { fence: None, admin_pool: self.observer_pool.clone(), ..self.clone() }
    }

    /// Whether the server may hold databases and roles that are not Reeve's, and adopted databases.
    pub fn is_shared(&self) -> bool {
        self.sharing.is_some()
    }

    /// Whether someone else runs the server, so that Reeve has no HBA rules and no Unix socket there.
    pub fn is_external(&self) -> bool {
        self.external_sharing().is_some()
    }

    /// Whether the agent runs the server, although it is shared.
    pub fn is_taken_over(&self) -> bool {
        self.is_shared() && !self.is_external()
    }

    pub(super) fn external_sharing(&self) -> Option<&Sharing> {
        self.sharing().filter(|sharing| !sharing.is_local)
    }

    pub(crate) fn sharing(&self) -> Option<&Sharing> {
        self.sharing.as_deref()
    }

    /// Fails unless the server is shared.
    pub(crate) fn require_sharing(&self) -> Result<&Sharing, Error> {
        self.sharing().ok_or_else(|| {
            Error::permanent("NOT_SHARED", "this is only for an external or taken-over server")
        })
    }

    /// The role that owns Reeve's databases. The name needs no quotes.
    pub fn owner_role(&self) -> &str {
        self.sharing().map_or(OWNER, |sharing| &sharing.owner)
    }

    /// The marker role, which is a member of each of this cluster's roles. `None` unless the server is shared.
    pub fn mark_role(&self) -> Option<&str> {
        self.sharing().map(|sharing| sharing.mark.as_str())
    }

    /// An unused database that no tenant may connect to. The name needs no quotes.
    pub fn canary(&self) -> &str {
        self.sharing().map_or(CANARY, |sharing| &sharing.canary)
    }

    /// The roles that Reeve creates for itself. The admin account is not one of them.
    pub fn control_roles(&self) -> Vec<String> {
        let local = LOCAL_ROLES.into_iter().filter(|_| !self.is_external());
        [self.owner_role()].into_iter().chain(self.mark_role()).chain(local).map(str::to_owned).collect()
    }

    /// The tenant id for the shadow database (a scratch database) and its roles. See [`tenant::shadow_id`].
    pub fn shadow_id(&self) -> TenantId {
        let own = |sharing: &Sharing| TenantId::from_random(sharing.number >> 32);
        self.sharing().map_or_else(tenant::shadow_id, own)
    }

    /// The login that dumps a tenant's database or one of its side databases.
    pub fn dump_role(&self, database: &str) -> String {
        match self.tenant_of_database(database).filter(|_| self.is_external()) {
            Some(tenant) => Ident::dump(&tenant).as_str().to_owned(),
            None => DUMP_ROLE.to_owned(),
        }
    }

    /// The password of the login that [`Server::dump_role`] returns. `None` if that login needs no password.
    pub(crate) fn dump_password(&self, database: &str) -> Option<Zeroizing<String>> {
        Some(derived_password(&self.external_sharing()?.secret, &self.dump_role(database)))
    }

    /// Replaces the placeholders in Reeve's own SQL. On a server that is not shared, `{our_databases}` and
    /// `{our_roles}` select every database and every role.
    ///
    /// | Placeholder | Becomes |
    /// |---|---|
    /// | `{roles}` | The catalog of roles that the account can read. In `pg_roles`, every password is `********` |
    /// | `{account}`, `{owner}` | The name of the account and of the owner role, as literals |
    /// | `{our_databases}`, `{our_roles}` | Subqueries of OIDs, in parentheses |
    /// | `{databases}` | `pg_database` with one more column, `known_as`: the tenant's id for an adopted database, and otherwise `datname`. Needs an alias |
    /// | `{adopted}` | [`ADOPTED`]. Needs an alias |
    /// | `{this_tenant}` | [`THIS_TENANT`] |
    ///
    /// To test many rows, write `(oid IN {our_roles}) IS TRUE`. PostgreSQL then builds a hash table. Without `IS TRUE`
    /// it plans a join, and with outdated statistics that join scans all roles for each row.
    pub fn fill(&self, sql: &str) -> AssertSqlSafe<String> {
        let catalog = match self.capabilities().has(Capability::ReadVerifiers) {
            true => "pg_authid",
            false => "pg_roles",
        };
        let (databases, roles) = match self.sharing() {
            Some(Sharing { owner, mark, is_local, .. }) => {
                let local =
                    if *is_local { format!(", '{}'", LOCAL_ROLES.join("', '")) } else { String::new() };
                (
                    format!("(SELECT oid FROM pg_database WHERE datdba = to_regrole('{owner}')::oid)"),
                    format!(
                        "(SELECT roleid AS oid FROM pg_auth_members WHERE member = to_regrole('{mark}')::oid \
                         UNION ALL SELECT oid FROM pg_roles WHERE rolname IN ('{mark}'{local}))"
                    ),
                )
            }
            None => ("(SELECT oid FROM pg_database)".to_owned(), "(SELECT oid FROM pg_roles)".to_owned()),
        };
        let known_as = match self.is_shared() {
            true => {
                // Look the names up in a map that is built once. The catalogs' statistics are often out of date, so a
                // join would be planned as nested loops, which take seconds for a few hundred databases.
                "(SELECT d.*, coalesce(CASE WHEN d.oid IN {our_databases} THEN (( \
                    SELECT jsonb_object_agg(a.datname, a.tenant) FROM {adopted} a \
                    WHERE (a.former IN {our_roles}) IS TRUE) ->> d.datname::text)::name END, d.datname) AS known_as \
                 FROM pg_database d)"
            }
            false => "(SELECT d.*, d.datname AS known_as FROM pg_database d)",
        };
        let sql = sql
            .replace("{databases}", known_as)
            .replace("{adopted}", ADOPTED)
            .replace("{this_tenant}", THIS_TENANT)
            .replace("{roles}", catalog)
            .replace("{our_databases}", &databases)
            .replace("{our_roles}", &roles)
            .replace("{owner}", &literal(self.owner_role()));
        identifiers::ours(sql.replace("{account}", &literal(&self.connector().account)))
    }

    /// Looks for the names of tenants' databases and roles in the SQL `text`. Fails if such an object exists but does
    /// not belong to this cluster. Every script of an admin session is checked here.
    pub(crate) async fn refuse_foreign(&self, session: &mut PgConnection, text: &str) -> Result<(), Error> {
        if !self.is_shared() {
            return Ok(());
        }
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names: BTreeSet<&str> =
            words.filter(|word| identifiers::tenant_of(word).is_some() || *word == self.canary()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let names: Vec<String> = names.into_iter().map(str::to_owned).collect();
        let query = sqlx::query_scalar(self.fill(FOREIGN_NAMED)).bind(names);
        let found: Vec<String> = query.fetch_all(session).await?;
        match found.is_empty() {
            true => Ok(()),
            false => Err(foreign(&found.join(", "))),
        }
    }
}

/// The error for objects that this cluster did not create. `objects` is a text such as `database t_0123456789ab`.
pub(crate) fn foreign(objects: &str) -> Error {
    let why = format!(
        "the server has {objects}, which this cluster did not create and will not change; rename or drop it"
    );
    Error::permanent(FOREIGN, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_comment_on_a_marker_role_is_a_claim() {
        let ours = Sharing::new("c1", "eu", true);
        let comment = format!("{}eu", ours.claim_start());
        for (role, comment, group) in [
            (ours.mark.as_str(), comment.as_str(), Some("eu")),
            ("ctl_mark_00000000", comment.as_str(), None),
            (ours.mark.as_str(), "reeve cluster c2, group eu", None),
            (ours.mark.as_str(), "reeve cluster c1", None),
            (ours.mark.as_str(), "", None),
        ] {
            let found = Sharing::of_claim(role, comment);
            assert_eq!(found.as_ref().map(|found| found.group.as_str()), group, "{role}: {comment}");
        }
    }
}
