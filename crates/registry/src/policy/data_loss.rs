//! Searches the files that a migration or a rollout would run for statements that drop data. Such a statement is
//! called a loss.
//!
//! The registry parses the files itself. The client that pushes the files cannot be trusted to report their losses.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use reeve_domain::digest::{self, Hash};
use reeve_domain::schema::migration::migrate::Migrate;
use reeve_domain::schema::migration::rollout::{self, Rollout};
use reeve_domain::schema::migration::versions;
use reeve_domain::schema::options::Options;
use reeve_domain::schema::{Channel, File, Migration, Push};
use reeve_domain::{State, Tenant};
use reeve_schema::roles::RoleMap;
use reeve_schema::{Kind, callbacks, chunks};

/// A larger file is not parsed, and is assumed to drop data. Parsing must be quick, because the leader does it while
/// checking a Raft proposal.
const FILE_BYTES_MAX: u64 = 4 << 20;
const CACHED_MAX: usize = 50_000;
/// The maximum number of dropped objects listed for one file. `OBJECT_CHARS_MAX` limits the length of each name.
const OBJECTS_MAX: usize = 10;
const OBJECT_CHARS_MAX: usize = 160;

/// Caches each file's result by the hash of its content.
static FOUND: Mutex<BTreeMap<Hash, Option<String>>> = Mutex::new(BTreeMap::new());

/// The layout and the options by which a file is parsed.
type Rules<'a> = (&'a str, Option<&'a Options>);

/// One line for each file, such as `3_tidy.sql:2: DROP TABLE [table note]`.
pub type Losses = BTreeSet<String>;

/// A hash of a channel's migrations, their down scripts, and the rules by which the files are parsed.
pub(super) fn fingerprint(channel: &Channel) -> Hash {
    digest::of(&(&channel.layout, channel.options(), &channel.versions, &channel.repeatables))
}

/// The losses in the files that migrate a tenant forward to `target`. If the call `accepts` data loss, they include
/// the statements that would otherwise stop before they lose a value, such as a change of a column's type.
pub(super) fn of_tenant(state: &State, tenant: &Tenant, target: u32, accepts: bool) -> Losses {
    let Some(channel) = state.schemas.get(&tenant.schema.channel) else {
        return Losses::new();
    };
    let lacking =
        (tenant.schema.applied + 1..=target).filter(|version| !versions::has(state, tenant, *version));
    of_channel(state, channel, lacking, versions::lacks_repeatables(state, tenant), accepts)
}

/// The losses in the files that a rollout runs to migrate its tenants forward. Repeatable files are included as long
/// as at least one tenant has yet to run them.
pub fn of_rollout(state: &State, rollout: &Rollout) -> Losses {
    let Some(channel) = state.schemas.get(&rollout.channel).filter(|_| rollout.jobs.is_none()) else {
        return Losses::new();
    };
    let from = rollout.members.values().map(|member| member.from).fold(rollout.from, u32::min);
    let mut tenants = rollout.members.keys().filter_map(|id| state.tenants.get(id));
    let repeats = rollout.is_open() && tenants.any(|tenant| versions::lacks_repeatables(state, tenant));
    of_channel(state, channel, from + 1..=rollout.to, repeats, has_accepted(state, rollout))
}

/// Whether a rollout may drop values in at least one tenant.
fn has_accepted(state: &State, rollout: &Rollout) -> bool {
    let mut tenants = state.tenants.values();
    tenants.any(|tenant| tenant.schema.channel == rollout.channel && rollout.accepts_data_loss(tenant))
}

/// The losses in the files that a schema push changes. A file is included only if a rollout or migration in progress
/// would run it. No further API call is needed to run such a file, so the push is the last chance to check the
/// policies.
pub(super) fn of_push(state: &State, push: &Push) -> Losses {
    let on_channel = state.open_operations().filter(|operation| {
        state.tenants.get(&operation.tenant).is_some_and(|tenant| tenant.schema.channel == push.channel)
    });
    let running: Vec<&Migrate> = on_channel.filter_map(Migrate::of).collect();
    let accepts = running.iter().any(|migrate| migrate.accept_data_loss)
        || rollout::open(state, &push.channel).is_some_and(|open| has_accepted(state, open));
    let targets = running.iter().map(|migrate| migrate.target);
    let target = targets.chain(rollout::open(state, &push.channel).map(|open| open.to)).max();
    let Some((channel, target)) = state.schemas.get(&push.channel).zip(target) else {
        return Losses::new();
    };
    let due = || channel.versions.iter().take(target as usize);
    // Skip versions that the push appends: they come after `target`, so they will not run. If the push replaces
    // existing versions, check every version.
    let versions = push.versions.iter().filter(|new| push.replace || due().any(|old| old.name == new.name));
    let is_new = |file: &Migration, old: &[Migration]| old.iter().all(|old| old.file != file.file);
    let versions = versions.filter(|file| is_new(file, &channel.versions));
    let repeatables = push.repeatables.iter().filter(|file| is_new(file, &channel.repeatables));
    of_files(
        state,
        (&push.layout, push.settings.options.as_deref().or(channel.options())),
        channel.versions.first(),
        versions,
        repeatables,
        accepts,
    )
}

