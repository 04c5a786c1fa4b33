//! Keeps what a release needs to know, in the comment on the tenant's role `…_former`.
//!
//! A role's comment survives a restore of the database, reaches the server's replicas, and is in no dump. Neither the
//! tenant nor an old login can change it. It has three lines, of which `server::adopted` reads the first two:
//!
//! ```text
//! reeve adoption 1 open account 16401    the format's version; open or sealed; `account` if the account is an old
//!                                        login, or else `-`; the OIDs of the poolers' logins, if any
//! Clinic A                               the database's name
//! {…}                                    everything else, as JSON
//! ```

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_domain::tenant::profile::Profile;
use serde::{Deserialize, Serialize};

use super::REFUSED;
use super::objects::{Access, DATABASE_KEY, Defaults, Grant, Grantee, Object};
use super::renaming::Renaming;
use crate::error::Error;
use crate::identifiers::{Ident, literal, quoted};
use crate::server::{Server, Statement};

const START: &str = "reeve adoption 1 ";
const READ: &str =
    "SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE rolname = $1 AND oid IN {our_roles}";
const ROLES: &str = "SELECT rolname::text, oid::bigint FROM pg_roles WHERE rolname::text = ANY ($1) OR oid::bigint = ANY ($2)";

/// [`Defaults`] as a list, because a key in JSON must be text.
type DefaultsList = Vec<((String, String), Vec<Grant>)>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub database: String,
    pub is_sealed: bool,
    pub is_used_by_account: bool,
    /// Whether the schema version came from the tool's history table, and not from the operator.
    pub trusts_history: bool,
    pub renaming: Renaming,
    /// The logins that sealing spares. See `poolers`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub poolers: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_table: Option<super::old_tool::HistoryTable>,
    /// As they were before the adoption.
    pub properties: Profile,
    /// The default privileges of the former owner, before the adoption.
    pub defaults: DefaultsList,
    /// Those of the tenant's owner role, right after the adoption. `None` until the adoption has finished.
    pub adopted_defaults: Option<DefaultsList>,
    /// Each distinct combination of an owner and grants. Most objects share one.
    accesses: Vec<Access>,
    /// By `Object::key`: the indexes into `accesses` before and right after the adoption. The second is `None` while
    /// the object is being taken over.
    objects: BTreeMap<String, (usize, Option<usize>)>,
    /// The OID of each role that the record names, by which a renamed role is recognised.
    role_ids: BTreeMap<String, i64>,
}

impl Record {
    pub fn new(database: &str, renaming: Renaming, properties: Profile, defaults: Defaults) -> Record {
        Record {
            database: database.to_owned(),
            is_sealed: false,
            is_used_by_account: false,
            trusts_history: true,
            renaming,
            poolers: BTreeSet::new(),
            history_table: None,
            properties,
            defaults: defaults.into_iter().collect(),
            adopted_defaults: None,
            accesses: Vec::new(),
            objects: BTreeMap::new(),
            role_ids: BTreeMap::new(),
        }
    }

    /// `None` unless the tenant's database is adopted, or is being adopted.
    pub async fn read(server: &Server, tenant: &TenantId) -> Result<Option<Record>, Error> {
        let role = Ident::former(tenant);
        let comment: Option<Option<String>> =
            sqlx::query_scalar(server.fill(READ)).bind(role.as_str()).fetch_optional(server).await?;
        let Some(comment) = comment.flatten() else {
            return Ok(None);
        };
        let json = comment.strip_prefix(START).and_then(|rest| rest.splitn(3, '\n').nth(2));
        let record = json.and_then(|json| serde_json::from_str::<Record>(json).ok());
        let mut record = record.filter(|record| record.renaming.tenant == *tenant).ok_or_else(|| {
            let why = format!(
                "the comment on role {} is not a record of the adoption that this agent can read; it was edited, or \
                 a later release wrote it",
                role.as_str()
            );
            Error::permanent(REFUSED, why)
        })?;
        record.follow_renames(server).await?;
        Ok(Some(record))
    }

    pub async fn save(&mut self, server: &Server) -> Result<(), Error> {
        self.follow_renames(server).await?;
        server.in_one_transaction("postgres", &[self.statement()?]).await
    }

    /// Gives each role its current name, and notes the OIDs of the roles that are new in the record.
    pub async fn follow_renames(&mut self, server: &Server) -> Result<(), Error> {
        let former = self.renaming.former();
        let mut names = BTreeSet::from([former.clone()]);
        self.edit_roles(|name| names.extend([name.clone()]));
        let ids = Vec::from_iter(self.role_ids.values().copied());
        let found: Vec<(String, i64)> =
            sqlx::query_as(ROLES).bind(Vec::from_iter(names)).bind(ids).fetch_all(server).await?;
        let found = BTreeMap::from_iter(found);
        // On a server that was rebuilt from a dump, the recorded OIDs belong to other roles.
        if self.role_ids.get(&former) != found.get(&former) {
            self.role_ids.clear();
        }
        let known = std::mem::take(&mut self.role_ids);
        let mut role_ids = BTreeMap::from_iter(found.get(&former).map(|id| (former, *id)));
        self.edit_roles(|name| {
            if let Some((current, _)) = found.iter().find(|(_, id)| known.get(name.as_str()) == Some(*id)) {
                name.clone_from(current);
            }
            role_ids.extend(found.get(name.as_str()).map(|id| (name.clone(), *id)));
        });
        self.role_ids = role_ids;
        Ok(())
    }

