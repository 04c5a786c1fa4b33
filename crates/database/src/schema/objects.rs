//! Lists the objects of a database from its catalogs, and compares two such lists.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_schema::Setup;
use sqlx::PgConnection;

use crate::error::Error;
use crate::server::{Server, bugs};

const OBJECTS: &str = include_str!("objects.sql");
/// Casts and parentheses that are ignored in expressions, because a dump and restore moves them around.
const NOISE: [&str; 5] = ["::character varying", "::text[]", "::text", "(", ")"];

/// The objects that a database should have at one version, according to the channel's files.
#[derive(Debug)]
pub struct Expected {
    pub objects: Objects,
    /// The objects that repeatable migration files create or change.
    pub of_repeatables: BTreeSet<String>,
    /// The objects that seed files create or change. A seed file runs only once for each tenant.
    pub of_seeds: BTreeSet<String>,
    /// Whether the files ran in UTC, and read dates with the month first.
    pub is_of_utc: bool,
}

/// A database's objects, keyed by kind and name, such as `column public.visits.note`.
#[derive(Debug, Default)]
pub struct Objects {
    by_name: BTreeMap<String, Object>,
    /// The PostgreSQL release that printed the definitions. Another release may print them differently.
    pub postgres_version: String,
}

#[derive(Debug, PartialEq, Eq)]
struct Object {
    /// The table or schema that the object belongs to.
    parent: String,
    definition: String,
}

impl Objects {
    /// Reads a tenant's database. The query calls none of the tenant's code.
    pub async fn read(server: &Server, tenant: &TenantId, setup: &Setup) -> Result<Objects, Error> {
        let mut session = server.control(&server.database(tenant)).await?;
        Objects::read_in(&mut session, tenant, setup, &BTreeMap::new()).await
    }

    /// Reads the session's database as if it were the tenant's. `renamed` replaces the names of roles in policies.
    pub(crate) async fn read_in(
        session: &mut PgConnection,
        tenant: &TenantId,
        setup: &Setup,
        renamed: &BTreeMap<String, String>,
    ) -> Result<Objects, Error> {
        let query =
            sqlx::query_as(OBJECTS).bind(setup.history_tables()).bind(serde_json::json!(renamed).to_string());
        let rows: Vec<(String, String, String)> = query.fetch_all(&mut *session).await?;
        let objects = rows.into_iter().map(|(name, parent, definition)| {
            let noise = [tenant.as_str()].into_iter().chain(NOISE);
            let definition = noise.fold(definition, |text, noise| text.replace(noise, ""));
            (name, Object { parent, definition })
        });
        Ok(Objects { by_name: objects.collect(), postgres_version: bugs::version(session).await? })
    }

    /// The names of the objects that differ between `self` and `other`, or that only one of them has.
    pub fn unequal(&self, other: &Objects) -> BTreeSet<String> {
        let names = self.by_name.keys().chain(other.by_name.keys());
        names.filter(|name| self.by_name.get(*name) != other.by_name.get(*name)).cloned().collect()
    }

    /// One line for each difference from `expected`. The columns and indexes of a missing or unexpected table are not
    /// listed separately.
    pub fn differences(&self, expected: &Objects, ignored: &BTreeSet<String>) -> Vec<String> {
        let line = |name: &String| match (self.by_name.get(name), expected.by_name.get(name)) {
            (Some(_), Some(_)) => Some(format!("changed {name}")),
            // It may have come with an adoption or an import.
            (Some(_), None) if name.starts_with("publication ") => None,
            (Some(found), None) => expected.has_parent_of(found).then(|| format!("unexpected {name}")),
            (None, Some(wanted)) => self.has_parent_of(wanted).then(|| format!("missing {name}")),
            (None, None) => None,
        };
        self.unequal(expected).difference(ignored).filter_map(line).collect()
    }

    /// The objects that match one of the patterns. The children of a matching object, such as a table's columns, are
    /// included. A pattern may omit the object's kind.
    pub fn matching(&self, patterns: &[String]) -> impl Iterator<Item = String> {
        let is_named = move |name: &String| {
            let name = name.replace('"', "");
            let bare = name.trim_start_matches("materialized ").split_once(' ').unwrap_or_default().1;
            let forms = [name.as_str(), bare, bare.trim_start_matches("public.")];
            patterns.iter().any(|pattern| forms.iter().any(|form| matches(&pattern.replace('"', ""), form)))
        };
        let parent = |name: &&String| {
            self.by_name.get(*name).map(|object| &object.parent).filter(|parent| !parent.is_empty())
        };
        self.by_name
            .keys()
            .filter(move |name| std::iter::successors(Some(*name), parent).any(is_named))
            .cloned()
    }

    fn has_parent_of(&self, object: &Object) -> bool {
        object.parent.is_empty() || self.by_name.contains_key(&object.parent)
    }
}

/// A `*` in the pattern matches any text.
fn matches(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let rest = text.strip_prefix(parts.next().unwrap_or_default());
    let Some(last) = parts.next_back() else {
        return rest == Some("");
    };
    let rest = rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)));
    rest.is_some_and(|rest| rest.ends_with(last))
}