/// The losses in the versions listed in `numbers`, and in the channel's callback files, which run with every
/// migration. If `repeats` is set, the repeatable files are included too.
pub(super) fn of_channel(
    state: &State,
    channel: &Channel,
    numbers: impl IntoIterator<Item = u32>,
    repeats: bool,
    accepts: bool,
) -> Losses {
    let versions = numbers.into_iter().filter_map(|number| channel.versions.get(number as usize - 1));
    let repeatables =
        channel.repeatables.iter().filter(|file| repeats || callbacks::phase(&file.name).is_some());
    of_files(
        state,
        (&channel.layout, channel.options()),
        channel.versions.first(),
        versions,
        repeatables,
        accepts,
    )
}

fn of_files<'a>(
    state: &State,
    rules: Rules<'_>,
    first: Option<&Migration>,
    versions: impl Iterator<Item = &'a Migration>,
    repeatables: impl Iterator<Item = &'a Migration>,
    accepts: bool,
) -> Losses {
    let all =
        versions.map(|file| (Kind::Version, file)).chain(repeatables.map(|file| (Kind::Repeatable, file)));
    let is_first = |file: &Migration| first.is_some_and(|first| first.name == file.name);
    all.filter_map(|(kind, file)| of_file(state, rules, kind, file, is_first(file), accepts)).collect()
}

fn of_file(
    state: &State,
    rules: Rules<'_>,
    kind: Kind,
    migration: &Migration,
    is_first: bool,
    accepts: bool,
) -> Option<String> {
    let key = digest::of(&(rules, kind == Kind::Version, migration, is_first, accepts));
    if let Some(known) = FOUND.lock().get(&key) {
        return known.clone();
    }
    let path = &migration.file.path;
    // Chunks can be missing or empty only in the dry run of a push. A real push is refused if a chunk is missing.
    stored(state, &migration.file)?;
    let found = match parse(state, rules, kind, migration, None) {
        Some(parsed) => {
            let loss = if is_first { parsed.up.data_loss_of_first_version() } else { parsed.up.data_loss() };
            let loss = loss.or_else(|| parsed.accepted_loss(accepts));
            loss.map(|(line, what)| format!("{path}:{line}: {what}{}", objects(&parsed.up.drops())))
        }
        None => Some(format!("{path}: too large or malformed to be checked")),
    };
    let mut cache = FOUND.lock();
    if cache.len() >= CACHED_MAX {
        cache.clear();
    }
    cache.insert(key, found.clone());
    found
}

fn objects(dropped: &[String]) -> String {
    if dropped.is_empty() {
        return String::new();
    }
    let mut named: Vec<String> = dropped
        .iter()
        .take(OBJECTS_MAX)
        .map(|name| name.chars().filter(|c| !c.is_control()).take(OBJECT_CHARS_MAX).collect())
        .collect();
    if dropped.len() > OBJECTS_MAX {
        named.push(format!("{} more", dropped.len() - OBJECTS_MAX));
    }
    format!(" [{}]", named.join(", "))
}

/// Parses a version with its down script. `None` if the version is too large or malformed.
pub fn version(state: &State, channel: &Channel, version: &Migration) -> Option<reeve_schema::Migration> {
    let down_file = version.down_file.as_ref().and_then(|file| read(state, file));
    parse(state, (&channel.layout, channel.options()), Kind::Version, version, down_file)
}

/// A file's content. `None` if the file is too large, or is not stored.
pub fn read(state: &State, file: &File) -> Option<reeve_schema::File> {
    let packed = stored(state, file).filter(|_| file.size_bytes <= FILE_BYTES_MAX)?;
    let bytes = chunks::unpack(packed).ok().filter(|bytes| bytes.len() as u64 <= FILE_BYTES_MAX)?;
    Some(reeve_schema::File { path: file.path.clone(), bytes })
}

fn stored<'a>(state: &'a State, file: &File) -> Option<Vec<&'a [u8]>> {
    let chunks = file.chunks.iter();
    chunks
        .map(|hash| Some(state.schema_chunks.get(hash)?.chunk.bytes()).filter(|bytes| !bytes.is_empty()))
        .collect()
}

fn parse(
    state: &State,
    rules: Rules<'_>,
    kind: Kind,
    migration: &Migration,
    down_file: Option<reeve_schema::File>,
) -> Option<reeve_schema::Migration> {
    let file = read(state, &migration.file)?;
    let (layout, options) = rules;
    let roles = RoleMap::new(options.into_iter().flat_map(|options| &options.roles));
    reeve_schema::Migration::parse_with(
        &roles,
        layout.parse().ok()?,
        kind,
        migration.name.clone(),
        file,
        down_file,
    )
    .ok()
}
