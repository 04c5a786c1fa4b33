//! Decides which of the tenant's roles replaces which old role, and what that makes of an object's owner and grants.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_schema::Setup;
use reeve_schema::roles::Role as Mapped;
use serde::{Deserialize, Serialize};

use super::objects::{Access, Defaults, Grant, Grantee, Kind, Object, defaults_of};
use super::survey::{Role, Survey};
use crate::identifiers::{Ident, RoleSuffix, tenant_of};

/// The role that stands for whoever owns the database. It owns the schema `public` by default.
pub(super) const DATABASE_OWNER: &str = "pg_database_owner";
pub(super) const READ_AND_WRITE: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "DELETE"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Renaming {
    pub tenant: TenantId,
    /// The owners of the objects. The first gets the objects that are created after the adoption.
    pub owners: Vec<String>,
    /// The roles that the channel maps to `application`, `reader` and `none`. An owner can be among them.
    pub applications: BTreeSet<String>,
    pub readers: BTreeSet<String>,
    pub unneeded: BTreeSet<String>,
    /// Whether the tenant's logins get exactly the grants of `applications`. Otherwise they get the usual ones.
    pub follows_application: bool,
    /// Each of the tenant's roles, with the old roles that are its members until the tenant is sealed.
    pub members: BTreeMap<String, BTreeSet<String>>,
}

impl Renaming {
    pub fn new(tenant: &TenantId, survey: &Survey, objects: &[Object], setup: &Setup) -> Renaming {
        let owners = owners(survey, objects);
        let mut named = named_roles(survey, objects);
        // A later migration may make the first grant to a reader.
        named.extend(setup.roles.names_of(Mapped::Reader).into_iter().map(str::to_owned));
        named.retain(|name| survey.roles.contains_key(name));
        let mapped =
            |role| named.iter().filter(|name| setup.roles.get(name) == Some(role)).cloned().collect();
        let mut renaming = Renaming {
            tenant: tenant.clone(),
            applications: mapped(Mapped::Application),
            readers: mapped(Mapped::Reader),
            unneeded: mapped(Mapped::None),
            follows_application: false,
            members: BTreeMap::new(),
            owners,
        };
        let mut used =
            objects.iter().filter(|one| matches!(one.kind, Kind::Table | Kind::View) || one.runs_as_owner);
        renaming.follows_application = used.any(|object| {
            renaming
                .grantees(&renaming.applications)
                .any(|role| !object.access.privileges_of(role).is_empty())
        });
        let users = users(survey, &named, &renaming.owners, is_public(objects));
        let stand_ins =
            |roles: &BTreeSet<String>| roles.iter().flat_map(|role| stand_ins(survey, role)).collect();
        let owners = renaming.owners.iter().filter(|role| !survey.is(role, |role| role.is_exempt()));
        let mut members: BTreeMap<String, BTreeSet<String>> = BTreeMap::from([
            (renaming.ddl(), owners.cloned().collect()),
            (renaming.group(), stand_ins(&renaming.applications)),
            (renaming.reader(), stand_ins(&renaming.readers)),
        ]);
        // The isolation check recognises an old role by its membership in the role `…_former`.
        let all = members.values().flatten().cloned().chain(users).collect();
        members.insert(renaming.former(), all);
        members.retain(|_, members| !members.is_empty());
        Renaming { members, ..renaming }
    }

    pub fn owner(&self) -> &str {
        self.owners.first().map_or("", String::as_str)
    }

    pub fn group(&self) -> String {
        self.tenant.to_string()
    }

    pub fn ddl(&self) -> String {
        Ident::role(&self.tenant, RoleSuffix::Ddl).as_str().to_owned()
    }

    pub fn migrator(&self) -> String {
        Ident::role(&self.tenant, RoleSuffix::Mig).as_str().to_owned()
    }

    pub fn reader(&self) -> String {
        Ident::reader(&self.tenant).as_str().to_owned()
    }

    pub fn former(&self) -> String {
        Ident::former(&self.tenant).as_str().to_owned()
    }

    pub fn is_owner(&self, role: &str) -> bool {
        self.owners.iter().any(|owner| owner == role)
    }

    pub fn is_tenants(&self, role: &str) -> bool {
        tenant_of(role).as_ref() == Some(&self.tenant)
    }

    /// Whether the old role is a direct member of the role `…_former`.
    pub fn is_user(&self, role: &str) -> bool {
        self.members.get(&self.former()).is_some_and(|members| members.contains(role))
    }

    /// Those of `roles` that get their privileges from grants, because they own nothing.
    pub fn grantees<'a>(&'a self, roles: &'a BTreeSet<String>) -> impl Iterator<Item = &'a String> {
        roles.iter().filter(|role| !self.is_owner(role))
    }

