//! Selects a folder's files and puts them in order, following the rules of the folder's migration tool.

use std::collections::BTreeMap;
use std::path::Path;

use super::listing::Entry;
use super::{PRISMA_LOCK, Plan, Planned};
use crate::callbacks::{self, Phase};
use crate::error::Problems;
use crate::flyway::{self, Prefix};
use crate::migration::misnamed;
use crate::version_number::{Version, leading_digits, without_suffix};
use crate::{Error, Kind, Layout};

const CODE_EXTENSIONS: &[&str] = &[
    "bash", "bat", "cjs", "class", "clj", "cmd", "cs", "exs", "go", "groovy", "java", "js", "kt", "mjs",
    "php", "ps1", "py", "rb", "rs", "scala", "sh", "ts",
];

/// Callbacks that Flyway runs during a successful `flyway migrate`, but that Reeve does not support.
const REFUSED_CALLBACKS: &[&str] = &[
    "afterEachMigrateStatement",
    "beforeConnect",
    "beforeCreateSchema",
    "beforeEachMigrateStatement",
    "createSchema",
];

const OTHER_CALLBACKS: &[&str] = &[
    "afterBaseline",
    "afterBaselineError",
    "afterClean",
    "afterCleanError",
    "afterEachMigrateError",
    "afterEachMigrateStatementError",
    "afterEachUndo",
    "afterEachUndoError",
    "afterEachUndoStatement",
    "afterEachUndoStatementError",
    "afterInfo",
    "afterInfoError",
    "afterMigrateError",
    "afterRepair",
    "afterRepairError",
    "afterUndo",
    "afterUndoError",
    "afterValidateError",
    "beforeBaseline",
    "beforeClean",
    "beforeEachUndo",
    "beforeEachUndoStatement",
    "beforeInfo",
    "beforeRepair",
    "beforeUndo",
];

pub(super) fn prisma(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let mut problems = Problems::default();
    let mut scripts = Scripts::default();
    for entry in entries {
        match entry.path.split_once('/') {
            Some((folder, "migration.sql")) => scripts.add_up(folder, folder, entry, &mut problems),
            Some((folder, "down.sql")) => scripts.add_down(folder, entry, &mut problems),
            Some(_) if entry.stem().is_some() || is_code(entry) => {
                plan.ignore(entry, "Prisma runs only migration.sql")
            }
            None if entry.stem().is_some() => problems.add(misnamed(Layout::Prisma, &entry.path)),
            None if entry.path == PRISMA_LOCK => drop(problems.keep(check_provider(entry))),
            _ => {}
        }
    }
    for entry in entries.iter().filter(|entry| entry.stem().is_some() || is_code(entry)) {
        if let Some((folder, rest)) = entry.path.split_once('/')
            && rest != "down.sql"
            && !scripts.ups.contains_key(folder)
        {
            problems.add(Error::new(
                &entry.path,
                "its folder has no migration.sql",
                if is_code(entry) {
                    "run the folder's own tool with `reeve rollout exec`"
                } else {
                    "add that file, or move the folder out"
                },
            ));
        }
    }
    plan.files = scripts.pair(Kind::Version, &mut problems);
    problems.finish()
}

pub(super) fn check_provider(lock: &Entry) -> Result<(), Error> {
    for (line, number) in lock.read()?.text()?.lines().zip(1..) {
        if let Some((key, value)) = line.split_once('=')
            && key.trim() == "provider"
            && let Some(provider) = value.split(['"', '\'']).nth(1)
            && !matches!(provider, "postgresql" | "postgres")
        {
            let what = format!("these migrations were made for {provider}");
            return Err(Error::at(
                &lock.path,
                number,
                what,
                "generate them again with provider = \"postgresql\"",
            ));
        }
    }
    Ok(())
}

