//! The flags of `reeve schema push` that replace a migration tool's own configuration.

use std::path::PathBuf;

use clap::Args;
use reeve_client::v1;
use reeve_domain::consequence::{Consequence, Kind, some_names};
use reeve_schema::{Layout, Options, Setup};

use super::declared::Declared;
use crate::failure::Failure;

/// A placeholder whose name ends in one of these is taken for a secret.
const SECRET_ENDINGS: [&str; 7] = ["password", "passwd", "pwd", "secret", "token", "apikey", "privatekey"];

#[derive(Debug, Default, Args)]
pub(super) struct ToolArgs {
    /// The search_path for migrations and applications
    ///
    /// Schemas that do not exist are created. Later pushes keep this setting.
    #[arg(long, value_delimiter = ',', value_name = "SCHEMAS")]
    search_path: Vec<String>,
    /// The migration tool's default schema
    ///
    /// This schema comes first in the search_path, and holds the history table. Later pushes keep this setting.
    #[arg(long, value_name = "SCHEMA")]
    default_schema: Option<String>,
    /// The migration tool's history table, if it differs from the tool's default
    ///
    /// Later pushes keep this setting.
    #[arg(long, value_name = "[SCHEMA.]NAME")]
    history_table: Option<String>,
    /// An additional migration folder with its own schema and history table
    ///
    /// The folder must be for the same tool as the main folder. Its migrations run before those of the main folder.
    /// May be repeated.
    #[arg(long = "history", value_parser = history, value_name = "SCHEMA=DIR")]
    histories: Vec<(String, PathBuf)>,
    /// Flyway: an additional folder of migrations; may be repeated
    #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    location: Vec<PathBuf>,
    /// Flyway: the value of a placeholder; may be repeated
    ///
    /// The value is stored in the registry as plain text.
    #[arg(long, value_parser = placeholder, value_name = "NAME=VALUE")]
    placeholder: Vec<(String, String)>,
    /// Flyway: treat anything that looks like a placeholder as plain text
    #[arg(long, conflicts_with = "placeholder")]
    no_placeholders: bool,
}

/// Normalizes a name as `SET search_path` does: to lower case, unless it is in double quotes.
pub(super) fn sql_name(text: &str) -> String {
    let quoted = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    quoted.map_or(text.to_ascii_lowercase(), str::to_owned)
}

fn history(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (schema, dir) = text.split_once('=').ok_or("write a history as SCHEMA=DIR")?;
    reeve_domain::schema::settings::check_schema(schema)?;
    Ok((schema.to_owned(), dir.into()))
}

fn placeholder(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|_| !text.contains(['\n', '\r']));
    let (name, value) = pair.ok_or("write a placeholder as NAME=VALUE, on one line")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

impl ToolArgs {
    pub(super) fn declared(from: &Declared) -> ToolArgs {
        ToolArgs {
            search_path: from.search_path.iter().map(|name| format!("\"{name}\"")).collect(),
            history_table: Some(from.history_table.clone()).filter(|table| !table.is_empty()),
            placeholder: from.placeholders.clone().into_iter().collect(),
            ..ToolArgs::default()
        }
    }

    fn search_path(&self) -> Vec<String> {
        self.search_path.iter().map(|name| sql_name(name)).collect()
    }

    /// The consequence of storing placeholders whose names suggest a secret.
    pub(super) fn secrets(&self) -> Option<Consequence> {
        let is_secret = |name: &str| {
            let letters = name.to_ascii_lowercase().replace(['_', '-', '.'], "");
            SECRET_ENDINGS.iter().any(|ending| letters.ends_with(ending))
        };
        let names = self.placeholder.iter().map(|(name, _)| name.as_str());
        let names = some_names(names.filter(|name| is_secret(name)));
        let text = format!(
            "all tenants get the same value of {names}, and everyone who may read the channel sees it"
        );
        (!names.is_empty()).then(|| Kind::StoredSecret.because(text))
    }

    /// The options for reading the folder. `channel` has only default values if it has never been pushed.
    pub(super) fn options(&self, channel: &v1::SchemaChannel) -> Options {
        let (schema, table) = self.history(Layout::Flyway, channel).unwrap_or_default();
        let path = self.search_path();
        let first = self.default_schema.iter().chain(&path).chain(&channel.search_path).next();
        let built_in = [
            ("flyway:defaultSchema".to_owned(), first.cloned().unwrap_or(schema)),
            ("flyway:table".to_owned(), table),
        ];
        Options {
            locations: self.location.clone(),
            histories: self.histories.clone(),
            placeholders: built_in.into_iter().chain(self.placeholder.clone()).collect(),
            no_placeholders: self.no_placeholders,
            ..Options::default()
        }
    }

    /// The `search_path` and the history table for the request. An empty value keeps the channel's setting.
    pub(super) fn settings(
        &self,
        layout: Layout,
        channel: &v1::SchemaChannel,
    ) -> Result<(Vec<String>, String), Failure> {
        if layout != Layout::Flyway && (self.no_placeholders || !self.placeholder.is_empty()) {
            let failure =
                Failure::usage(format!("only Flyway has placeholders, and the layout is {layout}"), "");
            return Err(failure.fix("leave out the flag, or pass --layout flyway"));
        }
        let history = self.history(layout, channel);
        if let Some((main, _)) = &history
            && self.histories.iter().any(|(schema, _)| schema == main)
        {
            return Err(Failure::usage(
                format!("schema {main} already holds the history table of the main folder"),
                "",
            )
            .fix("give each history a schema of its own"));
        }
        if history.is_none() && self.history_table.is_some() {
            let failure = Failure::usage(format!("the {layout} layout has no history table"), "");
            return Err(failure.fix("leave out --history-table, or name the tool with --layout"));
        }
        let current = Setup::new(layout, Vec::new(), &channel.history_table);
        let moved = history
            .filter(|(schema, name)| current.history_names() != Some((schema.as_str(), name.as_str())));

        let mut path = self.search_path();
        if path.iter().any(|name| name == "$user") {
            let failure = Failure::usage(
                "the search_path cannot have $user",
                "$user means the role's name, and each tenant's roles have different names",
            );
            return Err(failure.fix("name the schema itself"));
        }
        if path.is_empty() && layout == Layout::Supabase && channel.search_path.is_empty() {
            path = vec!["public".to_owned(), "extensions".to_owned()];
        }
        if let Some(first) = &self.default_schema {
            if path.is_empty() {
                path = channel.search_path.clone();
            }
            if path.is_empty() {
                path.push("public".to_owned());
            }
            path.retain(|name| name != first);
            path.insert(0, first.clone());
        }
        Ok((path, moved.map(|(schema, name)| format!("{schema}.{name}")).unwrap_or_default()))
    }

    /// The history table's schema and name after the push.
    fn history(&self, layout: Layout, channel: &v1::SchemaChannel) -> Option<(String, String)> {
        let current = Setup::new(layout, Vec::new(), &channel.history_table);
        let (schema, name) = current.history_names()?;
        // Drizzle and Supabase keep their history table in a dedicated schema, so `--default-schema` does not move it.
        let default_schema = self.default_schema.as_deref().filter(|_| layout.history_schema() == "public");
        let given = self.history_table.as_deref();
        let (schema, name) = given
            .and_then(|table| table.split_once('.'))
            .unwrap_or((default_schema.unwrap_or(schema), given.unwrap_or(name)));
        Some((schema.to_owned(), name.to_owned()))
    }
}
