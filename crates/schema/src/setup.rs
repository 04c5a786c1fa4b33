//! Where a channel's migrations put their objects, and where their tool keeps its history.

use crate::{Action, Layout, Migration};

/// A channel's layout with its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    pub layout: Layout,
    /// Schema names. Empty: PostgreSQL's default.
    search_path: Vec<String>,
    /// Schema and name, if they are not the tool's defaults.
    history: Option<(String, String)>,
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
        }
    }

    /// The history table with its schema, as SQL. `None` for a layout without one.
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

    /// The statement that gives a session the channel's `search_path`, if it has one.
    pub fn set_search_path(&self) -> Option<String> {
        let names: Vec<String> = self.search_path.iter().map(|name| quoted(name)).collect();
        (!names.is_empty()).then(|| format!("SET search_path = {}", names.join(", ")))
    }

    /// The statements that create the schemas of the `search_path`, unless they exist.
    pub fn create_schemas(&self) -> Option<String> {
        let statements: Vec<String> = self
            .search_path
            .iter()
            .filter_map(|name| create_schema(name))
            .collect();
        (!statements.is_empty()).then(|| statements.join("; "))
    }

    /// Lets a file's own `CREATE SCHEMA` fail for a schema that Reeve has created before it.
    pub fn allow_existing_schemas(&self, migration: &mut Migration) {
        let history = self.history_names().map(|(schema, _)| schema);
        let created = self.search_path.iter().map(String::as_str).chain(history);
        let created: Vec<&str> = created.filter(|name| *name != "public").collect();
        if created.is_empty() {
            return;
        }
        for statement in &mut migration.up.statements {
            if statement
                .created_schema()
                .is_some_and(|name| created.contains(&name.as_str()))
            {
                statement.action = Action::Optional;
            }
        }
    }
}

/// `None` for `public`, which every database has.
pub(crate) fn create_schema(name: &str) -> Option<String> {
    (name != "public").then(|| format!("CREATE SCHEMA IF NOT EXISTS {}", quoted(name)))
}

pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
