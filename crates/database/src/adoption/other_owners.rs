//! Handles the objects of old logins that lack the former owner's privileges.
//!
//! Such an object stays with its owner. Otherwise the former owner would gain its rows, and a view or a `SECURITY
//! DEFINER` function would show its users every row. Sealing takes over those that do not act with their owner's
//! privileges.

use super::apply::Editor;
use super::objects::{Kind, Object};
use super::renaming::{DATABASE_OWNER, Renaming};
use super::review::some;
use super::survey::Survey;
use crate::error::Error;
use crate::identifiers::{Ident, literal, quoted};
use crate::roles;
use crate::server::Server;

/// Lets the role `$dump` read the relations of old logins, as far as the agent's account can grant that.
const SHARE: &str = "DO $reeve$ DECLARE change text; BEGIN
    FOR change IN WITH relations AS (
            SELECT * FROM pg_class c WHERE relkind IN ('r', 'p', 'm', 'S') AND oid >= 16384 AND relpersistence <> 't'
                AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e')))
        SELECT format('GRANT USAGE ON SCHEMA %I TO %I', nspname, $dump) FROM pg_namespace
        WHERE oid IN (SELECT relnamespace FROM relations) AND pg_has_role(nspowner, 'USAGE')
            AND NOT has_schema_privilege($dump, oid, 'USAGE')
        UNION ALL SELECT format('GRANT SELECT ON %s TO %I', oid::regclass, $dump) FROM relations
        WHERE pg_has_role(relowner, 'USAGE') AND has_schema_privilege(relnamespace, 'USAGE')
            AND NOT has_table_privilege($dump, oid, 'SELECT')
    LOOP EXECUTE change; END LOOP;
END $reeve$";

/// Whether the role is an old one that lacks the former owners' privileges.
pub(super) fn is_other(renaming: &Renaming, survey: &Survey, name: &str) -> bool {
    let is_member = |owner: &String| survey.is(name, |role| role.member_of.contains(owner));
    survey.is(name, |role| !role.is_account)
        && name != DATABASE_OWNER
        && !renaming.is_owner(name)
        && !renaming.owners.iter().any(is_member)
}

/// Whether the tenant's owner role takes over this object of an old role.
pub(super) fn is_taken(
    renaming: &Renaming,
    survey: &Survey,
    objects: &[Object],
    object: &Object,
    is_sealing: bool,
) -> bool {
    let is_due = |one: &Object| {
        let owner = &one.access.owner;
        let stays =
            (one.kind == Kind::View || one.runs_as_owner) && !survey.is(owner, |role| role.is_superuser);
        survey.is(owner, |role| role.is_usable)
            && (!is_other(renaming, survey, owner) || is_sealing && !stays)
    };
    // An object's new owner needs `CREATE` on its schema.
    let holds_one = || {
        let start = format!("{}.", object.name);
        objects.iter().any(|one| one.is_content() && one.name.starts_with(&start) && is_due(one))
    };
    match object.kind {
        Kind::Schema => {
            is_due(object) || survey.is(&object.access.owner, |role| role.is_usable) && holds_one()
        }
        _ => object.is_content() && is_due(object),
    }
}

/// Lets backups read the objects that stay with their owners. Only an external server's dump logins need that.
pub(super) async fn share_with_dump(
    editor: &mut Editor<'_>,
    renaming: &Renaming,
    survey: &Survey,
) -> Result<(), Error> {
    if !editor.server.is_external() {
        return Ok(());
    }
    let objects = editor.objects().await?;
    if !objects.iter().any(|one| one.is_content() && survey.roles.contains_key(&one.access.owner)) {
        return Ok(());
    }
    roles::admit_dump(editor.server, &editor.server.database(&renaming.tenant)).await?;
    let share = SHARE.replace("$dump", &literal(Ident::dump(&renaming.tenant).as_str()));
    editor.run("an old login's table", &[share]).await
}

/// What keeps the tenant from being sealed: rows that the agent cannot back up, and rules that it cannot take over.
pub(super) fn obstacles(
    renaming: &Renaming,
    survey: &Survey,
    objects: &[Object],
    server: &Server,
) -> Vec<String> {
    let (major, account) = (server.connector().major, quoted(&server.connector().account));
    let mut obstacles = Vec::new();
    for (owner, role) in &survey.roles {
        let labels = |test: fn(&Object) -> bool| {
            some(objects.iter().filter(|one| one.access.owner == *owner && test(one)).map(Object::label))
        };
        let stored = labels(|one| {
            matches!(one.kind, Kind::Table | Kind::Sequence) || one.keyword == "MATERIALIZED VIEW"
        });
        if !role.is_usable && !stored.is_empty() {
            let remedy = match role.is_superuser {
                true => format!("hand that to {} with ALTER … OWNER TO", renaming.owner()),
                false => format!("run {}", roles::grant_advice(major, &quoted(owner), &account)),
            };
            obstacles.push(format!(
                "{owner} owns {stored}, which the agent cannot take over; {remedy}, or drop that"
            ));
        }
        let with_rules = labels(|one| one.has_rules);
        if is_other(renaming, survey, owner) && !role.is_superuser && !with_rules.is_empty() {
            obstacles.push(format!(
                "The rules of {with_rules} would run as the tenant's owner role instead of {owner}; drop them"
            ));
        }
    }
    obstacles
}