    /// The old roles whose grants go to a tenant's role.
    pub fn mapped(&self) -> impl Iterator<Item = &String> {
        self.grantees(&self.applications).chain(&self.readers)
    }

    /// The tenant's role that replaces an old role in policies.
    pub fn in_policies(&self, role: &str) -> Option<String> {
        match role {
            _ if self.applications.contains(role) => Some(self.group()),
            _ if self.readers.contains(role) => Some(self.reader()),
            _ if self.unneeded.contains(role) => Some(self.migrator()),
            _ => self.is_owner(role).then(|| self.ddl()),
        }
    }

    /// The owner and the grants of an object in the adopted database. Applying this twice changes nothing more.
    pub fn forward(&self, object: &Object, survey: &Survey) -> Access {
        let Access { owner, grants } = &object.access;
        if object.kind == Kind::Policy {
            let rename = |grant: &Grant| grant.role().and_then(|role| self.in_policies(role));
            let roles =
                grants.iter().map(|one| rename(one).map_or(one.clone(), |role| Grant::of_role(&role, "")));
            return Access::new("", roles);
        }
        // The tenant's owner role gets the privileges that the owner has, whatever it was granted until then.
        let ddl = self.ddl();
        let kept = grants.iter().filter(|grant| grant.role() != Some(ddl.as_str()));
        let mut wanted: Vec<Grant> = kept.flat_map(|grant| self.rename(object, grant)).collect();
        if object.kind == Kind::BuiltIn {
            wanted.extend((object.keyword == "LANGUAGE").then(|| Grant::of_role(&self.ddl(), "USAGE")));
            return Access::new(owner, wanted);
        }
        let of_owner = object.access.privileges(&Grantee::Owner);
        // An owner that does not become a member of the tenant's owner role keeps its privileges as grants.
        let person = if owner == DATABASE_OWNER { &survey.owner } else { owner };
        if !self.is_owner(person) && survey.is(person, |role| !role.is_exempt()) {
            let grants = of_owner.iter().map(|privilege| Grant::of_role(person, privilege));
            wanted.extend(grants.flat_map(|grant| self.rename(object, &grant)));
        }
        if !self.follows_application {
            let is_open = |privilege: &str| {
                matches!(object.kind, Kind::Routine | Kind::Type)
                    && wanted.contains(&Grant::new(Grantee::Public, privilege))
            };
            let usual =
                of_owner.iter().filter(|privilege| is_usual(object, privilege) && !is_open(privilege));
            let usual: Vec<Grant> = usual.map(|privilege| Grant::of_role(&self.group(), privilege)).collect();
            wanted.extend(usual);
        }
        Access::new(&self.ddl(), wanted)
    }

    /// The owner and the grants of the adopted database itself. Old roles connect only through the role `…_former`, so
    /// that a suspension refuses them. Those in `not_inheriting` get that role's grants directly.
    pub fn forward_database(
        &self,
        database: &Object,
        owner: &str,
        account: &str,
        not_inheriting: &[String],
    ) -> Access {
        let keep = |role: &str, grant: &Grant| {
            (self.is_user(role) && !self.is_owner(role)).then(|| Grant::of_role(role, &grant.privilege))
        };
        let kept = database.access.grants.iter().filter_map(|grant| match &grant.to {
            Grantee::Role(role) if self.is_tenants(role) => Some(grant.clone()),
            _ if grant.privilege == "CONNECT" => None,
            Grantee::Public => Some(Grant::of_role(&self.former(), &grant.privilege)),
            Grantee::Owner => keep(&database.access.owner, grant),
            Grantee::Role(role) => keep(role, grant),
        });
        let of_owner =
            ["CREATE", "TEMPORARY", "CONNECT"].map(|privilege| Grant::new(Grantee::Owner, privilege));
        let added = [
            Grant::of_role(&self.ddl(), "CREATE"),
            Grant::of_role(&self.ddl(), "TEMPORARY"),
            Grant::of_role(&self.migrator(), "CONNECT"),
            Grant::of_role(&self.former(), "CONNECT"),
            Grant::of_role(account, "CONNECT"),
        ];
        let access = Access::new(owner, of_owner.into_iter().chain(added).chain(kept));
        let of_former = access.privileges_of(&self.former());
        let direct =
            not_inheriting.iter().flat_map(|role| of_former.iter().map(move |one| Grant::of_role(role, one)));
        Access::new(owner, access.grants.iter().cloned().chain(direct))
    }

