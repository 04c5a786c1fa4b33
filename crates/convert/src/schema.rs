//! Converts schema channels and push requests between their protobuf types and their domain types.

use reeve_domain::State;
use reeve_domain::schema::migration::versions;
use reeve_domain::schema::options::{self, Options};
use reeve_domain::schema::settings::{self, Settings};
use reeve_domain::schema::{Baseline, Channel, ChunkHash, File, Migration, Push};
use reeve_domain::tenant::database_settings;
use reeve_domain::values::Name;

use crate::{BadField, line, time};
use reeve_proto::v1;

const LAYOUT_BYTES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 255;
const ROLE_BYTES_MAX: usize = 63;
const PATH_BYTES_MAX: usize = 1024;
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The maximum number of agents that a summary lists.
const AGENTS_MAX: usize = 16;

/// Converts a pushed channel, including its list of files.
pub fn schema_channel(name: &Name, from: &Channel) -> v1::SchemaChannel {
    let list = |migrations: &[Migration]| migrations.iter().map(migration).collect();
    let former_texts = from.former_checksums.iter().flat_map(|(version, checksums)| {
        checksums
            .iter()
            .map(move |checksum| v1::FormerText { version_name: version.clone(), checksum: checksum.clone() })
    });
    let baseline = from.baseline.as_ref();
    v1::SchemaChannel {
        baseline: baseline.map(|baseline| migration(&baseline.migration)),
        baseline_versions: baseline.map_or_else(Vec::new, |baseline| baseline.stands_for.clone()),
        former_texts: former_texts.collect(),
        name: name.to_string(),
        layout: from.layout.clone(),
        revision: from.revision.0,
        versions: list(&from.versions),
        repeatables: list(&from.repeatables),
        seeds: list(&from.seeds),
        push_time: Some(time::timestamp(from.pushed_at)),
        pushed_by: from.pushed_by.clone(),
        large_objects: from.large_objects,
        search_path: from.settings.search_path.clone(),
        history_table: from.settings.history_table.clone(),
        options: from.options().map(options_to_wire),
        new_tenant_limit: from.new_tenant_limit,
        trial_adds_after: from.trial_adds_after,
        earlier_files: from
            .earlier_files
            .iter()
            .map(|files| v1::EarlierFiles {
                version: files.version,
                repeatables: list(&files.repeatables),
                seeds: list(&files.seeds),
            })
            .collect(),
    }
}

/// Summarizes a channel, without its list of files. This works for a channel that was pushed to the registry, and for
/// a channel that exists only as a folder on agents.
pub fn schema_summary(state: &State, name: &Name, tenant_count: u32) -> v1::SchemaSummary {
    let members = state.groups.values().flat_map(|group| &group.members);
    let folders: Vec<(&Name, u32)> = members
        .filter_map(|member| Some((&member.name, *member.facts.schemas.as_ref()?.folders.get(name)?)))
        .collect();
    let agents = folders.iter().take(AGENTS_MAX).map(|(agent, _)| agent.to_string());
    let summary = v1::SchemaSummary {
        name: name.to_string(),
        newest_version: folders.iter().map(|(_, newest)| *newest).max().unwrap_or(0),
        tenant_count,
        folder_agents: agents.collect(),
        ..Default::default()
    };
    let Some(channel) = state.schemas.get(name) else {
        return summary;
    };
    v1::SchemaSummary {
        pushed: true,
        new_tenant_version: Some(versions::for_new_tenants(state, name)),
        layout: channel.layout.clone(),
        newest_version: channel.versions.len() as u32,
        newest_version_name: channel.versions.last().map(|last| last.name.clone()).unwrap_or_default(),
        repeatable_count: channel.repeatables.len() as u32,
        seed_count: channel.seeds.len() as u32,
        revision: channel.revision.0,
        push_time: Some(time::timestamp(channel.pushed_at)),
        pushed_by: channel.pushed_by.clone(),
        ..summary
    }
}

/// The channels that a tenant may follow if the user names none. There is a default only if this returns one.
///
/// A channel that was not pushed counts only while no channel was.
pub fn default_channels(all: &[v1::SchemaSummary]) -> Vec<String> {
    let has_pushed = all.iter().any(|channel| channel.pushed);
    all.iter().filter(|channel| channel.pushed == has_pushed).map(|channel| channel.name.clone()).collect()
}

