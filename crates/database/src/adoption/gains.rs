//! Finds what an old login would gain by sharing one of the tenant's roles with other old roles.

use std::collections::BTreeSet;

use reeve_domain::TenantId;
use reeve_schema::Migration;
use reeve_schema::roles::{Role as Mapped, RoleMap, TENANT};

use super::REFUSED;
use super::objects::{Access, Grant, Grantee, Kind, Object};
use super::record::Record;
use super::renaming::{READ_AND_WRITE, Renaming};
use super::survey::{Role, Survey};
use super::take_over::survey;
use crate::error::Error;
use crate::identifiers::quoted;
use crate::schema::Channel;
use crate::server::Server;

/// An old role, with its name.
type Named<'a> = (&'a String, &'a Role);

pub(super) struct Gains<'a> {
    renaming: &'a Renaming,
    /// The old logins that have the privileges of the tenant's group role, and of its reader role.
    applications: Vec<Named<'a>>,
    readers: Vec<Named<'a>>,
    /// The tenant's owner role is a member of the group role, so the group's policies apply to the former owners too.
    owners: Vec<Named<'a>>,
}

impl<'a> Gains<'a> {
    pub fn new(renaming: &'a Renaming, survey: &'a Survey) -> Gains<'a> {
        let members = |role: String| renaming.members.get(&role).into_iter().flatten();
        Gains {
            renaming,
            applications: members(renaming.group()).flat_map(|name| survey.logins_of(name)).collect(),
            readers: members(renaming.reader()).flat_map(|name| survey.logins_of(name)).collect(),
            owners: members(renaming.ddl()).filter_map(|name| survey.roles.get_key_value(name)).collect(),
        }
    }

    /// The grants of `after` that would give an old role more than the object gives it now, each with that role.
    pub fn find(&self, object: &Object, after: &Access) -> Vec<(Grant, Named<'a>)> {
        let mut gains = Vec::new();
        if matches!(object.kind, Kind::Routine | Kind::Type) && !object.runs_as_owner {
            return gains;
        }
        let (group, reader) = (self.renaming.group(), self.renaming.reader());
        for grant in &after.grants {
            let logins = match grant.role() {
                Some(role) if role == group => &self.applications,
                Some(role) if role == reader => &self.readers,
                _ => continue,
            };
            let reaches_owners = object.kind == Kind::Policy && grant.role() == Some(group.as_str());
            let owners = self.owners.iter().filter(|_| reaches_owners);
            let gaining = logins.iter().chain(owners).filter(|login| !self.has(**login, object, grant));
            gains.extend(gaining.map(|login| (grant.clone(), *login)));
        }
        gains
    }

    /// `after`, except that the old roles keep what would be a gain for another.
    pub fn avoid(&self, object: &Object, after: Access) -> Access {
        let gained: Vec<Grant> = self.find(object, &after).into_iter().map(|(grant, _)| grant).collect();
        if gained.is_empty() {
            return after;
        }
        if object.kind == Kind::Policy {
            return object.access.clone();
        }
        let stays = |grant: &&Grant| {
            self.renaming.mapped().any(|role| grant.role() == Some(role.as_str()))
                && gained.iter().any(|one| one.privilege == grant.privilege)
        };
        let moved = after.grants.iter().filter(|grant| !gained.contains(grant));
        Access::new(&after.owner, moved.chain(object.access.grants.iter().filter(stays)).cloned())
    }

    /// Whether an old login of the group role lacks one of the privileges that automatic grants give on a table.
    pub fn is_restricted_on(&self, table: &Object) -> bool {
        let usual = READ_AND_WRITE.map(|privilege| Grant::of_role(&self.renaming.group(), privilege));
        !self.find(table, &Access::new(&table.access.owner, usual)).is_empty()
    }

    /// Whether the object already gives `login` what `grant` would give it.
    fn has(&self, login: Named<'_>, object: &Object, grant: &Grant) -> bool {
        let is_owner = self.renaming.owners.iter().chain([&object.access.owner]).any(|one| holds(login, one));
        let is_enough = match (object.kind, grant.verb()) {
            (Kind::Policy, _) => login.1.bypasses_row_security || is_owner && !object.forces_row_security,
            _ if is_owner => true,
            (_, "SELECT") => holds(login, "pg_read_all_data"),
            (_, "INSERT" | "UPDATE" | "DELETE") => holds(login, "pg_write_all_data"),
            (Kind::Schema, "USAGE") => holds(login, "pg_read_all_data") || holds(login, "pg_write_all_data"),
            _ => false,
        };
        is_enough
            || object.access.grants.iter().any(|one| {
                (one.privilege == grant.privilege || one.privilege == grant.verb())
                    && (one.to == Grantee::Public
                        || one.to == grant.to
                        || one.role().is_some_and(|role| holds(login, role)))
            })
    }

    /// An old login that the file would give something that it grants to another role. To find one, the file is parsed
    /// again as if only that login's own roles were mapped to the tenant's role.
    fn of_file(&self, channel: &Channel, file: &Migration, is_down: bool) -> Option<&'a String> {
        let (roles, of_owner) = (&channel.setup.roles, format!("{TENANT}_ddl"));
        let shared =
            [(Mapped::Application, "", &self.applications), (Mapped::Reader, "_read", &self.readers)];
        for (mapped, suffix, logins) in shared {
            let target = format!("{TENANT}{suffix}");
            let granted = |roles: &RoleMap| -> BTreeSet<String> {
                let all = statements(channel, roles, file, is_down).into_iter();
                all.filter(|sql| gives_to(sql, &target)).map(|sql| sql.replace(&of_owner, &target)).collect()
            };
            for login in logins {
                let others = roles.names_of(mapped).into_iter().filter(|name| !holds(*login, name));
                let own = others.fold(roles.clone(), |own, name| own.with(name, Mapped::Owner));
                let is_owner = self.renaming.owners.iter().any(|owner| holds(*login, owner));
                if own != *roles && !is_owner && !granted(roles).is_subset(&granted(&own)) {
                    return Some(login.0);
                }
            }
        }
        None
    }
}

