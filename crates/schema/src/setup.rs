//! A channel's settings: the schemas that its migrations use, the privileges on their objects, and the history table.

use std::collections::BTreeSet;

use crate::roles::RoleMap;
use crate::{Action, Layout, Migration, Script, Statement};

/// A channel's layout with its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    pub layout: Layout,
    /// Schema names. If the list is empty, PostgreSQL's default `search_path` applies.
    search_path: Vec<String>,
    /// The history table's schema and name, if they are not the tool's defaults.
    history: Option<(String, String)>,
    /// The schemas of the channel's additional histories. An additional history is a further migration folder with its
    /// own schema and history table (`--history SCHEMA=DIR`).
    pub histories: BTreeSet<String>,
    pub roles: RoleMap,
    /// `None` if the operator has made no choice, which means automatic grants.
    pub grants: Option<Grants>,
    /// If this is `None`, Reeve refuses a table that has row-level security but no policy for the application.
    pub without_policies: Option<WithoutPolicies>,
    /// Name patterns for the tables whose reads and writes are audited. `None` means that the patterns are unknown,
    /// and leaves the database's audit settings unchanged.
    pub audited_tables: Option<Vec<String>>,
}

/// Which privileges the application has on a new object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grants {
    Automatic,
    /// The application has only the privileges that a migration file grants.
    Stated,
}

/// The application's access to a table that has row-level security but no policy for the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutPolicies {
    Allow,
    Deny,
}

impl From<Layout> for Setup {
    fn from(layout: Layout) -> Setup {
        Setup::new(layout, Vec::new(), "")
    }
}

impl Setup {
    /// `history_table` is `SCHEMA.NAME` without quotes, or empty for the tool's default.
    pub fn new(layout: Layout, search_path: Vec<String>, history_table: &str) -> Setup {
        let history = history_table.split_once('.');
        Setup {
            layout,
            search_path,
            history: history.map(|(schema, name)| (schema.to_owned(), name.to_owned())),
            histories: BTreeSet::new(),
            roles: RoleMap::default(),
            grants: None,
            without_policies: None,
            audited_tables: None,
        }
    }

    /// The setup of the additional history in `schema`. If `schema` is `None`, returns the setup of the main history.
    pub fn of_history(&self, schema: Option<&String>) -> Setup {
        let mut own = Setup { histories: BTreeSet::new(), ..self.clone() };
        if let Some(schema) = schema {
            own.history = self.history_names().map(|(_, table)| (schema.clone(), table.to_owned()));
            if own.search_path.is_empty() {
                own.search_path.push("public".to_owned());
            }
            own.search_path.insert(0, schema.clone());
        }
        own
    }

    /// The main history and the additional ones, each with its setup.
    pub fn each_history(&self) -> impl Iterator<Item = (Option<&String>, Setup)> {
        [None]
            .into_iter()
            .chain(self.histories.iter().map(Some))
            .map(|schema| (schema, self.of_history(schema)))
    }

    /// The qualified names of all history tables, as SQL.
    pub fn history_tables(&self) -> Vec<String> {
        self.each_history().filter_map(|(_, own)| own.history_table()).collect()
    }

    /// If `script` belongs to the additional history in `schema`, prepends a `SET search_path` so that the script runs
    /// in that schema.
    pub fn enter_history(&self, schema: Option<&String>, script: &mut Script) {
        if let Some(sql) = schema.and_then(|_| self.of_history(schema).set_search_path()) {
            script.statements.insert(0, Statement::execute(1, &sql));
        }
    }

    /// The schema in which the agent creates an extension if `CREATE EXTENSION` does not name a schema.
    pub fn extension_schema(&self) -> &str {
        let first = self.search_path.first().filter(|_| self.search_path.iter().all(|name| name != "public"));
        first.map_or("public", String::as_str)
    }

    /// The history table's qualified name, as SQL. `None` for a layout without a history table.
    pub fn history_table(&self) -> Option<String> {
        let default = self.layout.history_table()?;
        Some(match &self.history {
            Some((schema, name)) => format!("{}.{}", quoted(schema), quoted(name)),
            None => format!("{}.{default}", self.layout.history_schema()),
        })
    }

    /// The history table's schema and name, without quotes.
    pub fn history_names(&self) -> Option<(&str, &str)> {
        let default = (self.layout.history_schema(), self.layout.history_table()?);
        let chosen = self.history.as_ref();
        Some(chosen.map_or(default, |(schema, name)| (schema.as_str(), name.as_str())))
    }

    /// The statement that gives a session the channel's `search_path`. `None` if the channel does not set a
    /// `search_path`.
    pub fn set_search_path(&self) -> Option<String> {
        let names: Vec<String> = self.search_path.iter().map(|name| quoted(name)).collect();
        (!names.is_empty()).then(|| format!("SET search_path = {}", names.join(", ")))
    }

    /// The statements that create the schemas of the `search_path`, unless they exist.
    pub fn create_schemas(&self) -> Option<String> {
        let statements: Vec<String> =
            self.search_path.iter().chain(&self.histories).filter_map(|name| create_schema(name)).collect();
        (!statements.is_empty()).then(|| statements.join("; "))
    }

    /// Reeve creates some schemas before a file runs, so the file's own `CREATE SCHEMA` for such a schema would fail.
    /// This method marks those statements as optional, so that their failure is ignored.
    pub fn allow_existing_schemas(&self, migration: &mut Migration) {
        let history = self.history_names().map(|(schema, _)| schema);
        let created = self.search_path.iter().chain(&self.histories).map(String::as_str).chain(history);
        let created: Vec<&str> = created.filter(|name| *name != "public").collect();
        if created.is_empty() {
            return;
        }
        for statement in &mut migration.up.statements {
            if statement.created_schema().is_some_and(|name| created.contains(&name.as_str())) {
                statement.action = Action::Optional;
            }
        }
    }
}

/// The statement that creates a schema. `None` for `public`, which every database has.
pub(crate) fn create_schema(name: &str) -> Option<String> {
    (name != "public").then(|| format!("CREATE SCHEMA IF NOT EXISTS {}", quoted(name)))
}

pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
