//! The parts of a profile that a dump's load leaves out: tablespaces, publications, and privileges on PostgreSQL's own
//! objects.
//!
//! Schemas, relations and columns are named as in SQL, with every part in quotes. All other names are bare.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::TenantId;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Extras {
    /// `None` if they were not read from a database.
    pub origin: Option<Origin>,
    /// The database's tablespace, unless it is `pg_default`.
    pub tablespace: Option<String>,
    /// The tablespace of each table and index that is not in the database's.
    pub relation_tablespaces: BTreeMap<String, String>,
    pub publications: Vec<Publication>,
    pub built_in_privileges: BTreeSet<BuiltInPrivilege>,
}

/// Where the extras were read. The roles that they name mean something only for the same tenant on the same server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub tenant: TenantId,
    /// The external group. Empty for a server that Reeve runs.
    pub group: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Publication {
    pub name: String,
    pub owner: String,
    pub comment: Option<String>,
    /// The option `publish`, such as `insert, update`.
    pub actions: String,
    pub is_via_root: bool,
    /// `None` before PostgreSQL 18, which has no such option.
    pub has_generated_columns: Option<bool>,
    pub has_all_tables: bool,
    pub schemas: BTreeSet<String>,
    pub tables: BTreeMap<String, PublishedTable>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PublishedTable {
    /// `None`: all columns.
    pub columns: Option<BTreeSet<String>>,
    /// The row filter, as PostgreSQL prints it.
    pub filter: Option<String>,
    pub filter_columns: BTreeSet<String>,
}

/// A privilege on one of PostgreSQL's catalogs or functions that was granted or revoked after `initdb`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BuiltInPrivilege {
    /// What follows `ON` in a `GRANT`.
    pub object: String,
    /// Such as `SELECT`, or `SELECT ("rolname")` for a column.
    pub privilege: String,
    /// `None`: `PUBLIC`.
    pub role: Option<String>,
    pub is_grantable: bool,
    pub is_revoked: bool,
}

/// What a database has that a publication can name.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Publishable {
    pub schemas: BTreeSet<String>,
    /// Each table's columns.
    pub tables: BTreeMap<String, BTreeSet<String>>,
}

impl Publication {
    /// Whether only a superuser can create it.
    pub fn needs_superuser(&self) -> bool {
        self.has_all_tables || !self.schemas.is_empty()
    }

    /// This publication of the `live` database, for a `target` database that may be from another time.
    ///
    /// What the target lacks is left out. `own` is the publication as the target had it. Its entries stay if the live
    /// database lacks their table or a column of theirs, because it then says nothing about them. So a restore of a
    /// dropped table publishes that table again.
    pub fn fitted(&self, own: Option<&Publication>, target: &Publishable, live: &Publishable) -> Publication {
        let mut fitted = self.clone();
        fitted.schemas.retain(|schema| target.schemas.contains(schema));
        fitted.tables = BTreeMap::new();
        for (name, table) in &self.tables {
            if let Some(table) = target.tables.get(name).and_then(|columns| table.cut_to(columns)) {
                fitted.tables.insert(name.clone(), table);
            }
        }
        if let Some(own) = own.filter(|_| !self.has_all_tables) {
            fitted.schemas.extend(own.schemas.difference(&live.schemas).cloned());
            for (name, table) in &own.tables {
                if live.tables.get(name).and_then(|columns| table.cut_to(columns)).as_ref() != Some(table) {
                    fitted.tables.insert(name.clone(), table.clone());
                }
            }
        }
        fitted
    }
}

impl PublishedTable {
    /// The entry for a table that has only these columns. `None` if any entry would publish more than this one.
    fn cut_to(&self, present: &BTreeSet<String>) -> Option<PublishedTable> {
        let columns = self.columns.as_ref().map(|columns| columns & present);
        let fits =
            self.filter_columns.is_subset(present) && columns.as_ref().is_none_or(|left| !left.is_empty());
        fits.then(|| PublishedTable { columns, ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &str) -> BTreeSet<String> {
        names.split_whitespace().map(str::to_owned).collect()
    }

    /// A publication of the table `fee`. An entry is its column list and the column of its filter.
    fn publication(entry: Option<(&str, &str)>) -> Publication {
        let table = |(columns, filter): (&str, &str)| PublishedTable {
            columns: (!columns.is_empty()).then(|| set(columns)),
            filter: (!filter.is_empty()).then(|| filter.to_owned()),
            filter_columns: set(filter),
        };
        let tables = entry.into_iter().map(|entry| ("fee".to_owned(), table(entry))).collect();
        Publication { tables, ..Publication::default() }
    }

    fn database(columns: Option<&str>) -> Publishable {
        let tables = columns.into_iter().map(|columns| ("fee".to_owned(), set(columns))).collect();
        Publishable { tables, ..Publishable::default() }
    }

    #[test]
    fn a_publication_fits_a_database_of_another_time_and_publishes_no_more() {
        let all = Some(("", ""));
        // The table's columns and its entry, in the live database and in the target. Then the expected entry.
        for (why, live, target, expected) in [
            ("created since", (Some("id"), all), (None, None), None),
            ("dropped since", (None, None), (Some("id"), all), all),
            ("published since", (Some("id"), all), (Some("id"), None), all),
            ("no longer published", (Some("id"), None), (Some("id"), all), None),
            ("filtered since", (Some("id"), Some(("", "id"))), (Some("id"), all), Some(("", "id"))),
            ("a new column", (Some("id a b"), Some(("id b", ""))), (Some("id a"), all), Some(("id", ""))),
            ("only new columns", (Some("id b"), Some(("b", ""))), (Some("id"), all), None),
            ("a filter on a new column", (Some("id b"), Some(("", "b"))), (Some("id"), all), None),
            (
                "a renamed column",
                (Some("key a"), Some(("key a", ""))),
                (Some("id a"), Some(("id a", ""))),
                Some(("id a", "")),
            ),
        ] {
            let own = publication(target.1);
            let fitted = publication(live.1).fitted(Some(&own), &database(target.0), &database(live.0));
            assert_eq!(fitted, publication(expected), "{why}");
        }
    }
}