/// Fails if migrating the tenant from the version `from` to the version `to` would give an old login the grants or
/// policies of another role. Sealing does not end that, because a release gives them to every mapped role.
pub async fn check_files(
    server: &Server,
    tenant: &TenantId,
    channel: &Channel,
    (from, to): (u32, u32),
) -> Result<(), Error> {
    let Some(record) = Record::read(server, tenant).await? else {
        return Ok(());
    };
    let survey = survey(server, &record.database).await?;
    let (gains, is_down) = (Gains::new(&record.renaming, &survey), to < from);
    let versions = channel.versions.iter().take(from.max(to) as usize).skip(from.min(to) as usize);
    for file in versions.chain(channel.repeatables.iter().filter(|_| !is_down)) {
        if let Some(login) = gains.of_file(channel, file, is_down) {
            let why = format!(
                "{} gives a grant or a policy to another role that the channel maps like the old login {login}, so \
                 {login} would get it too; name both roles in the file, or run ALTER ROLE {} NOLOGIN if it is \
                 no longer used",
                file.name,
                quoted(login)
            );
            return Err(Error::permanent(REFUSED, why));
        }
    }
    Ok(())
}

/// Whether the login is this role or a member of it.
fn holds((name, login): Named<'_>, role: &str) -> bool {
    name == role || login.member_of.contains(role)
}

/// The file's statements under another role map. There are none if that map makes the file invalid.
fn statements(channel: &Channel, roles: &RoleMap, file: &Migration, is_down: bool) -> Vec<String> {
    let (name, up, down) = (file.name.clone(), file.file.clone(), file.down_file.clone());
    let parsed = Migration::parse_with(roles, channel.layout, file.kind, name, up, down);
    let script = parsed.and_then(|file| if is_down { file.down(channel.layout) } else { Ok(Some(file.up)) });
    script.ok().flatten().into_iter().flat_map(|script| script.statements).map(|one| one.sql).collect()
}

fn gives_to(sql: &str, role: &str) -> bool {
    let words = || sql.split(|c: char| !c.is_alphanumeric() && c != '_');
    words().any(|word| word == role)
        && words().any(|word| ["GRANT", "POLICY", "OWNER"].iter().any(|one| word.eq_ignore_ascii_case(one)))
}