    /// The default privileges of the tenant's owner role: those of the former owner, with the roles renamed.
    pub fn forward_defaults(&self, objects: &[Object]) -> Defaults {
        let renamed = defaults_of(objects, self.owner()).into_iter().map(|((keyword, name), grants)| {
            let like = Object { kind: Kind::Defaults, keyword, name, ..Object::default() };
            let grants = grants.iter().flat_map(|grant| self.rename(&like, grant)).collect();
            ((like.keyword, like.name), grants)
        });
        renamed.collect()
    }

    /// Moves the grants of the roles that the channel maps to the tenant's roles, and changes nothing else.
    pub fn remap(&self, object: &Object) -> Access {
        let is_mapped = |role: &str| {
            !self.is_owner(role) && (self.applications.contains(role) || self.readers.contains(role))
        };
        let grants =
            object.access.grants.iter().flat_map(|grant| match grant.role().is_some_and(is_mapped) {
                true => self.rename(object, grant),
                false => vec![grant.clone()],
            });
        Access::new(&object.access.owner, grants)
    }

    fn rename(&self, object: &Object, grant: &Grant) -> Vec<Grant> {
        let to = |role: String| Grant::of_role(&role, &grant.privilege);
        let Some(role) = grant.role() else {
            return match grant.to == Grantee::Public && is_too_wide(object, grant) {
                true if object.kind == Kind::Routine => vec![to(self.former()), to(self.group())],
                true => vec![to(self.former())],
                false => vec![grant.clone()],
            };
        };
        let reads = ["SELECT", "USAGE", "EXECUTE"].contains(&grant.verb());
        let renamed = match role {
            _ if object.kind == Kind::BuiltIn => None,
            _ if self.is_owner(role) || role == DATABASE_OWNER => return vec![to(self.ddl())],
            _ if self.applications.contains(role) && is_usual(object, grant.verb()) => Some(self.group()),
            _ if self.readers.contains(role) && reads && !object.writes_as_owner => Some(self.reader()),
            _ => None,
        };
        // A tenant's role gets no grant option, so the old role keeps that.
        let kept = (renamed.is_none() || grant.is_grantable).then(|| grant.clone());
        renamed.map(to).into_iter().chain(kept).collect()
    }

    /// Translates grants of the adopted database back to the old roles. Those that only Reeve needs are left out.
    pub fn backward(&self, kind: Kind, grants: &[Grant]) -> Vec<Grant> {
        let is_policy = kind == Kind::Policy;
        let (former, group, reader) = (self.former(), self.group(), self.reader());
        let was_public = kind == Kind::Routine && grants.iter().any(|grant| grant.role() == Some(&former));
        let mut all = Vec::new();
        for grant in grants {
            let Some(role) = grant.role().filter(|role| self.is_tenants(role)) else {
                all.push(grant.clone());
                continue;
            };
            let mut roles: Vec<&String> = match role {
                _ if role == former => {
                    all.push(Grant::new(Grantee::Public, &grant.privilege));
                    continue;
                }
                _ if role == group && is_policy => self.applications.iter().collect(),
                _ if role == group && self.follows_application && !was_public => {
                    self.grantees(&self.applications).collect()
                }
                _ if role == reader => self.readers.iter().collect(),
                _ if role == self.migrator() => self.unneeded.iter().collect(),
                _ => Vec::new(),
            };
            if is_policy && roles.is_empty() {
                roles.extend(self.owners.first());
            }
            all.extend(
                roles.into_iter().map(|role| Grant { to: Grantee::Role(role.clone()), ..grant.clone() }),
            );
        }
        all
    }

    /// The grants to give back: those from before the adoption, with the changes that migrations have made since.
    /// `adopted` are the grants right after the adoption.
    pub fn merge(&self, kind: Kind, before: &[Grant], adopted: &[Grant], now: &[Grant]) -> Vec<Grant> {
        let (adopted, now) = (self.backward(kind, adopted), self.backward(kind, now));
        let kept = before.iter().filter(|grant| now.contains(grant) || !adopted.contains(grant));
        kept.chain(now.iter().filter(|grant| !adopted.contains(grant))).cloned().collect()
    }
}

/// The owners of the objects, the one with the most objects first. A superuser comes last.
fn owners(survey: &Survey, objects: &[Object]) -> Vec<String> {
    let mut counts: BTreeMap<&String, usize> = BTreeMap::new();
    for object in objects.iter().filter(|object| object.is_content()) {
        *counts.entry(&object.access.owner).or_default() += 1;
    }
    let mut owners = Vec::from_iter(counts);
    owners
        .sort_by_key(|(name, count)| (survey.is(name, |role| role.is_superuser), std::cmp::Reverse(*count)));
    match owners.is_empty() {
        true => vec![survey.owner.clone()],
        false => owners.into_iter().map(|(name, _)| name.clone()).collect(),
    }
}

