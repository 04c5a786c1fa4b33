//! The section `channels`.

mod change;
mod rollout;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use reeve_client::v1;
use reeve_convert as convert;
use reeve_domain::schema::code_migrations;
use reeve_domain::schema::options::{GRANTS, WITHOUT_POLICIES};
use reeve_schema::{Layout, Setup};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::change::{Push, Settings};
use self::rollout::Rollout;
use crate::commands::apply::kind::{Kind, Unlisted};
use crate::commands::apply::plan::{Canary, Pair, Plan, Step};
use crate::commands::apply::values::{is_default, normalize_database_settings, normalize_name};
use crate::commands::schema;
use crate::failure::Failure;
use crate::session::Session;

/// A set of migrations that tenants follow. Removing it from the files does not delete it.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Channel {
    /// Up to 63 of a-z, 0-9 and "-".
    name: String,
    /// The migration folder, or one file written by pg_dump. Without it, the pushed files stay and nothing is rolled out.
    #[serde(skip_serializing)]
    migrations: Option<PathBuf>,
    /// A file or folder of SQL that runs once in each new tenant.
    #[serde(skip_serializing)]
    seed: Option<PathBuf>,
    /// The values of Flyway's placeholders. They are stored as plain text.
    #[serde(default, skip_serializing)]
    placeholders: BTreeMap<String, String>,
    /// The folder's layout, such as prisma. Default: the channel's, or detected for a new one.
    #[serde(default, skip_serializing_if = "is_default")]
    layout: String,
    /// Schema names, without quotes. Default: the channel keeps its own.
    #[serde(default, skip_serializing_if = "is_default")]
    search_path: Vec<String>,
    /// The migration tool's table as SCHEMA.NAME. It cannot change while the channel has tenants.
    #[serde(default, skip_serializing_if = "is_default")]
    history_table: String,
    /// Allows large objects. That cannot be turned off again.
    #[serde(skip_serializing_if = "Option::is_none")]
    large_objects: Option<bool>,
    #[serde(default, skip_serializing_if = "is_default")]
    options: Options,
    /// How the existing tenants get new migrations.
    #[serde(skip_serializing)]
    rollout: Option<Rollout>,
    /// Has only default values unless the channel is pushed.
    #[serde(skip)]
    stored: v1::SchemaChannel,
}

/// How the channel's files are run and checked.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ChannelOptions")]
struct Options {
    /// Role names of the files, each with the tenant's role that it stands for: application, reader, owner or none.
    #[serde(default, skip_serializing_if = "is_default")]
    roles: BTreeMap<String, String>,
    /// With "stated", the application has only the privileges that the files grant.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("enum" = GRANTS))]
    grants: String,
    /// What the application sees of a table that has row-level security but no policy. Default: the migration fails.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("enum" = WITHOUT_POLICIES))]
    tables_without_policies: String,
    /// A file of SQL that runs once in each new database, before the first version.
    #[serde(skip_serializing)]
    bootstrap: Option<PathBuf>,
    /// New tenants get a version only after its rollout, even if the channel has no tenants.
    #[serde(default, skip_serializing_if = "is_default")]
    hold_until_rollout: bool,
    /// New tenants get a version as soon as it is pushed.
    #[serde(default, skip_serializing_if = "is_default")]
    new_tenants_at_once: bool,
    /// Objects that drift checks leave out, such as "table public.tmp_*".
    #[serde(default, skip_serializing_if = "is_default")]
    drift_ignore: Vec<String>,
    /// PostgreSQL settings of the tenants' databases, such as intervalstyle.
    #[serde(default, skip_serializing_if = "is_default")]
    database_settings: BTreeMap<String, String>,
    /// Tables whose reads and writes are audited, such as "clinical.*". The servers need pgaudit.
    #[serde(default, skip_serializing_if = "is_default")]
    audited_tables: Vec<String>,
}

impl Kind for Channel {
    const KEY: &'static str = "channels";
    const NOUN: &'static str = "channel";
    const UNLISTED: Unlisted = Unlisted::NeverDrift;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn normalize(&mut self, folder: &Path) -> Result<(), String> {
        normalize_name("name", &mut self.name)?;
        if !self.layout.is_empty() && self.layout != code_migrations::LAYOUT {
            let layout = self.layout.parse::<Layout>().map_err(|why| format!("layout: {why}"))?;
            self.layout = layout.name().to_owned();
        }
        let settings =
            normalize_database_settings("options.database_settings", &self.options.database_settings);
        self.options.database_settings = settings?;
        let request = v1::PushSchemaRequest {
            channel: self.name.clone(),
            // The real layout may have to be detected first.
            layout: Layout::Numbered.name().to_owned(),
            search_path: self.search_path.clone(),
            history_table: self.history_table.clone(),
            options: Some(self.options.wire()),
            ..Default::default()
        };
        convert::push_from_wire(&request).map_err(|bad| bad.to_string())?;
        self.rollout.iter_mut().try_for_each(Rollout::normalize)?;

        let of_folder = [
            ("seed", self.seed.is_some()),
            ("placeholders", !self.placeholders.is_empty()),
            ("options.bootstrap", self.options.bootstrap.is_some()),
            ("rollout", self.rollout.is_some()),
        ];
        if let Some((field, _)) =
            of_folder.iter().find(|(_, is_given)| *is_given && self.migrations.is_none())
        {
            return Err(format!("{field}: has no effect without `migrations`"));
        }
        for (field, path) in [
            ("migrations", &mut self.migrations),
            ("seed", &mut self.seed),
            ("options.bootstrap", &mut self.options.bootstrap),
        ] {
            if let Some(path) = path {
                *path = folder.join(&*path);
                path.metadata()
                    .map_err(|why| format!("{field}: {} cannot be read: {why}", path.display()))?;
            }
        }
        Ok(())
    }

