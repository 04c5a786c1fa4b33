//! Lets the team's own migration tool go on working through the former owner.
//!
//! The former owner has the privileges of the tenant's owner role, but what it creates belongs to itself until the next
//! catch-up. So the tenant's owner role gets privileges on those objects, and follows the former owner's default
//! privileges. A trigger on the tool's history table gives the tenant's logins what the tool grants to mapped roles.

use std::collections::BTreeSet;

use reeve_schema::{Layout, Setup};
use serde::{Deserialize, Serialize};

use super::apply::Editor;
use super::objects::{Defaults, Grant, Grantee, Kind, Object, defaults_of, set_defaults};
use super::record::Record;
use super::renaming::Renaming;
use super::survey::Survey;
use super::take_over::has_default;
use crate::error::Error;
use crate::identifiers::{literal, quoted};
use crate::schema::privileges::{partitions, reader};
use crate::server::Statement;
use crate::server::adopted::with_this_tenant;

const PRISMA: &str = include_str!("prisma.sql");
const SHARE_GRANTS: &str = include_str!("share_grants.sql");
/// Undoes [`add_triggers`].
pub(super) const DROP_TRIGGERS: &str =
    "DROP FUNCTION IF EXISTS _reeve.act_as_owner(), _reeve.share_grants() CASCADE";

/// One default privilege, with its kind of object and its schema.
type Privilege = ((String, String), Grant);

/// The statements that give the tenant's owner role the objects that the former owners create. A view or a `SECURITY
/// DEFINER` function that the tool replaces keeps its owner, and may use them.
pub(super) fn share_new_objects(renaming: &Renaming, survey: &Survey) -> Vec<Statement> {
    let ddl = quoted(&renaming.ddl());
    let owners =
        renaming.owners.iter().filter(|name| survey.is(name, |role| role.is_usable && !role.is_exempt()));
    let mut statements = Vec::new();
    for owner in owners.map(|name| quoted(name)) {
        let grant = |kind| format!("ALTER DEFAULT PRIVILEGES FOR ROLE {owner} GRANT ALL ON {kind} TO {ddl}");
        statements.extend(["TABLES", "SEQUENCES", "FUNCTIONS", "SCHEMAS"].map(grant));
    }
    statements
}

/// The tool's history table, which has Reeve's triggers until the tenant is sealed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct HistoryTable {
    name: String,
    /// Whether Prisma acts as the tenant's owner role, so that it can attach a new sequence to an old table. It cannot
    /// if the channel's files name the former owner, because the tenant's owner role cannot give that role objects.
    switches_role: bool,
}

impl HistoryTable {
    pub fn of(renaming: &Renaming, setup: &Setup) -> Option<HistoryTable> {
        let switches_role = setup.layout == Layout::Prisma && setup.roles.get(renaming.owner()).is_none();
        setup.history_names().map(|(_, name)| HistoryTable { name: name.to_owned(), switches_role })
    }
}

/// The statements that add the triggers to the history table. One lets the tenant's logins use a migration's objects as
/// soon as the tool has recorded it, and the other switches Prisma's role. No dump has these triggers.
pub(super) fn add_triggers(record: &Record, objects: &[Object]) -> Vec<Statement> {
    let (Some(history), renaming) = (&record.history_table, &record.renaming) else {
        return Vec::new();
    };
    let mapped = serde_json::json!({ "": renaming.applications, "_read": renaming.readers });
    let own = |function| format!("ALTER FUNCTION _reeve.{function}() OWNER TO {}", quoted(&renaming.ddl()));
    let mut statements = Vec::new();
    for table in objects.iter().filter(|one| one.kind == Kind::Table && one.short_name == history.name) {
        statements.extend([
            with_this_tenant(SHARE_GRANTS)
                .replace("$partitions", &partitions::close_statement())
                .replace("$reader", &reader::grant_statement()),
            format!(
                "CREATE OR REPLACE TRIGGER reeve_share_grants AFTER INSERT OR UPDATE ON {} \
                 FOR EACH STATEMENT EXECUTE FUNCTION _reeve.share_grants({})",
                table.name,
                literal(&mapped.to_string())
            ),
            own("share_grants"),
        ]);
        if history.switches_role {
            statements.extend([PRISMA.replace("$history", &table.name), own("act_as_owner")]);
        }
    }
    statements
}

/// Keeps the default privileges of the former owner and of the tenant's owner role in step.
pub(super) async fn catch_up(
    editor: &mut Editor<'_>,
    record: &mut Record,
    survey: &Survey,
) -> Result<(), Error> {
    let (objects, known) = (editor.objects().await?, record.defaults.clone());
    let mut statements = follow_defaults(record, &objects);
    // An adoption by release 0.4 lacks these.
    if !has_default(&defaults_of(&objects, record.renaming.owner()), &record.renaming.ddl()) {
        statements.extend(share_new_objects(&record.renaming, survey));
    }
    editor.run("the default privileges", &statements).await?;
    if record.defaults != known {
        record.save(editor.server).await?;
    }
    Ok(())
}

/// The statements that repeat, for the tenant's owner role, the former owner's changes of its default privileges since
/// the last call. It notes them in the record. A mapped role's default privileges follow the channel's files.
fn follow_defaults(record: &mut Record, objects: &[Object]) -> Vec<Statement> {
    let renaming = &record.renaming;
    let is_followed = |((kind, _), grant): &Privilege| match &grant.to {
        Grantee::Role(role) => !renaming.is_tenants(role) && renaming.in_policies(role).is_none(),
        Grantee::Public => ["FUNCTIONS", "TYPES"].contains(&kind.as_str()),
        Grantee::Owner => false,
    };
    let [known, now] = [Defaults::from_iter(record.defaults.clone()), defaults_of(objects, renaming.owner())]
        .map(|all| {
            let each = all
                .into_iter()
                .flat_map(|(key, grants)| grants.into_iter().map(move |grant| (key.clone(), grant)));
            each.filter(is_followed).collect::<BTreeSet<Privilege>>()
        });
    if known == now {
        return Vec::new();
    }
    let follow = |mut all: Defaults| {
        for (key, grant) in known.symmetric_difference(&now) {
            all.entry(key.clone()).or_default().retain(|one| one != grant);
        }
        for (key, grant) in now.difference(&known) {
            all.entry(key.clone()).or_default().push(grant.clone());
        }
        all
    };
    let ddl = renaming.ddl();
    for list in [&mut record.defaults].into_iter().chain(&mut record.adopted_defaults) {
        *list = follow(Defaults::from_iter(std::mem::take(list))).into_iter().collect();
    }
    set_defaults(objects, &ddl, &follow(defaults_of(objects, &ddl)))
}