pub(super) fn flyway(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let mut problems = Problems::default();
    let (mut versions, mut baselines, mut repeatables) =
        (Scripts::default(), Scripts::default(), Scripts::default());
    let mut hooks = Scripts::default();
    let has_prefix = |stem: &str| stem.starts_with('V') && flyway::Name::parse(stem).is_some();
    let needs_prefix = entries.iter().filter_map(Entry::stem).any(has_prefix);
    for entry in entries {
        let stem = entry.name().rsplit_once('.').map_or("", |(stem, _)| stem);
        let event = stem.split("__").next().unwrap_or_default();
        let name = flyway::Name::parse(stem).filter(|_| !needs_prefix || !flyway::Name::lacks_prefix(stem));
        let callback = callbacks::order(stem);
        if is_code(entry) && (name.is_some() || callback.is_some() || REFUSED_CALLBACKS.contains(&event)) {
            problems.add(code_step(entry));
        }
        if entry.stem().is_none() {
            continue;
        }
        match name {
            Some(name) => match name.prefix {
                Prefix::Versioned => versions.add_up(name.order(), stem, entry, &mut problems),
                Prefix::Undo => versions.add_down(name.order(), entry, &mut problems),
                Prefix::Baseline => baselines.add_up(name.order(), stem, entry, &mut problems),
                Prefix::Repeatable => repeatables.add_up(name.description, stem, entry, &mut problems),
            },
            None if callback.is_some() => hooks.add_up((callback, stem), stem, entry, &mut problems),
            None if REFUSED_CALLBACKS.contains(&event) => problems.add(Error::new(
                &entry.path,
                "Reeve does not run this Flyway callback",
                "move its statements to beforeMigrate.sql or afterEachMigrate.sql, or move it out of the folder",
            )),
            None if OTHER_CALLBACKS.contains(&event) => {
                plan.ignore(entry, "Flyway does not run this callback during a successful migration")
            }
            None => problems.add(misnamed(Layout::Flyway, &entry.path)),
        }
    }
    // On an empty database, Flyway starts at the newest baseline, and skips all other files up to that baseline's
    // version.
    if let Some((version, (name, entry))) = baselines.ups.pop_last() {
        let skipped = versions.ups.range(..=&version).count() + baselines.ups.len();
        if skipped > 0 {
            plan.warnings.push(format!(
                "{}: this baseline replaces {skipped} earlier files, which new tenants do not run",
                entry.path
            ));
        }
        let squashed = versions.ups.range(..=&version).map(|(version, (name, up))| Planned {
            down: versions.downs.get(version).map(|down| (*down).clone()),
            ..Planned::new(Kind::Version, (*name).to_owned(), (*up).clone())
        });
        plan.squashed = squashed.collect();
        versions.ups.retain(|other, _| *other > version);
        versions.downs.retain(|other, _| *other > version);
        versions.ups.insert(version, (name, entry));
    }
    plan.files = versions.pair(Kind::Version, &mut problems);
    let hooks = hooks.pair(Kind::Repeatable, &mut problems).into_iter();
    let (last, first): (Vec<_>, Vec<_>) =
        hooks.partition(|hook| callbacks::phase(&hook.name) == Some(Phase::End));
    plan.files.extend(first);
    plan.files.extend(repeatables.pair(Kind::Repeatable, &mut problems));
    plan.files.extend(last);
    for entry in entries {
        if let Some(script) =
            entry.path.strip_suffix(".conf").filter(|script| without_suffix(script, ".sql").is_some())
        {
            let key = (script.to_owned(), entry.location.parent().map(Path::to_owned));
            plan.flyway_settings.insert(key, entry.clone());
        }
    }
    problems.finish()
}

/// Plans a flat folder of numbered files: sqlx, golang-migrate, dbmate, goose, Supabase or plain SQL.
pub(super) fn numbered(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let layout = plan.layout;
    let has_down_files = !matches!(layout, Layout::Dbmate | Layout::Goose | Layout::Supabase);
    let mut problems = Problems::default();
    let mut scripts = Scripts::default();
    for entry in entries {
        let Some(stem) = entry.stem() else {
            let is_step = !entry.is_nested() && !leading_digits(entry.name()).is_empty();
            if is_step && is_code(entry) {
                problems.add(code_step(entry));
            } else if is_step && entry.name().rsplit('.').skip(1).any(|part| part == "up") {
                plan.ignore(entry, "its name does not end in .sql");
            }
            continue;
        };
        if entry.is_nested() {
            plan.ignore(entry, "this layout has no subfolders");
            continue;
        }
        if layout == Layout::Supabase && Version::of(layout, stem).is_none() {
            plan.ignore(entry, "Supabase runs only files named like 20240611120000_name.sql");
            continue;
        }
        if layout == Layout::Supabase && is_old_supabase_init(entry, entries) {
            plan.ignore(
                entry,
                "Supabase skips the first file if it is named init and dated before 9 December 2021; \
                 rename it to run it",
            );
            continue;
        }
        let half = |direction: &str| {
            let separators: &[char] = if layout == Layout::Numbered { &['.', '_', '-'] } else { &['.'] };
            without_suffix(stem, direction)?.strip_suffix(separators).filter(|name| {
                // 003_scale_down.sql is a down script only if a matching up script exists.
                let is_sibling = |other: &Entry| other.path != entry.path && other.path.starts_with(name);
                has_down_files && (stem[name.len()..].starts_with('.') || entries.iter().any(is_sibling))
            })
        };
        let (up, down) = (half("up"), half("down"));
        let name = up.or(down).unwrap_or(stem);
        match Version::of(layout, name) {
            Some(version) if down.is_some() => scripts.add_down(version, entry, &mut problems),
            Some(version) if up.is_some() || layout != Layout::GolangMigrate => {
                scripts.add_up(version, name, entry, &mut problems)
            }
            _ => problems.add(misnamed(layout, &entry.path)),
        }
    }
    plan.files = scripts.pair(Kind::Version, &mut problems);
    if matches!(layout, Layout::Dbmate | Layout::Supabase) {
        plan.files.sort_by(|a, b| a.up.path.cmp(&b.up.path));
    }
    problems.finish()
}

/// Whether this is the folder's first file and is named `TIMESTAMP_init.sql`, with a timestamp before 9 December 2021.
/// Supabase neither runs nor records such a file. If Reeve kept the file, an imported database would seem to lack that
/// migration.
fn is_old_supabase_init(entry: &Entry, entries: &[Entry]) -> bool {
    let time = leading_digits(&entry.path);
    time.len() == 14
        && time < "20211209000000"
        && entry.path.strip_prefix(time) == Some("_init.sql")
        && entries.iter().all(|other| other.path >= entry.path)
}