    async fn observe(session: &Session) -> Result<Vec<Channel>, Failure> {
        let mut channels = Vec::new();
        for summary in schema::list(session).await?.schemas {
            channels.push(match summary.pushed {
                true => Channel::of(schema::get(session, &summary.name).await?),
                false => Channel { name: summary.name, ..Channel::default() },
            });
        }
        Ok(channels)
    }

    fn plan(pairs: &[Pair<'_, Channel>], _: &[Channel], plan: &mut Plan) {
        for pair in pairs {
            match step(pair) {
                Ok(step) => plan.add(step),
                Err(why) => plan.refuse(pair, why),
            }
            let Some(rollout) = &pair.wanted.rollout else {
                continue;
            };
            for region in &rollout.regions {
                if plan.lacks("regions", region) {
                    plan.refuse(pair, format!("rollout.regions: there is no region {region}"));
                }
            }
            plan.canaries.extend(rollout.canary_tenants.iter().map(|tenant| Canary {
                position: pair.position.clone(),
                channel: pair.wanted.name.clone(),
                tenant: tenant.clone(),
            }));
        }
    }
}

fn step(pair: &Pair<'_, Channel>) -> Result<Step, String> {
    let current = pair.current.cloned().unwrap_or_default();
    if pair.wanted.large_objects == Some(false) && current.large_objects.is_some() {
        return Err("large_objects cannot be turned off; push the files to a new channel".to_owned());
    }
    let wanted = pair.wanted.with_kept_fields(&current);
    let pair = Pair { position: pair.position, wanted: &wanted, current: pair.current };
    if let Some(dir) = &wanted.migrations {
        return Ok(Step { is_probe: true, ..pair.step(Push::new(dir, &wanted, pair.current)) });
    }
    let step = pair.step(Settings::new(&wanted, &current));
    // The files are checked against the roles and grants, and the layout decides how they are read.
    let needs_files = wanted.layout != current.layout
        || wanted.options.roles != current.options.roles
        || wanted.options.grants != current.options.grants;
    match step.differences.is_empty() {
        false if current.layout.is_empty() => {
            Err("it has not been pushed, so it needs `migrations`".to_owned())
        }
        false if needs_files => {
            Err("a change of layout, options.roles or options.grants needs `migrations`".to_owned())
        }
        _ => Ok(step),
    }
}

impl Channel {
    fn of(stored: v1::SchemaChannel) -> Channel {
        Channel {
            name: stored.name.clone(),
            layout: stored.layout.clone(),
            search_path: stored.search_path.clone(),
            history_table: stored.history_table.clone(),
            large_objects: stored.large_objects.then_some(true),
            options: Options::of(stored.options.clone().unwrap_or_default()),
            stored,
            ..Channel::default()
        }
    }

    /// Fills in the omitted fields that a push cannot return to their defaults.
    fn with_kept_fields(&self, current: &Channel) -> Channel {
        let mut wanted = self.clone();
        if wanted.layout.is_empty() {
            wanted.layout.clone_from(&current.layout);
        }
        if wanted.search_path.is_empty() {
            wanted.search_path.clone_from(&current.search_path);
        }
        // The registry stores no name for the tool's default table.
        let is_same_table = wanted.layout.parse::<Layout>().is_ok_and(|layout| {
            let [one, other] =
                [self, current].map(|channel| Setup::new(layout, Vec::new(), &channel.history_table));
            one.history_names() == other.history_names()
        });
        if wanted.history_table.is_empty() || is_same_table {
            wanted.history_table.clone_from(&current.history_table);
        }
        wanted.large_objects =
            wanted.large_objects.filter(|is_allowed| *is_allowed).or(current.large_objects);
        wanted
    }
}

impl Options {
    fn of(wire: v1::ChannelOptions) -> Options {
        Options {
            roles: wire.roles.into_iter().collect(),
            grants: wire.grants,
            tables_without_policies: wire.tables_without_policies,
            bootstrap: None,
            hold_until_rollout: wire.hold_until_rollout,
            new_tenants_at_once: wire.new_tenants_at_once,
            drift_ignore: wire.drift_ignore,
            database_settings: wire.database_settings.into_iter().collect(),
            audited_tables: wire.audited_tables,
        }
    }

    fn wire(&self) -> v1::ChannelOptions {
        v1::ChannelOptions {
            roles: self.roles.clone().into_iter().collect(),
            grants: self.grants.clone(),
            tables_without_policies: self.tables_without_policies.clone(),
            bootstrap: None,
            hold_until_rollout: self.hold_until_rollout,
            new_tenants_at_once: self.new_tenants_at_once,
            drift_ignore: self.drift_ignore.clone(),
            database_settings: self.database_settings.clone().into_iter().collect(),
            audited_tables: self.audited_tables.clone(),
        }
    }

    /// The options that an existing tenant gets with its next migration.
    fn applied(&self) -> Options {
        Options {
            bootstrap: None,
            hold_until_rollout: false,
            new_tenants_at_once: false,
            drift_ignore: Vec::new(),
            ..self.clone()
        }
    }
}
