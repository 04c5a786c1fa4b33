//! Finds what prevents a safe adoption. Each obstacle is a sentence with its remedy.

use std::collections::{BTreeMap, BTreeSet};

use reeve_schema::WithoutPolicies;
use reeve_schema::roles::flag;
use sqlx::PgConnection;

use super::gains::Gains;
use super::objects::{Grant, Grantee, Kind, Object};
use super::poolers::with_lookups;
use super::renaming::{DATABASE_OWNER, READ_AND_WRITE, stand_ins};
use super::review::{Found, Request, some};
use super::survey::Survey;
use crate::error::Error;
use crate::identifiers::{ours, quoted, tenant_of};
use crate::profile;
use crate::server::Server;
use crate::server::capabilities::Capability;

const FORBIDDEN: &str = include_str!("obstacles.sql");
const CLAIMS: &str = "SELECT tenant FROM {adopted} a WHERE datname = $1";

/// Surveys the database, or returns why the agent cannot look into it.
pub(super) async fn enter(server: &Server, database: &str) -> Result<Result<Survey, String>, Error> {
    let claim: Option<String> =
        sqlx::query_scalar(server.fill(CLAIMS)).bind(database).fetch_optional(server).await?;
    let Some(survey) = Survey::read(server, database).await? else {
        return Ok(Err("The server has no such database".to_owned()));
    };
    if let Some(original) = super::copies::original_of(server, database).await? {
        return Ok(Err(format!(
            "It holds a copy of the adopted database {original}, and names that tenant's roles; run `reeve tenant \
             seal` for that tenant, even if it is sealed, or release it, which hands the copy to the former owner"
        )));
    }
    let is_reserved = database == "postgres" || database.starts_with("ctl_") || tenant_of(database).is_some();
    Ok(Err(match claim {
        Some(tenant) => format!("The tenant {tenant} has adopted it already, perhaps in another cluster"),
        None if is_reserved || database.contains(char::is_control) => {
            "Its name is reserved, or has a control character; rename it".to_owned()
        }
        None if !survey.roles.contains_key(&survey.owner) => "It belongs to a Reeve cluster".to_owned(),
        None if survey.is_template => "It is a template".to_owned(),
        None if !survey.allows_connections => "It allows no connections".to_owned(),
        None if !survey.is_open_to_account => cannot_act(server, &survey, &survey.owner, "the database"),
        None => return Ok(Ok(survey)),
    }))
}

pub(super) async fn find(
    server: &Server,
    session: &mut PgConnection,
    request: &Request<'_>,
    found: &Found,
) -> Result<Vec<String>, Error> {
    let mut obstacles = of_owners(server, found);
    obstacles.extend(of_members(server, found));
    obstacles.extend(of_gains(found));
    obstacles.extend(of_privileged_owners(request, found));
    obstacles.extend(of_row_security(server, request, found));
    obstacles.extend(of_search_path(request, found));
    obstacles.extend(of_properties(server, &found.survey).await?);
    let rows: Vec<(String, String)> = sqlx::query_as(ours(with_lookups(FORBIDDEN)))
        .bind(request.allowed_extensions)
        .fetch_all(session)
        .await?;
    let mut by_kind: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (kind, name) in rows {
        by_kind.entry(kind).or_default().push(name);
    }
    for (kind, names) in by_kind {
        let names = some(names);
        obstacles.push(match kind.as_str() {
            "extension" => format!("The agent does not allow the extension {names}; add it to isolation.extensions, or drop it"),
            "large objects" if request.large_objects => continue,
            "large objects" => "It has large objects; allow them with `reeve schema push --large-objects`, which needs \
                a superuser as the agent's account"
                .to_owned(),
            "subscription" => format!("A restore would lose the subscription {names}; drop it"),
            "reserved publication" => format!("The publication {names} has a name that Reeve uses; drop or rename it"),
            "subscriber of all tables" => format!(
                "The subscription {names} would stop at Reeve's own table, which FOR ALL TABLES publishes too; disable \
                 it, adopt, load `pg_dump --schema-only --schema=_reeve --no-owner --no-acl` into the subscriber, and \
                 enable it"
            ),
            "reserved schema" => format!("The schema {names} is reserved for Reeve; drop or rename it"),
            "open lookup" => format!(
                "The function {names} would show the tenant's logins every password; revoke it from PUBLIC, and grant \
                 it to the pooler's login"
            ),
            "definer of an extension" => {
                format!("The extension's function {names} runs as its owner; make it SECURITY INVOKER")
            }
            _ => format!("A tenant may not have the {kind} {names}, which reaches outside its database; drop it"),
        });
    }
    Ok(obstacles)
}

