//! Output of the `reeve schema` commands.

use std::collections::BTreeMap;

use reeve_client::v1;
use serde::Serialize;

use super::history::{Report, describe_baseline};
use super::trial::Check;
use super::warnings::Warning;
use crate::output::{Freshness, Page, Show, bytes, col, cut, lines, pairs, table, time, to_the_second, wide};

/// The table lists at most this many added versions by name. The JSON output has all of them.
const NAMED_MAX: usize = 5;

/// A channel without its files.
#[derive(Debug, Serialize)]
pub struct Summary {
    name: String,
    /// "pushed", or "folder" if the channel exists only as a folder on agents.
    source: &'static str,
    layout: String,
    newest_version: u32,
    newest_version_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_tenant_version: Option<u32>,
    repeatables: u32,
    seeds: u32,
    tenants: u32,
    folder_agents: Vec<String>,
    revision: u64,
    push_time: String,
    pushed_by: String,
}

impl From<v1::SchemaSummary> for Summary {
    fn from(wire: v1::SchemaSummary) -> Summary {
        Summary {
            name: wire.name,
            source: if wire.pushed { "pushed" } else { "folder" },
            layout: wire.layout,
            newest_version: wire.newest_version,
            newest_version_name: wire.newest_version_name,
            new_tenant_version: wire.new_tenant_version,
            repeatables: wire.repeatable_count,
            seeds: wire.seed_count,
            tenants: wire.tenant_count,
            folder_agents: wire.folder_agents,
            revision: wire.revision,
            push_time: time(wire.push_time),
            pushed_by: wire.pushed_by,
        }
    }
}

/// The result of `schema ls`.
#[derive(Debug, Serialize)]
pub struct Channels {
    pub schemas: Vec<Summary>,
    pub freshness: Freshness,
}

impl Show for Channels {
    fn lines(&self) -> Vec<String> {
        lines(&self.schemas)
    }

    fn names(&self) -> Vec<String> {
        self.schemas.iter().map(|schema| schema.name.clone()).collect()
    }

    fn page(&self) -> Page {
        let head = [
            col("CHANNEL"),
            col("SOURCE"),
            col("LAYOUT"),
            col("VERSIONS"),
            cut("NEWEST"),
            col("TENANTS"),
            cut("PUSHED"),
            wide("PUSHED BY"),
            wide("FOLDER ON"),
        ];
        let row = |schema: &Summary| {
            vec![
                schema.name.clone(),
                schema.source.to_owned(),
                schema.layout.clone(),
                schema.newest_version.to_string(),
                schema.newest_version_name.clone(),
                schema.tenants.to_string(),
                to_the_second(&schema.push_time),
                schema.pushed_by.clone(),
                schema.folder_agents.join(","),
            ]
        };
        table(head, self.schemas.iter().map(row))
            .or("no schema channels; create one with `reeve schema push CHANNEL DIR`")
    }
}

/// The result of `schema push`.
#[derive(Debug, Serialize)]
pub struct PushResult {
    #[serde(flatten)]
    schema: Summary,
    pub changed: bool,
    added_versions: Vec<String>,
    pub out_of_order_versions: Vec<String>,
    replaced_versions: u32,
    #[serde(flatten)]
    pub(super) history: Report,
    updated_down_scripts: u32,
    repeatables_changed: bool,
    seeds_changed: bool,
    /// The size after compression.
    upload_bytes: u64,
    #[serde(flatten)]
    check: Check,
    warnings: Vec<Warning>,
    #[serde(skip)]
    dry_run: bool,
}

impl PushResult {
    pub(super) fn new(
        wire: v1::PushSchemaResponse,
        check: Check,
        warnings: Vec<Warning>,
        upload_bytes: u64,
        dry_run: bool,
    ) -> PushResult {
        let out_of_order = wire.added_versions.iter().take(wire.out_of_order_count as usize);
        PushResult {
            schema: wire.schema.unwrap_or_default().into(),
            changed: wire.changed,
            out_of_order_versions: out_of_order.cloned().collect(),
            added_versions: wire.added_versions,
            replaced_versions: wire.replaced_count,
            history: Report::default(),
            updated_down_scripts: wire.down_script_count,
            repeatables_changed: wire.repeatables_changed,
            seeds_changed: wire.seeds_changed,
            upload_bytes,
            check,
            warnings,
            dry_run,
        }
    }
}