/// Reads a request to push migrations to a channel.
pub fn push_from_wire(wire: &v1::PushSchemaRequest) -> Result<Push, BadField> {
    let channel = Name::parse(&wire.channel).map_err(|error| BadField::new("channel", error))?;
    required_line("layout", &wire.layout, LAYOUT_BYTES_MAX)?;
    if wire.remove_seeds && !wire.seeds.is_empty() {
        return Err(BadField::new("remove_seeds", "cannot be combined with seeds; send one of them"));
    }
    let seeds = list_from_wire("seeds", &wire.seeds)?;
    Ok(Push {
        channel,
        layout: wire.layout.clone(),
        versions: list_from_wire("versions", &wire.versions)?,
        repeatables: list_from_wire("repeatables", &wire.repeatables)?,
        seeds: (wire.remove_seeds || !seeds.is_empty()).then_some(seeds),
        allow_out_of_order: wire.allow_out_of_order,
        replace: wire.replace,
        repair: names_from_wire("repair", &wire.repair)?,
        baseline: baseline_from_wire(wire)?,
        large_objects: wire.large_objects,
        settings: settings_from_wire(wire)?,
    })
}

/// Reads the dump of a template database.
pub fn template_from_wire(wire: &v1::SchemaFile) -> Result<File, BadField> {
    file_from_wire(wire).map_err(|bad| within("template", bad))
}

/// Reads a list of chunk hashes. The list must not be empty.
pub fn chunk_hashes_from_wire(field: &str, wire: &[Vec<u8>]) -> Result<Vec<ChunkHash>, BadField> {
    if wire.is_empty() {
        return Err(BadField::new(field, "is required"));
    }
    let read = |(index, bytes): (usize, &Vec<u8>)| {
        let hash = bytes.as_slice().try_into().map(ChunkHash);
        hash.map_err(|_| BadField::new(format!("{field}[{index}]"), "must be a SHA-256 of 32 bytes"))
    };
    wire.iter().enumerate().map(read).collect()
}

fn settings_from_wire(wire: &v1::PushSchemaRequest) -> Result<Settings, BadField> {
    if wire.search_path.len() > settings::SCHEMAS_MAX {
        let why = format!("may have at most {} schemas", settings::SCHEMAS_MAX);
        return Err(BadField::new("search_path", why));
    }
    for (index, name) in wire.search_path.iter().enumerate() {
        settings::check_schema(name).map_err(|why| BadField::new(format!("search_path[{index}]"), why))?;
    }
    if !wire.history_table.is_empty() {
        settings::check_table(&wire.history_table).map_err(|why| BadField::new("history_table", why))?;
    }
    Ok(Settings {
        search_path: wire.search_path.clone(),
        history_table: wire.history_table.clone(),
        options: wire
            .options
            .as_ref()
            .map(options_from_wire)
            .transpose()
            .map_err(|bad| within("options", bad))?,
    })
}

fn options_from_wire(wire: &v1::ChannelOptions) -> Result<Box<Options>, BadField> {
    let one_of = |field: &str, text: &str, choices: &[&str]| match choices.contains(&text) {
        true => Ok(()),
        false => Err(BadField::new(field, format!("must be one of {}", choices.join(", ")))),
    };
    for (field, count, max) in [
        ("roles", wire.roles.len(), options::ROLES_MAX),
        ("drift_ignore", wire.drift_ignore.len(), options::DRIFT_IGNORE_MAX),
        ("audited_tables", wire.audited_tables.len(), options::AUDITED_TABLES_MAX),
    ] {
        if count > max {
            return Err(BadField::new(field, format!("has {count}; at most {max} are allowed")));
        }
    }
    for (name, role) in &wire.roles {
        required_line("roles", name, ROLE_BYTES_MAX)?;
        one_of("roles", role, &options::ROLES)?;
        if ["public", "none"].contains(&name.as_str()) || name.starts_with("pg_") {
            return Err(BadField::new("roles", "has a name that PostgreSQL reserves; leave it out"));
        }
    }
    for (field, text, choices) in [
        ("grants", &wire.grants, options::GRANTS),
        ("tables_without_policies", &wire.tables_without_policies, options::WITHOUT_POLICIES),
    ] {
        if !text.is_empty() {
            one_of(field, text, &choices)?;
        }
    }
    let setting = |(name, value): (&String, &String)| match database_settings::check(name, value) {
        Ok(name) if name == "search_path" => {
            Err(BadField::new("database_settings", "must not contain search_path; use --search-path"))
        }
        Ok(name) => Ok((name, value.clone())),
        Err(error) => Err(BadField::new("database_settings", error)),
    };
    let bootstrap = wire.bootstrap.as_ref().map(migration_from_wire).transpose();
    Ok(Box::new(Options {
        roles: wire.roles.clone().into_iter().collect(),
        grants: wire.grants.clone(),
        tables_without_policies: wire.tables_without_policies.clone(),
        bootstrap: bootstrap.map_err(|bad| within("bootstrap", bad))?,
        hold_until_rollout: wire.hold_until_rollout,
        new_tenants_at_once: wire.new_tenants_at_once,
        drift_ignore: names_from_wire("drift_ignore", &wire.drift_ignore)?,
        audited_tables: names_from_wire("audited_tables", &wire.audited_tables)?,
        database_settings: wire.database_settings.iter().map(setting).collect::<Result<_, _>>()?,
    }))
}