fn cannot_act(server: &Server, survey: &Survey, owner: &str, what: &str) -> String {
    let account = quoted(&server.connector().account);
    match survey.is(owner, |role| role.is_superuser) {
        true => format!(
            "The superuser {owner} owns {what}; as {owner}, hand that to an ordinary role with ALTER … OWNER TO"
        ),
        false => format!(
            "The agent's account lacks the privileges of the owner {owner}; run {}",
            crate::roles::grant_advice(server.connector().major, &quoted(owner), &account)
        ),
    }
}

/// The agent must be able to act for every owner, and no owner may gain from sharing one role with the others.
fn of_owners(server: &Server, Found { survey, objects, renaming }: &Found) -> Vec<String> {
    let owned =
        objects.iter().filter(|one| one.is_content() || matches!(one.kind, Kind::Database | Kind::Schema));
    let mut by_owner: BTreeMap<&str, Vec<&Object>> = BTreeMap::new();
    for object in owned.filter(|one| one.access.owner != DATABASE_OWNER) {
        by_owner.entry(&object.access.owner).or_default().push(object);
    }
    let labels = |objects: &[&Object]| some(objects.iter().map(|one| one.label()));
    let mut obstacles = Vec::new();
    for (owner, objects) in &by_owner {
        if !survey.is(owner, |role| role.is_usable) {
            obstacles.push(cannot_act(server, survey, owner, &labels(objects)));
        }
        let has_its_privileges =
            |other: &str| survey.is(other, |role| role.is_exempt() || role.member_of.contains(*owner));
        for other in renaming.owners.iter().filter(|other| other != owner && !has_its_privileges(other)) {
            let gained: Vec<&Object> =
                objects.iter().copied().filter(|object| would_gain(other, object)).collect();
            if !gained.is_empty() {
                obstacles.push(format!(
                    "A tenant's objects have one owner, so {other} would gain {}, which {owner} owns; give the \
                     objects one owner with ALTER … OWNER TO",
                    labels(&gained)
                ));
            }
        }
    }
    let passed_on: Vec<&Object> = objects.iter().filter(|one| one.has_other_grantor).collect();
    if !passed_on.is_empty() {
        obstacles.push(format!(
            "A role other than the owner has granted privileges on {}; revoke them, and grant them as the owner",
            labels(&passed_on)
        ));
    }
    obstacles
}

/// Whether owning the object would let the role read or write more than it can now.
fn would_gain(role: &str, object: &Object) -> bool {
    let has = &object.access.privileges_of(role) | &object.access.privileges(&Grantee::Public);
    match object.kind {
        Kind::Table => object.has_row_security || !has.is_superset(&READ_AND_WRITE.into()),
        Kind::View => !has.contains("SELECT"),
        Kind::Routine => object.runs_as_owner,
        _ => false,
    }
}