impl Show for PushResult {
    fn page(&self) -> Page {
        let schema = &self.schema;
        let added = match self.added_versions.as_slice() {
            all @ [first, .., last] if all.len() > NAMED_MAX => {
                format!("{} versions, {first} to {last}", all.len())
            }
            short_list => short_list.join(", "),
        };
        let unless_zero = |count: u64, text: String| if count > 0 { text } else { String::new() };
        let list = |count: u32, changed: bool| match changed {
            true => format!("{count} (updated)"),
            false => unless_zero(count.into(), count.to_string()),
        };
        let (replaced, down_scripts) = (self.replaced_versions, self.updated_down_scripts);
        let details = pairs([
            ("layout", schema.layout.clone()),
            ("versions", schema.newest_version.to_string()),
            ("newest", schema.newest_version_name.clone()),
            ("added", added),
            ("repaired", self.history.repaired_versions.join(", ")),
            ("baseline", describe_baseline(self.history.baseline.as_ref(), &self.history.baseline_versions)),
            ("replaced", unless_zero(replaced.into(), replaced.to_string())),
            ("down scripts", unless_zero(down_scripts.into(), format!("{down_scripts} updated"))),
            ("repeatables", list(schema.repeatables, self.repeatables_changed)),
            ("seeds", list(schema.seeds, self.seeds_changed)),
            ("upload", unless_zero(self.upload_bytes, bytes(self.upload_bytes))),
            ("check", self.check.check_detail.clone()),
            (
                "new tenants",
                held_at(schema.new_tenant_version.filter(|version| *version < schema.newest_version)),
            ),
        ]);
        match (self.dry_run, self.changed) {
            (true, _) => details,
            (false, true)
                if schema.tenants > 0 && (!self.added_versions.is_empty() || self.repeatables_changed) =>
            {
                let next = format!("To migrate existing tenants, run `reeve rollout start {}`.", schema.name);
                details.under(format!("pushed {}", schema.name)).and(next)
            }
            (false, true) => details.under(format!("pushed {}", schema.name)),
            (false, false) => details.under(format!("{} is up to date; nothing was changed", schema.name)),
        }
    }
}

/// One migration of a channel.
#[derive(Debug, Serialize)]
pub struct Entry {
    /// "version", "baseline", "repeatable", "callback", "seed" or "bootstrap".
    kind: &'static str,
    /// Set only if `kind` is "version".
    pub number: Option<u32>,
    pub name: String,
    path: String,
    checksum: String,
    size_bytes: u64,
    has_down: bool,
}

impl Entry {
    /// A channel's migrations in the order in which they are applied.
    pub fn all(schema: &v1::SchemaChannel) -> impl Iterator<Item = (Entry, &v1::SchemaMigration)> {
        let versions = (1..).zip(&schema.versions).map(|(number, one)| ("version", Some(number), one));
        let repeatables =
            schema.repeatables.iter().map(|one| match reeve_schema::callbacks::phase(&one.name) {
                Some(_) => ("callback", None, one),
                None => ("repeatable", None, one),
            });
        let seeds = schema.seeds.iter().map(|one| ("seed", None, one));
        let baseline = schema.baseline.iter().map(|one| ("baseline", None, one));
        versions
            .chain(baseline)
            .chain(repeatables)
            .chain(seeds)
            .chain(
                schema
                    .options
                    .iter()
                    .flat_map(|options| &options.bootstrap)
                    .map(|one| ("bootstrap", None, one)),
            )
            .map(|(kind, number, migration)| {
                let file = migration.file.clone().unwrap_or_default();
                let entry = Entry {
                    kind,
                    number,
                    name: migration.name.clone(),
                    path: file.path,
                    checksum: file.checksum,
                    size_bytes: file.size_bytes,
                    has_down: migration.has_down,
                };
                (entry, migration)
            })
    }
}

/// The result of `schema show CHANNEL`.
#[derive(Debug, Serialize)]
pub struct Channel {
    name: String,
    layout: String,
    revision: u64,
    push_time: String,
    pushed_by: String,
    migrations: Vec<Entry>,
    #[serde(flatten)]
    history: Report,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    large_objects: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    search_path: Vec<String>,
    /// Omitted if the channel uses the migration tool's default table.
    #[serde(skip_serializing_if = "String::is_empty")]
    history_table: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_tenant_limit: Option<u32>,
    #[serde(flatten)]
    options: Option<Options>,
}

