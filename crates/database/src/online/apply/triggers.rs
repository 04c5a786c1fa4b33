//! Disables certain triggers, rules and checks while a move applies changes to its target. They would otherwise repeat
//! the source's side effects, or reject rows that the source has.
//!
//! The affected objects are triggers and rules with `ENABLE ALWAYS` or `ENABLE REPLICA`, and checks that are `NOT
//! VALID`. They are enabled again in the same transaction, so no other session sees them disabled.

use std::collections::{BTreeMap, HashMap};

use sqlx::PgConnection;

use crate::backup::restore::search_path::{SET_CATALOG_ONLY, SearchPath};
use crate::error::Error;
use crate::online::login::run;

/// Lists the objects to disable. `$1` is an array of table names, or NULL for all tables.
const OBJECTS: &str = include_str!("triggers.sql");

/// The table's OID, the statements that disable and enable the object, and a flag. If the flag is false, the object is
/// disabled only while existing rows are copied. If it is true, the object is also disabled for streamed changes.
type Object = (i64, String, String, bool);

/// The objects that are disabled in the open transaction. Each key is the statement that disabled an object, and its
/// value is the statement that enables the object again.
#[derive(Default)]
#[must_use = "call `run` before the transaction commits"]
pub struct Suspended(BTreeMap<String, String>);

/// The objects that must be disabled while streamed changes are applied, keyed by their table's OID.
pub(super) struct Triggers(HashMap<i64, Vec<(String, String)>>);

/// Disables the objects of these tables in the open transaction, so that rows can be copied into them. The names must
/// be schema-qualified and quoted. Also sets the `search_path` that the tenant's functions need.
pub async fn suspend_triggers(session: &mut PgConnection, tables: &[String]) -> Result<Suspended, Error> {
    let path = SearchPath::of_database(session).await?;
    let objects: Vec<Object> = sqlx::query_as(OBJECTS).bind(tables).fetch_all(&mut *session).await?;
    let suspended = Suspended(objects.into_iter().map(|(_, off, on, _)| (off, on)).collect());
    let mut script: Vec<String> = suspended.0.keys().cloned().collect();
    script.push(path.set_for(""));
    run(session, script.join("; ")).await?;
    Ok(suspended)
}

impl Suspended {
    /// Enables the objects again, and resets the `search_path` to the system catalog.
    pub async fn run(self, session: &mut PgConnection) -> Result<(), Error> {
        run(session, self.into_script()).await
    }

    pub(super) fn into_script(self) -> String {
        let statements = [SET_CATALOG_ONLY.to_owned()].into_iter().chain(self.0.into_values());
        statements.collect::<Vec<_>>().join("; ")
    }
}

impl Triggers {
    pub(super) async fn read(session: &mut PgConnection) -> Result<Triggers, Error> {
        let all = sqlx::query_as(OBJECTS).bind(None::<Vec<String>>);
        let objects: Vec<Object> = all.fetch_all(session).await?;
        let mut by_table = HashMap::<i64, Vec<_>>::new();
        for (table, off, on, _) in objects.into_iter().filter(|object| object.3) {
            by_table.entry(table).or_default().push((off, on));
        }
        Ok(Triggers(by_table))
    }

    /// Returns the statements that disable a table's objects, skipping any objects that are already in `suspended`.
    pub(super) fn suspend(&self, table: i64, suspended: &mut Suspended) -> Vec<String> {
        let objects = self.0.get(&table).into_iter().flatten();
        let new = objects.filter(|(off, on)| suspended.0.insert(off.clone(), on.clone()).is_none());
        new.map(|(off, _)| off.clone()).collect()
    }
}
