//! Reads the owners and grants of a database's objects, and writes the statements that change them.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sqlx::PgConnection;

use super::poolers::with_lookups;
use crate::error::{Error, UNEXPECTED_RESULT};
use crate::identifiers::{ours, quoted};
use crate::server::capabilities::Capability;
use crate::server::{Server, Statement};

const OBJECTS: &str = include_str!("objects.sql");
/// The [`Object::key`] of the database itself.
pub(super) const DATABASE_KEY: &str = "DATABASE";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Database,
    Schema,
    /// The language PL/pgSQL, or a function that creates large objects. Its owner never changes.
    BuiltIn,
    Type,
    /// An object without grants, such as a collation.
    #[default]
    Other,
    Table,
    Sequence,
    Policy,
    Routine,
    /// A view or a materialized view.
    View,
    /// The default privileges of the role `Access::owner`, for one kind of object in one schema or in all.
    Defaults,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Object {
    pub kind: Kind,
    /// The word that follows `ALTER`.
    pub keyword: String,
    /// As SQL, with its schema.
    pub name: String,
    /// The bare name of a relation or a routine.
    pub short_name: String,
    pub access: Access,
    /// A role other than the owner has granted a privilege.
    pub has_other_grantor: bool,
    /// A sequence whose owner changes with its table's.
    pub follows_table: bool,
    pub is_partition: bool,
    /// A table with rules, which run with its owner's privileges.
    pub has_rules: bool,
    pub has_row_security: bool,
    /// For a policy, whether its table does.
    pub forces_row_security: bool,
    /// A `SECURITY DEFINER` routine.
    pub runs_as_owner: bool,
    pub is_trigger: bool,
    /// A `SECURITY DEFINER` routine that a client can call, and that may write.
    pub writes_as_owner: bool,
    /// The table of a policy.
    pub table: String,
    pub is_permissive: bool,
}

/// Who owns an object, and who may use it. A policy has no owner, and one grant for each of its roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access {
    pub owner: String,
    /// In PostgreSQL's order, which `pg_dump` keeps.
    pub grants: Vec<Grant>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Grant {
    pub to: Grantee,
    /// Such as `SELECT`, or `UPDATE (note)` for a column.
    pub privilege: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_grantable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Grantee {
    Owner,
    Public,
    Role(String),
}

/// One role's default privileges, by the kind of object and the schema, both as SQL.
pub(super) type Defaults = BTreeMap<(String, String), Vec<Grant>>;

/// Reads every object. The session's `search_path` must hold none of the database's schemas.
pub(super) async fn read(server: &Server, session: &mut PgConnection) -> Result<Vec<Object>, Error> {
    let query = sqlx::query_scalar(ours(with_lookups(OBJECTS)))
        .bind(server.capabilities().has(Capability::BuiltInPrivileges));
    let rows: Vec<String> = query.fetch_all(session).await?;
    let mut objects = rows.iter().map(|row| from_json(row)).collect::<Result<Vec<Object>, _>>()?;
    objects.sort_by(|a, b| (a.kind, &a.name).cmp(&(b.kind, &b.name)));
    Ok(objects)
}

pub(super) fn from_json<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    serde_json::from_str(text).map_err(|error| Error::retry(UNEXPECTED_RESULT, error))
}

impl Grant {
    pub fn new(to: Grantee, privilege: &str) -> Grant {
        Grant { to, privilege: privilege.to_owned(), is_grantable: false }
    }

    pub fn of_role(role: &str, privilege: &str) -> Grant {
        Grant::new(Grantee::Role(role.to_owned()), privilege)
    }

    pub fn role(&self) -> Option<&str> {
        match &self.to {
            Grantee::Role(role) => Some(role),
            Grantee::Owner | Grantee::Public => None,
        }
    }

    /// The privilege without its column.
    pub fn verb(&self) -> &str {
        self.privilege.split(' ').next().unwrap_or_default()
    }
}

impl Access {
    /// Drops repeated grants, and writes a grant to the owner's name as one to [`Grantee::Owner`].
    pub fn new(owner: &str, grants: impl IntoIterator<Item = Grant>) -> Access {
        let mut kept: Vec<Grant> = Vec::new();
        for mut grant in grants {
            if grant.role() == Some(owner) {
                grant.to = Grantee::Owner;
            }
            match kept.iter_mut().find(|one| one.to == grant.to && one.privilege == grant.privilege) {
                Some(earlier) => earlier.is_grantable |= grant.is_grantable,
                None => kept.push(grant),
            }
        }
        Access { owner: owner.to_owned(), grants: kept }
    }

    /// Adds the owner's privileges for another role.
    pub fn shared_with(&self, role: &str) -> Access {
        let shared = self.privileges(&Grantee::Owner).into_iter().map(|one| Grant::of_role(role, one));
        Access::new(&self.owner, self.grants.iter().cloned().chain(shared))
    }

    pub fn privileges(&self, to: &Grantee) -> BTreeSet<&str> {
        self.grants.iter().filter(|grant| grant.to == *to).map(|grant| grant.privilege.as_str()).collect()
    }