#[derive(Clone, Debug, Default, Serialize)]
struct Options {
    roles: BTreeMap<String, String>,
    grants: String,
    tables_without_policies: String,
    hold_until_rollout: bool,
    new_tenants_at_once: bool,
    drift_ignore: Vec<String>,
    audited_tables: Vec<String>,
    database_settings: BTreeMap<String, String>,
}

fn held_at(version: Option<u32>) -> String {
    version
        .map(|version| format!("get version {version} until a later version has been rolled out"))
        .unwrap_or_default()
}

impl From<&v1::SchemaChannel> for Channel {
    fn from(wire: &v1::SchemaChannel) -> Channel {
        let mut repaired_versions: Vec<String> =
            wire.former_texts.iter().map(|text| text.version_name.clone()).collect();
        repaired_versions.dedup();
        Channel {
            history: Report {
                repaired_versions,
                baseline: wire.baseline.as_ref().map(|baseline| baseline.name.clone()),
                baseline_versions: wire.baseline_versions.clone(),
            },
            name: wire.name.clone(),
            layout: wire.layout.clone(),
            revision: wire.revision,
            push_time: time(wire.push_time),
            pushed_by: wire.pushed_by.clone(),
            large_objects: wire.large_objects,
            search_path: wire.search_path.clone(),
            history_table: wire.history_table.clone(),
            new_tenant_limit: wire.new_tenant_limit,
            options: wire.options.clone().map(|wire| Options {
                roles: wire.roles.into_iter().collect(),
                grants: wire.grants,
                tables_without_policies: wire.tables_without_policies,
                hold_until_rollout: wire.hold_until_rollout,
                new_tenants_at_once: wire.new_tenants_at_once,
                drift_ignore: wire.drift_ignore,
                audited_tables: wire.audited_tables,
                database_settings: wire.database_settings.into_iter().collect(),
            }),
            migrations: Entry::all(wire).map(|(entry, _)| entry).collect(),
        }
    }
}

impl Show for Channel {
    fn lines(&self) -> Vec<String> {
        lines(&self.migrations)
    }

    fn page(&self) -> Page {
        let head = [col("VERSION"), col("NAME"), col("SIZE"), col("DOWN"), wide("FILE"), wide("CHECKSUM")];
        let row = |entry: &Entry| {
            vec![
                entry.number.map_or(entry.kind.to_owned(), |number| number.to_string()),
                entry.name.clone(),
                bytes(entry.size_bytes),
                if entry.has_down { "yes" } else { "no" }.to_owned(),
                entry.path.clone(),
                entry.checksum.clone(),
            ]
        };
        let options = self.options.clone().unwrap_or_default();
        let list = |map: &BTreeMap<String, String>| {
            map.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
        };
        let new_tenants = match self.new_tenant_limit {
            None if options.hold_until_rollout => "get a pushed version only after its rollout".to_owned(),
            None if options.new_tenants_at_once => "get a pushed version at once".to_owned(),
            limit => held_at(limit),
        };
        pairs([
            ("channel", self.name.clone()),
            ("layout", self.layout.clone()),
            ("search path", self.search_path.join(", ")),
            ("history table", self.history_table.clone()),
            ("roles", list(&options.roles)),
            ("grants", options.grants),
            ("without policies", options.tables_without_policies),
            ("settings", list(&options.database_settings)),
            ("drift ignores", options.drift_ignore.join(", ")),
            ("audited tables", options.audited_tables.join(", ")),
            ("new tenants", new_tenants),
            ("baseline", describe_baseline(self.history.baseline.as_ref(), &self.history.baseline_versions)),
            ("repaired", self.history.repaired_versions.join(", ")),
            ("large objects", if self.large_objects { "allowed" } else { "" }.to_owned()),
            ("pushed", to_the_second(&self.push_time)),
            ("by", self.pushed_by.clone()),
        ])
        .and(table(head, self.migrations.iter().map(row)))
    }
}

/// The result of `schema show CHANNEL VERSION`.
#[derive(Debug, Serialize)]
pub struct Source {
    pub channel: String,
    #[serde(flatten)]
    pub entry: Entry,
    pub sql: String,
    /// Set when the down script is a file of its own.
    pub down_sql: Option<String>,
}

impl Show for Source {
    fn page(&self) -> Page {
        Page::from(self.sql.clone())
    }
}

/// The result of `schema delete`.
#[derive(Debug, Serialize)]
pub struct Deleted {
    pub deleted: String,
}

impl Show for Deleted {
    fn page(&self) -> Page {
        format!("deleted channel {}", self.deleted).into()
    }
}