fn options_to_wire(from: &Options) -> v1::ChannelOptions {
    v1::ChannelOptions {
        roles: from.roles.clone().into_iter().collect(),
        grants: from.grants.clone(),
        tables_without_policies: from.tables_without_policies.clone(),
        bootstrap: from.bootstrap.as_ref().map(migration),
        hold_until_rollout: from.hold_until_rollout,
        new_tenants_at_once: from.new_tenants_at_once,
        drift_ignore: from.drift_ignore.clone(),
        audited_tables: from.audited_tables.clone(),
        database_settings: from.database_settings.clone().into_iter().collect(),
    }
}

fn migration(from: &Migration) -> v1::SchemaMigration {
    v1::SchemaMigration {
        name: from.name.clone(),
        file: Some(file(&from.file)),
        down_file: from.down_file.as_ref().map(file),
        has_down: from.has_down,
    }
}

fn file(from: &File) -> v1::SchemaFile {
    v1::SchemaFile {
        path: from.path.clone(),
        checksum: from.checksum.clone(),
        size_bytes: from.size_bytes,
        chunk_hashes: from.chunks.iter().map(|hash| hash.0.to_vec()).collect(),
    }
}

fn baseline_from_wire(wire: &v1::PushSchemaRequest) -> Result<Option<Baseline>, BadField> {
    let stands_for = names_from_wire("baseline_versions", &wire.baseline_versions)?;
    match &wire.baseline {
        Some(baseline) => Ok(Some(Baseline {
            migration: migration_from_wire(baseline).map_err(|bad| within("baseline", bad))?,
            stands_for,
        })),
        None if stands_for.is_empty() => Ok(None),
        None => Err(BadField::new("baseline", "is required with baseline_versions")),
    }
}

fn names_from_wire(field: &str, wire: &[String]) -> Result<Vec<String>, BadField> {
    for (index, name) in wire.iter().enumerate() {
        required_line(&format!("{field}[{index}]"), name, NAME_BYTES_MAX)?;
    }
    Ok(wire.to_vec())
}

fn list_from_wire(field: &str, wire: &[v1::SchemaMigration]) -> Result<Vec<Migration>, BadField> {
    let read =
        |(index, one)| migration_from_wire(one).map_err(|bad| within(&format!("{field}[{index}]"), bad));
    wire.iter().enumerate().map(read).collect()
}

fn migration_from_wire(wire: &v1::SchemaMigration) -> Result<Migration, BadField> {
    required_line("name", &wire.name, NAME_BYTES_MAX)?;
    let file = wire.file.as_ref().ok_or_else(|| BadField::new("file", "is required"))?;
    let down_file = wire.down_file.as_ref().map(file_from_wire).transpose();
    Ok(Migration {
        name: wire.name.clone(),
        file: file_from_wire(file).map_err(|bad| within("file", bad))?,
        down_file: down_file.map_err(|bad| within("down_file", bad))?,
        has_down: wire.has_down || wire.down_file.is_some(),
    })
}

fn file_from_wire(wire: &v1::SchemaFile) -> Result<File, BadField> {
    required_line("path", &wire.path, PATH_BYTES_MAX)?;
    let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if wire.checksum.len() != 64 || !wire.checksum.bytes().all(is_hex) {
        return Err(BadField::new("checksum", "must be a SHA-256 of 64 lowercase hex digits"));
    }
    if wire.size_bytes > FILE_BYTES_MAX {
        return Err(BadField::new("size_bytes", format!("must be at most {FILE_BYTES_MAX}")));
    }
    Ok(File {
        path: wire.path.clone(),
        checksum: wire.checksum.clone(),
        size_bytes: wire.size_bytes,
        chunks: chunk_hashes_from_wire("chunk_hashes", &wire.chunk_hashes)?,
    })
}

fn required_line(field: &str, text: &str, bytes_max: usize) -> Result<(), BadField> {
    match text.is_empty() {
        true => Err(BadField::new(field, "is required")),
        false => line(field, text, bytes_max),
    }
}

fn within(parent: &str, bad: BadField) -> BadField {
    BadField::new(format!("{parent}.{}", bad.field), bad.why)
}