/// Each old role must keep its privileges through a membership, and no other login may come in with it.
fn of_members(server: &Server, Found { survey, renaming, .. }: &Found) -> Vec<String> {
    let mut obstacles = Vec::new();
    if server.connector().major < 16 {
        // Without inheriting, a member of the role `…_former` still connects. See `admission`.
        let members = renaming.members.iter().filter(|(role, _)| **role != renaming.former());
        let members = members.flat_map(|(_, members)| members);
        let names = some(
            members.filter(|name| survey.is(name, |role| !role.inherits && !role.is_superuser)).cloned(),
        );
        if !names.is_empty() {
            obstacles.push(format!(
                "{names} has NOINHERIT, and would lose its privileges; give it INHERIT, or adopt on PostgreSQL 16 or later"
            ));
        }
    }
    for name in renaming.owners.iter().chain(&renaming.applications).chain(&renaming.readers) {
        let logins = stand_ins(survey, name);
        let sets_role =
            |login: &String| survey.is(login, |role| !role.inherits || role.settings.contains("role"));
        let is_split = !logins.contains(name) && !survey.is(name, |role| role.is_exempt());
        if is_split && (renaming.is_owner(name) || logins.iter().any(sets_role)) {
            obstacles.push(format!(
                "{name} has members that may not connect, and they would be let in; give the database a role of its own"
            ));
        }
    }
    for name in
        renaming.unneeded.iter().filter(|name| survey.logins_of(name).any(|(_, login)| login.can_connect))
    {
        obstacles.push(format!(
            "The channel maps {name} to none, but logins use it; map it to application or reader"
        ));
    }
    obstacles
}

/// No old role may get the grants or the policies of another.
fn of_gains(Found { survey, objects, renaming }: &Found) -> Vec<String> {
    let gains = Gains::new(renaming, survey);
    let mut by_role: BTreeMap<&String, Vec<String>> = BTreeMap::new();
    for object in objects {
        let (after, label) = match object.kind {
            Kind::Database | Kind::BuiltIn => continue,
            Kind::Defaults if !renaming.is_owner(&object.access.owner) => continue,
            Kind::Defaults => (renaming.remap(object), format!("later {}", object.keyword.to_lowercase())),
            _ => (renaming.forward(object, survey), object.label()),
        };
        for (_, (role, _)) in gains.find(object, &after) {
            by_role.entry(role).or_default().push(label.clone());
        }
    }
    let obstacle = |(role, labels): (&String, Vec<String>)| match renaming.is_owner(role) {
        true => format!(
            "Row-level security is forced, so the application's {} would also apply to the owner {role}; add {role} \
             to the policy, or make it a member of the application's role",
            some(labels)
        ),
        false => format!(
            "{role} would share a tenant's role, and so gain {}; give the roles that the channel maps together the \
             same grants and policies, or map fewer",
            some(labels)
        ),
    };
    by_role.into_iter().map(obstacle).collect()
}

/// A view or a `SECURITY DEFINER` function loses what its owner has beyond ownership.
fn of_privileged_owners(request: &Request<'_>, Found { survey, objects, .. }: &Found) -> Vec<String> {
    let is_forced = objects.iter().any(|one| one.forces_row_security);
    let is_in_files = |object: &Object| {
        let (name, channel) = (object.short_name.to_lowercase(), request.channel);
        let files =
            channel.iter().flat_map(|one| one.versions.iter().chain(&one.repeatables).chain(&one.bootstrap));
        let mut statements = files.flat_map(|file| &file.up.statements);
        channel.is_none_or(|one| one.templates.is_some())
            || statements.any(|one| one.sql.to_lowercase().contains(&name))
    };
    let (mut bypassing, mut by_hand) = (Vec::new(), Vec::new());
    for object in objects.iter().filter(|one| one.runs_as_owner || one.kind == Kind::View) {
        if is_forced && survey.is(&object.access.owner, |owner| owner.bypasses_row_security) {
            bypassing.push(object.label());
        } else if object.runs_as_owner
            && survey.is(&object.access.owner, |one| one.is_superuser)
            && !is_in_files(object)
        {
            by_hand.push(object.label());
        }
    }
    let bypassing = (!bypassing.is_empty()).then(|| {
        format!(
            "The owner of {} bypasses forced row-level security, and a tenant's role does not; give it an ordinary \
             owner, and test it",
            some(bypassing)
        )
    });
    let by_hand = (!by_hand.is_empty()).then(|| {
        format!(
            "The {} runs as a superuser, and no migration creates it; give it an ordinary owner and test it, or drop it",
            some(by_hand)
        )
    });
    bypassing.into_iter().chain(by_hand).collect()
}