pub(super) fn dump(entries: &[Entry], plan: &mut Plan) -> Result<(), Error> {
    let top = || entries.iter().filter(|entry| !entry.is_nested());
    let mut dumps: Vec<&Entry> = top().filter(|entry| entry.stem().is_some()).collect();
    if dumps.is_empty() {
        // There is no `.sql` file, so look for pg_dump archives. Reeve cannot run an archive, but reading it fails
        // with an error that tells the user how to convert it.
        let endings =
            [".dump", ".dmp", ".backup", ".pgdump", ".psql", ".pgsql", ".tar", ".sql.gz", "toc.dat"];
        dumps.extend(
            top().filter(|entry| endings.iter().any(|ending| without_suffix(&entry.path, ending).is_some())),
        );
    }
    if let Some(step) = top().find(|entry| is_code(entry) && !leading_digits(entry.name()).is_empty()) {
        return Err(code_step(step));
    }
    match dumps[..] {
        [] => return Ok(()),
        [dump] => plan.files.push(Planned::whole_file(Kind::Version, dump.clone())),
        _ => return dump_and_versions(entries, &dumps, plan),
    }
    for entry in entries.iter().filter(|entry| entry.is_nested() && entry.stem().is_some()) {
        plan.ignore(entry, "only the file at the top is read; to use a subfolder's files, name that folder");
    }
    Ok(())
}

/// Plans a dump that is followed by numbered versions. The dump is the file without a number. If all files are
/// numbered, the dump is the first file.
fn dump_and_versions(entries: &[Entry], files: &[&Entry], plan: &mut Plan) -> Result<(), Error> {
    let mut unnumbered = files.iter().filter(|entry| leading_digits(entry.name()).is_empty());
    let dump = unnumbered.next();
    if let Some((first, second)) = dump.zip(unnumbered.next()) {
        return Err(Error::new(
            &second.path,
            format!(
                "the pg_dump layout allows only one file without a number, but there is also {}",
                first.path
            ),
            "give the dump's own path, or number the later files like 002_name.sql, \
             or name the migration tool with --layout",
        ));
    }
    let others = entries.iter().filter(|entry| dump.is_none_or(|dump| dump.path != entry.path));
    let others: Vec<Entry> = others.cloned().collect();
    plan.layout = Layout::Numbered;
    let planned = numbered(&others, plan);
    plan.layout = Layout::Dump;
    if let Some(dump) = dump {
        plan.files.insert(0, Planned::whole_file(Kind::Version, (*dump).clone()));
    }
    planned
}

pub(super) fn is_code(entry: &Entry) -> bool {
    let extension = entry.name().rsplit_once('.').map(|(_, extension)| extension);
    extension.is_some_and(|extension| CODE_EXTENSIONS.contains(&extension))
        && !entry.path.ends_with("_test.go")
}

fn code_step(entry: &Entry) -> Error {
    Error::new(
        &entry.path,
        "this migration is a program, and only SQL can be run",
        "write it as SQL, or run the folder's own tool with `reeve rollout exec`",
    )
}

/// Up and down scripts by their version.
pub(super) struct Scripts<'a, K> {
    ups: BTreeMap<K, (&'a str, &'a Entry)>,
    downs: BTreeMap<K, &'a Entry>,
}

impl<K> Default for Scripts<'_, K> {
    fn default() -> Self {
        Scripts { ups: BTreeMap::new(), downs: BTreeMap::new() }
    }
}

impl<'a, K: Ord> Scripts<'a, K> {
    pub(super) fn add_up(&mut self, version: K, name: &'a str, entry: &'a Entry, problems: &mut Problems) {
        if let Some((_, other)) = self.ups.insert(version, (name, entry)) {
            problems.add(duplicate(entry, other));
        }
    }

    pub(super) fn add_down(&mut self, version: K, entry: &'a Entry, problems: &mut Problems) {
        if let Some(other) = self.downs.insert(version, entry) {
            problems.add(duplicate(entry, other));
        }
    }

    pub(super) fn pair(mut self, kind: Kind, problems: &mut Problems) -> Vec<Planned> {
        let pairs = self.ups.into_iter().map(|(version, (name, up))| Planned {
            down: self.downs.remove(&version).cloned(),
            ..Planned::new(kind, name.to_owned(), up.clone())
        });
        let pairs = pairs.collect();
        for down in self.downs.values() {
            problems.add(Error::new(
                &down.path,
                "this down script has no up script",
                "add the up script, or remove this file",
            ));
        }
        pairs
    }
}

fn duplicate(entry: &Entry, other: &Entry) -> Error {
    Error::new(
        &entry.path,
        format!("it has the same version as {}", other.path),
        match entry.name() != "up.sql" && entry.location.parent() != other.location.parent() {
            true => "rename the newer of the two, or pass a separate history as --history SCHEMA=DIR",
            false => "rename the newer of the two",
        },
    )
}
