//! While a move applies changes to its target, disables the objects that would repeat the source's side effects, or
//! reject rows that the source has.
//!
//! These are triggers and rules with `ENABLE ALWAYS` or `ENABLE REPLICA`, and checks that are `NOT VALID`. They are
//! turned on again in the same transaction, so no other session sees a change.

use std::collections::{BTreeMap, HashMap};

use sqlx::PgConnection;

use crate::backup::restore::search_path::{SET_CATALOG_ONLY, SearchPath};
use crate::error::Error;
use crate::online::login::run;

/// `$1`: the names of tables, or NULL for all.
const OBJECTS: &str = include_str!("triggers.sql");

/// The table's OID, the statements that disable and enable the object, and whether to disable it while streaming
/// changes. If that is false, it is disabled only for copying existing rows.
type Object = (i64, String, String, bool);

/// The objects that are disabled in the open transaction. Maps the statement that disabled each one to the statement
/// that enables it.
#[derive(Default)]
#[must_use = "run it before the transaction commits"]
pub struct Suspended(BTreeMap<String, String>);

/// The objects that must be off while changes are applied, by their table's OID.
pub(super) struct Triggers(HashMap<i64, Vec<(String, String)>>);

/// Disables the objects of these tables in the open transaction, so that rows can be copied into them. The names must
/// be schema-qualified and quoted. It also sets the `search_path` that the tenant's functions need.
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
    /// Turns everything on again, and sets the `search_path` to the catalog.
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

    /// The statements that turn off a table's objects that are still on.
    pub(super) fn suspend(&self, table: i64, suspended: &mut Suspended) -> Vec<String> {
        let objects = self.0.get(&table).into_iter().flatten();
        let new = objects.filter(|(off, on)| suspended.0.insert(off.clone(), on.clone()).is_none());
        new.map(|(off, _)| off.clone()).collect()
    }
}