fn of_row_security(
    server: &Server,
    request: &Request<'_>,
    Found { survey, objects, renaming }: &Found,
) -> Vec<String> {
    let mut obstacles = Vec::new();
    let forced = objects.iter().filter(|one| one.kind == Kind::Table && one.forces_row_security);
    let forced = some(forced.map(|table| table.name.clone()));
    if !forced.is_empty() && !server.capabilities().has(Capability::BypassRls) {
        obstacles.push(format!(
            "Row-level security is forced on {forced}, so a backup needs an agent's account with BYPASSRLS, on \
             PostgreSQL 16 or later"
        ));
    }
    let Some(channel) = request.channel else {
        return obstacles;
    };
    let policies: Vec<&Object> = objects.iter().filter(|one| one.kind == Kind::Policy).collect();
    let roles: BTreeSet<&str> =
        policies.iter().flat_map(|policy| &policy.access.grants).filter_map(Grant::role).collect();
    for role in roles.into_iter().filter(|role| renaming.in_policies(role).is_none()) {
        obstacles.push(format!(
            "A policy names the role {role}; map it with `reeve schema push {}`",
            flag(role, "application")
        ));
    }
    let (group, choice) = (renaming.group(), channel.setup.without_policies);
    let mut hidden = Vec::new();
    for table in objects.iter().filter(|one| one.has_row_security && !one.is_partition) {
        let own: Vec<&&Object> = policies.iter().filter(|policy| policy.table == table.name).collect();
        let admits = |policy: &&&Object| {
            let roles = renaming.forward(policy, survey).grants;
            policy.is_permissive && roles.iter().any(|one| one.role().is_none_or(|role| role == group))
        };
        let is_used = !renaming.forward(table, survey).privileges_of(&group).is_empty();
        match choice {
            None if is_used && !own.iter().any(admits) => hidden.push(table.name.clone()),
            Some(WithoutPolicies::Allow) if own.is_empty() && table.forces_row_security => {
                hidden.push(table.name.clone())
            }
            _ => {}
        }
    }
    if !hidden.is_empty() {
        obstacles.push(format!(
            "Row-level security would hide every row of {} from the tenant's logins; add a policy, or choose with \
             `reeve schema push --tables-without-policies`",
            some(hidden)
        ));
    }
    obstacles
}

/// The tenant's roles have other names and no settings of their own, so they must not need either to find the tables.
fn of_search_path(request: &Request<'_>, Found { survey, objects, renaming }: &Found) -> Option<String> {
    if request.channel?.setup.set_search_path().is_some() {
        return None;
    }
    let of_database = survey.properties.own_settings().find(|one| one.name == "search_path");
    let has_objects = |schema: &Object| {
        objects.iter().any(|one| one.is_content() && one.name.starts_with(&format!("{}.", schema.name)))
    };
    let mut schemas =
        objects.iter().filter(|one| one.kind == Kind::Schema && one.name != "public" && has_objects(one));
    let has_own_path =
        of_database.is_none() && survey.is(renaming.owner(), |role| role.settings.contains("search_path"));
    let is_hidden = |schema: &&Object| {
        let is_of_user = renaming.owners.iter().any(|owner| [owner, &quoted(owner)].contains(&&schema.name));
        has_own_path || is_of_user && of_database.is_none_or(|path| path.value.contains("$user"))
    };
    schemas.find(is_hidden).map(|schema| {
        format!(
            "{} may find the schema {} through its name or its own search_path, which the tenant's roles lack; \
             name the schemas with `reeve schema push --default-schema` or `--search-path`",
            renaming.owner(),
            schema.name
        )
    })
}

/// A restore must be able to build a database like this one.
async fn of_properties(server: &Server, survey: &Survey) -> Result<Vec<String>, Error> {
    let (mut obstacles, encoding) = (Vec::new(), &survey.properties.encoding);
    if encoding != "UTF8" {
        obstacles.push(format!("Its encoding is {encoding}; `reeve tenant import` converts it to UTF-8"));
    }
    let lost = profile::settings::sort(server, true, &survey.properties.settings).await?.obstacles;
    obstacles.extend(lost.iter().map(|one| format!("In a restore, {one}")));
    Ok(obstacles)
}