    /// Calls `edit` for each place that names a role.
    fn edit_roles(&mut self, mut edit: impl FnMut(&mut String)) {
        let Renaming { owners, applications, readers, unneeded, members, .. } = &mut self.renaming;
        for set in
            [applications, readers, unneeded, &mut self.poolers].into_iter().chain(members.values_mut())
        {
            let mut names = Vec::from_iter(std::mem::take(set));
            names.iter_mut().for_each(&mut edit);
            set.extend(names);
        }
        owners.iter_mut().for_each(&mut edit);
        self.properties.settings.iter_mut().filter_map(|one| one.role.as_mut()).for_each(&mut edit);
        self.accesses.iter_mut().for_each(|access| edit(&mut access.owner));
        let defaults = self.defaults.iter_mut().chain(self.adopted_defaults.iter_mut().flatten());
        let of_objects = self.accesses.iter_mut().map(|access| &mut access.grants);
        for grant in defaults.map(|(_, grants)| grants).chain(of_objects).flatten() {
            if let Grantee::Role(name) = &mut grant.to {
                edit(name);
            }
        }
    }

    /// The statement that saves the record.
    pub fn statement(&self) -> Result<Statement, Error> {
        let stage = if self.is_sealed { "sealed" } else { "open" };
        let account = if self.is_used_by_account { "account" } else { "-" };
        let poolers = self.poolers.iter().filter_map(|name| self.role_ids.get(name)).map(i64::to_string);
        let poolers = Vec::from_iter(poolers).join(",");
        let json = serde_json::to_string(self).map_err(|error| Error::permanent(REFUSED, error))?;
        let comment = format!("{START}{stage} {account} {poolers}\n{}\n{json}", self.database);
        Ok(format!("COMMENT ON ROLE {} IS {}", quoted(&self.renaming.former()), literal(&comment)))
    }

    /// The statements that make the old roles members of the tenant's roles. `exists` leaves out dropped roles.
    pub fn memberships(&self, server: &Server, exists: impl Fn(&str) -> bool) -> Vec<Statement> {
        let option = if server.connector().major >= 16 { " WITH INHERIT TRUE" } else { "" };
        let pairs = self.pairs().filter(|(_, member)| exists(member));
        pairs.map(|(role, member)| format!("GRANT {} TO {}{option}", quoted(role), quoted(member))).collect()
    }

    fn pairs(&self) -> impl Iterator<Item = (&String, &String)> {
        let members = self.renaming.members.iter();
        members.flat_map(|(role, members)| members.iter().map(move |member| (role, member)))
    }

    /// Adds an old role, which a release then allows to connect.
    pub fn add_user(&mut self, role: &str) {
        self.renaming.members.entry(self.renaming.former()).or_default().insert(role.to_owned());
        if let Some(mut access) = self.before(DATABASE_KEY).cloned() {
            access.grants.push(Grant::of_role(role, "CONNECT"));
            let index = self.index(&access);
            self.objects.entry(DATABASE_KEY.to_owned()).and_modify(|(before, _)| *before = index);
        }
    }

    /// Notes an object's owner and grants before it is taken over, unless that has begun.
    pub fn begin(&mut self, object: &Object) {
        if !self.is_pending(object) {
            let index = self.index(&object.access);
            self.objects.insert(object.key(), (index, None));
        }
    }

    pub fn is_pending(&self, object: &Object) -> bool {
        matches!(self.objects.get(&object.key()), Some((_, None)))
    }

    /// Notes what the pending objects have become, and forgets those that are gone.
    pub fn finish(&mut self, objects: &[Object]) {
        objects.iter().for_each(|object| self.finish_one(object));
        self.objects.retain(|_, (_, adopted)| adopted.is_some());
    }

    /// Notes what one object has become, if it is pending.
    pub fn finish_one(&mut self, object: &Object) {
        if let Some(&(before, None)) = self.objects.get(&object.key()) {
            let index = self.index(&object.access);
            self.objects.insert(object.key(), (before, Some(index)));
        }
    }

    pub fn before(&self, key: &str) -> Option<&Access> {
        self.accesses.get(self.objects.get(key)?.0)
    }

    pub fn adopted(&self, key: &str) -> Option<&Access> {
        self.accesses.get(self.objects.get(key)?.1?)
    }

    fn index(&mut self, access: &Access) -> usize {
        self.accesses.iter().position(|known| known == access).unwrap_or_else(|| {
            self.accesses.push(access.clone());
            self.accesses.len() - 1
        })
    }
}
