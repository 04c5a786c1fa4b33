//! Detects DDL on a move's source by hashing the source's catalogs, because logical decoding does not report DDL. The
//! check takes no locks on the tenant's tables.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sqlx::PgConnection;

use crate::backup::differences;
use crate::error::Error;

/// The error code for a source whose definitions have changed.
pub const SCHEMA_CHANGED: &str = "SCHEMA_CHANGED_DURING_MOVE";

/// The most objects whose names are recorded. Every check reads the record, also during the pause.
const OBJECTS_MAX: usize = 10_000;
const LIST_BYTES_MAX: usize = 1_000;
const NAME_CHARS_MAX: usize = 200;

const BY_KIND: &str = concat!(
    include_str!("fingerprint.sql"),
    "SELECT kind::text, sum(hashtextextended(definition COLLATE \"C\", 0))::text FROM definitions GROUP BY kind"
);
/// A table's indexes, constraints, triggers and policies count as the table, which keeps the record small.
const BY_OBJECT: &str = concat!(
    include_str!("fingerprint.sql"),
    ", parts (catalog, id, relation) AS ( \
        SELECT 'pg_class'::regclass::oid, indexrelid, indrelid FROM indexes \
        UNION ALL SELECT 'pg_constraint'::regclass, oid, conrelid FROM constraints WHERE conrelid <> 0 \
        UNION ALL SELECT 'pg_trigger'::regclass, oid, tgrelid FROM triggers \
        UNION ALL SELECT tableoid, oid, polrelid FROM pg_policy \
    ), objects (catalog, id, hash) AS ( \
        SELECT CASE WHEN relation IS NULL THEN catalog ELSE 'pg_class'::regclass::oid END, coalesce(relation, id), \
            sum(hashtextextended(definition COLLATE \"C\", 0)) \
        FROM definitions LEFT JOIN parts USING (catalog, id) GROUP BY 1, 2 \
    ) \
    SELECT o.type || ' ' || o.identity, (hash % 2147483647)::integer \
    FROM objects, pg_identify_object(catalog, id, 0) AS o WHERE o.identity IS NOT NULL"
);

/// Maps each kind of object, such as "a column", to a hash of all objects of that kind. Only fingerprints from the
/// same server can be compared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(BTreeMap<String, String>);

/// Maps each object, such as "table public.visit", to a short hash. It only names what a [`Fingerprint`] has detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Objects(BTreeMap<String, i32>);

impl Fingerprint {
    /// Reads the fingerprint of the session's database. It also covers the list of tables in `publication`.
    pub async fn read(session: &mut PgConnection, publication: &str) -> Result<Fingerprint, Error> {
        let query = sqlx::query_as(BY_KIND).bind(publication);
        let rows: Vec<(String, String)> = query.fetch_all(session).await?;
        Ok(Fingerprint(rows.into_iter().collect()))
    }

    /// Fails with [`SCHEMA_CHANGED`] if the session's database no longer has this fingerprint. The error names the
    /// kinds of definition that changed. It also names the objects, if `objects` were read with this fingerprint.
    pub async fn check(
        &self,
        objects: Option<&Objects>,
        session: &mut PgConnection,
        publication: &str,
    ) -> Result<(), Error> {
        let later = Fingerprint::read(session, publication).await?;
        let kinds: Vec<&str> = differing(&self.0, &later.0).into_iter().collect();
        if kinds.is_empty() {
            return Ok(());
        }
        let mut what = format!("({})", kinds.join("; "));
        // The move must fail even if the names cannot be read.
        if let Some(before) = objects
            && let Ok(after) = Objects::read_all(session, publication).await
            && *before != after
        {
            what = format!("{what}: {}", before.describe_changes(&after));
        }
        let why = format!(
            "the source's schema changed while it was copied {what}. Start again when nothing runs DDL there, or copy \
             it offline"
        );
        Err(Error::permanent(SCHEMA_CHANGED, why))
    }
}

impl Objects {
    /// Reads the objects of the session's database. Returns `None` if there are too many to record.
    pub async fn read(session: &mut PgConnection, publication: &str) -> Result<Option<Objects>, Error> {
        let all = Objects::read_all(session, publication).await?;
        Ok((all.0.len() <= OBJECTS_MAX).then_some(all))
    }

    async fn read_all(session: &mut PgConnection, publication: &str) -> Result<Objects, Error> {
        let rows: Vec<(String, i32)> = sqlx::query_as(BY_OBJECT).bind(publication).fetch_all(session).await?;
        Ok(Objects(rows.into_iter().collect()))
    }

    fn describe_changes(&self, later: &Objects) -> String {
        let describe = |name: &str| {
            let change = match (self.0.contains_key(name), later.0.contains_key(name)) {
                (false, _) => "created",
                (_, false) => "dropped",
                _ => "altered",
            };
            let name: String = name.chars().filter(|c| !c.is_control()).take(NAME_CHARS_MAX).collect();
            format!("{name} was {change}")
        };
        let lines: Vec<String> = differing(&self.0, &later.0).into_iter().map(describe).collect();
        differences::list(&lines, LIST_BYTES_MAX)
    }
}

/// The keys whose values differ, or that only one of the maps has.
fn differing<'a, T: PartialEq>(
    one: &'a BTreeMap<String, T>,
    other: &'a BTreeMap<String, T>,
) -> BTreeSet<&'a str> {
    let keys = one.keys().chain(other.keys()).map(String::as_str);
    keys.filter(|key| one.get(*key) != other.get(*key)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_objects_are_named_up_to_a_limit() {
        let objects = |all: &[(&str, i32)]| {
            Objects(all.iter().map(|(name, hash)| (format!("table {name}"), *hash)).collect())
        };
        let before = objects(&[("a", 1), ("b", 2), ("same", 3)]);
        let after = objects(&[("b", 7), ("c\n", 4), ("same", 3)]);
        assert_eq!(
            before.describe_changes(&after),
            "table a was dropped; table b was altered; table c was created"
        );

        let many = Objects((0..2_000).map(|n| (format!("table public.t{n}"), n)).collect());
        let text = before.describe_changes(&many);
        assert!(text.len() < LIST_BYTES_MAX + 20 && text.ends_with(" more"), "{text}");
    }
}