fn named_roles(survey: &Survey, objects: &[Object]) -> BTreeSet<String> {
    let grantees = objects.iter().flat_map(|object| &object.access.grants).filter_map(Grant::role);
    let owners = objects.iter().filter(|object| !matches!(object.kind, Kind::BuiltIn | Kind::Defaults));
    let owners = owners.map(|object| object.access.owner.as_str());
    grantees.chain(owners).filter(|name| survey.roles.contains_key(*name)).map(str::to_owned).collect()
}

/// Whether any role that connects can reach some rows.
fn is_public(objects: &[Object]) -> bool {
    let is_open = |object: &&Object| !object.access.privileges(&Grantee::Public).is_empty();
    let schemas = objects.iter().filter(|one| one.kind == Kind::Schema).filter(is_open);
    let starts: Vec<String> = schemas.map(|schema| format!("{}.", schema.name)).collect();
    objects.iter().filter(is_open).any(|one| {
        (matches!(one.kind, Kind::Table | Kind::View) || one.runs_as_owner && !one.is_trigger)
            && starts.iter().any(|start| one.name.starts_with(start.as_str()))
    })
}

/// The roles that go on connecting. Those are all that can, except other customers' logins, which have privileges in
/// another database and can do nothing in this one. With a login for each customer, they would square the memberships.
///
/// A superuser counts only if it owns objects, because a provider's monitoring connects to every database as one.
fn users(survey: &Survey, named: &BTreeSet<String>, owners: &[String], is_public: bool) -> BTreeSet<String> {
    let is_group = |name: &String| {
        // A role that its members reach with `SET ROLE` needs no `CONNECT`, but it needs what `PUBLIC` loses.
        let is_reached = || {
            survey.logins_of(name).next().is_some()
                && survey.logins_of(name).all(|(_, login)| login.can_connect)
        };
        named.contains(name)
            && !name.starts_with("pg_")
            && survey.is(name, |role| !role.is_exempt() && (role.can_connect || is_reached()))
    };
    let users = survey.roles.iter().filter(|(name, role)| {
        if role.is_exempt() {
            return !role.is_account && owners.contains(name);
        }
        let any_role =
            |test: fn(&Role) -> bool| test(role) || role.member_of.iter().any(|one| survey.is(one, test));
        let is_covered =
            any_role(|one| one.is_account) || role.inherits && role.member_of.iter().any(is_group);
        let uses_all = role.can_replicate
            || role.member_of.iter().any(|one| one.starts_with("pg_") || one == "rds_replication");
        let uses = is_public
            || uses_all
            || role.has_session
            || any_role(|one| one.is_named_here)
            || !role.member_of.is_disjoint(named)
            || !any_role(|one| one.is_named_elsewhere);
        is_group(name) || role.can_log_in && role.can_connect && uses && !is_covered
    });
    users.map(|(name, _)| name.clone()).collect()
}

/// The roles that become members of a tenant's role in place of `name`.
///
/// The tenant's roles can connect. If some member of `name` cannot, as with one login for each customer in one group,
/// the membership goes only to the logins that can.
pub(super) fn stand_ins(survey: &Survey, name: &str) -> Vec<String> {
    if survey.is(name, |role| role.is_exempt()) {
        return Vec::new();
    }
    match survey.logins_of(name).all(|(_, login)| login.can_connect) {
        true => vec![name.to_owned()],
        false => {
            let connecting = survey.logins_of(name).filter(|(_, login)| login.can_connect);
            connecting.map(|(login, _)| login.clone()).collect()
        }
    }
}

/// Whether a tenant's login has this privilege on such an object, under automatic grants.
fn is_usual(object: &Object, privilege: &str) -> bool {
    match object.keyword.as_str() {
        "MATERIALIZED VIEW" => privilege == "SELECT",
        _ => READ_AND_WRITE.contains(&privilege) || ["USAGE", "EXECUTE"].contains(&privilege),
    }
}

/// Whether the isolation check, or a read-only login, forbids this grant to `PUBLIC`.
fn is_too_wide(object: &Object, grant: &Grant) -> bool {
    match object.kind {
        Kind::BuiltIn => true,
        Kind::Schema => grant.privilege == "CREATE",
        Kind::Routine => object.writes_as_owner,
        Kind::Defaults => !["FUNCTIONS", "TYPES"].contains(&object.keyword.as_str()),
        _ => false,
    }
}