    pub fn privileges_of(&self, role: &str) -> BTreeSet<&str> {
        self.privileges(&Grantee::Role(role.to_owned()))
    }
}

impl Object {
    /// Identifies the object, also after a restore.
    pub fn key(&self) -> String {
        match self.kind {
            Kind::Database => DATABASE_KEY.to_owned(),
            _ => self.sql(),
        }
    }

    fn sql(&self) -> String {
        format!("{} {}", self.keyword, self.name)
    }

    /// The object's name in a message.
    pub fn label(&self) -> String {
        match self.kind {
            Kind::Database => "the database".to_owned(),
            Kind::Routine => format!("function {}", self.name),
            _ => format!("{} {}", self.keyword.to_lowercase(), self.name),
        }
    }

    /// Whether the object is one of those that migrations create, and has an owner.
    pub fn is_content(&self) -> bool {
        matches!(
            self.kind,
            Kind::Type | Kind::Other | Kind::Table | Kind::Sequence | Kind::Routine | Kind::View
        )
    }

    /// The statements that give the object this owner and these grants. There are none if it has them.
    pub fn statements(&self, wanted: &Access) -> Vec<Statement> {
        let has_grants = same_grants(&self.access.grants, &wanted.grants);
        if self.kind == Kind::Policy {
            let roles = grantees(&wanted.grants, "");
            return Vec::from_iter((!has_grants).then(|| format!("ALTER POLICY {} TO {roles}", self.name)));
        }
        let mut statements = Vec::new();
        if self.access.owner != wanted.owner && !self.follows_table {
            statements.push(format!("ALTER {} OWNER TO {}", self.sql(), quoted(&wanted.owner)));
        }
        if !has_grants {
            let target = match self.kind {
                Kind::Table | Kind::View => format!("TABLE {}", self.name),
                _ => self.sql(),
            };
            statements.extend(regrant("", &target, &self.access.grants, wanted));
        }
        statements
    }
}

/// The default privileges of `role`, including PostgreSQL's own for `PUBLIC`.
pub(super) fn defaults_of(objects: &[Object], role: &str) -> Defaults {
    let public = |kind: &str, privilege| {
        ((kind.to_owned(), String::new()), vec![Grant::new(Grantee::Public, privilege)])
    };
    let own = objects.iter().filter(|one| one.kind == Kind::Defaults && one.access.owner == role);
    let own = own.map(|one| ((one.keyword.clone(), one.name.clone()), one.access.grants.clone()));
    [public("FUNCTIONS", "EXECUTE"), public("TYPES", "USAGE")].into_iter().chain(own).collect()
}

/// The statements that give `role` these default privileges. Those for a schema that does not exist are left out.
pub(super) fn set_defaults(objects: &[Object], role: &str, wanted: &Defaults) -> Vec<Statement> {
    let current = defaults_of(objects, role);
    let schemas = objects.iter().filter(|one| one.kind == Kind::Schema);
    let places: BTreeSet<String> =
        schemas.map(|one| format!("IN {}", one.key())).chain([String::new()]).collect();
    let keys: BTreeSet<_> = current.keys().chain(wanted.keys()).collect();
    let mut statements = Vec::new();
    for key @ (kind, place) in keys {
        let [has, wants] = [&current, wanted].map(|all| all.get(key).cloned().unwrap_or_default());
        let mut wants = Access::new(role, wants);
        wants.grants.retain(|grant| grant.to != Grantee::Owner);
        if places.contains(place) && !same_grants(&has, &wants.grants) {
            let start = format!("ALTER DEFAULT PRIVILEGES FOR ROLE {} {place} ", quoted(role));
            statements.extend(regrant(&start, kind, &has, &wants));
        }
    }
    statements
}

fn same_grants(a: &[Grant], b: &[Grant]) -> bool {
    BTreeSet::from_iter(a) == BTreeSet::from_iter(b)
}

/// Revokes all grants and makes the wanted ones, so that they also end up in the wanted order.
fn regrant(start: &str, target: &str, current: &[Grant], wanted: &Access) -> Vec<Statement> {
    let all = grantees(&[current, &wanted.grants].concat(), &wanted.owner);
    let mut statements = vec![format!("{start}REVOKE ALL ON {target} FROM {all}")];
    for run in wanted.grants.chunk_by(|a, b| (&a.to, a.is_grantable) == (&b.to, b.is_grantable)) {
        let privileges: Vec<&str> = run.iter().map(|grant| grant.privilege.as_str()).collect();
        let option = if run.iter().any(|grant| grant.is_grantable) { " WITH GRANT OPTION" } else { "" };
        let to = grantees(run, &wanted.owner);
        statements.push(format!("{start}GRANT {} ON {target} TO {to}{option}", privileges.join(", ")));
    }
    statements
}

fn grantees(grants: &[Grant], owner: &str) -> String {
    let names = grants.iter().map(|grant| match &grant.to {
        Grantee::Owner => quoted(owner),
        Grantee::Public => "PUBLIC".to_owned(),
        Grantee::Role(role) => quoted(role),
    });
    Vec::from_iter(BTreeSet::from_iter(names)).join(", ")
}
