//! Works out which migrations a database has applied, from the history table of its migration tool.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::error::abbreviate;
use crate::squash::{Baseline, flyway_baseline};
use crate::version_number::Version;
use crate::{Layout, Migration, flyway, history, number_conflicts};

/// The name, without the schema, of the table in which Reeve itself records migrations.
pub const LEDGER_TABLE: &str = "schema_migrations";
/// The schema and name of Hasura's history table. A database has this table only if it also holds Hasura's metadata.
pub const HASURA_TABLE: (&str, &str) = ("hdb_catalog", "hdb_version");
/// The maximum number of migrations that one error message lists.
const NAMED_MAX: usize = 3;
const KEY_CHARS_MAX: usize = 60;

/// Why the rows of a history table cannot be matched to the channel's migrations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// Several files were squashed into a baseline, and the baseline reuses the name of one of those files. A history
    /// row with that name could refer to the file or to the baseline.
    Ambiguous(String),
    Other(String),
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Mismatch::Ambiguous(why) | Mismatch::Other(why)) = self;
        f.write_str(why)
    }
}

/// One row of [`query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The tool's identifier for the migration, such as its version number or name.
    pub key: String,
    /// `applied`, `failed`, `undone`, `deleted`, `baseline` (everything up to the key) or `repeatable`.
    pub state: String,
    /// Empty if the tool records no checksum of the file alone.
    pub checksum: String,
    /// The migration's description. Empty if the tool does not record a description.
    pub title: String,
    /// The file's path as Flyway recorded it. Empty for other tools.
    pub script: String,
}

/// Builds the query that selects the [`Row`]s of `table`, as five text columns. If two rows have the same key, the
/// later row overrides the earlier row.
pub fn query(layout: Layout, table: &str) -> Option<String> {
    let (key, state, checksum, rest) = match layout {
        // `prisma migrate resolve` marks a failed row as rolled back. With --applied, it also adds a finished row.
        Layout::Prisma => (
            "migration_name",
            "CASE WHEN finished_at IS NULL THEN 'failed' ELSE 'applied' END",
            "checksum",
            "WHERE rolled_back_at IS NULL ORDER BY finished_at IS NULL, started_at",
        ),
        Layout::Flyway => (
            "COALESCE(version, description)",
            "CASE WHEN version IS NULL THEN 'repeatable' WHEN NOT success THEN 'failed' \
             WHEN type = 'DELETE' THEN 'deleted' WHEN type LIKE 'UNDO%' THEN 'undone' \
             WHEN type LIKE '%BASELINE' THEN 'baseline' ELSE 'applied' END",
            "CASE WHEN success AND type <> 'DELETE' THEN checksum END",
            "WHERE type <> 'SCHEMA' ORDER BY installed_rank",
        ),
        Layout::Sqlx => (
            "version",
            "CASE WHEN success THEN 'applied' ELSE 'failed' END",
            "pg_catalog.encode(checksum, 'hex')",
            "ORDER BY version",
        ),
        Layout::GolangMigrate => {
            ("version", "CASE WHEN dirty THEN 'failed' ELSE 'baseline' END", "''", "ORDER BY version")
        }
        // These tools delete the row of a reverted migration, and write no row for a failed migration.
        Layout::Dbmate | Layout::Diesel | Layout::Supabase => {
            ("version", "'applied'", "''", "ORDER BY version")
        }
        Layout::Drizzle => ("created_at", "'applied'", "hash", "ORDER BY created_at, id"),
        // On a rollback, older releases of goose add a row, and newer releases delete the version's row.
        Layout::Goose => (
            "version_id",
            "CASE WHEN is_applied THEN 'applied' ELSE 'undone' END",
            "''",
            "WHERE version_id <> 0 ORDER BY version_id, id",
        ),
        // Atlas never runs a file that is older than the table's first row, so that row counts as a baseline. The
        // column `type` is a bit mask, in which the value 4 marks a failure as resolved.
        Layout::Atlas => (
            "version",
            "CASE WHEN applied < total AND type & 4 = 0 THEN 'failed' \
             WHEN version = pg_catalog.min(version COLLATE \"C\") OVER () THEN 'baseline' ELSE 'applied' END",
            "''",
            "WHERE version NOT LIKE '.%' ORDER BY version COLLATE \"C\"",
        ),
        // Hasura keeps one list of migrations for each database that it manages. If there are several lists, Reeve
        // cannot tell which list belongs to this database, so the query returns no rows.
        Layout::Hasura => (
            "one.key",
            "CASE one.value WHEN 'true' THEN 'failed' ELSE 'applied' END",
            "''",
            ", pg_catalog.jsonb_each(cli_state -> 'migrations') AS source, pg_catalog.jsonb_each_text(source.value) AS one \
             WHERE (cli_state -> 'migrations') - source.key = '{}' ORDER BY one.key::bigint",
        ),
        Layout::Numbered | Layout::Dump | Layout::Manifest => return None,
    };
    let (title, script) = match layout {
        Layout::Flyway => ("description", "script"),
        Layout::Sqlx => ("description", "''"),
        // Older Supabase tables lack the column `name`. Reading it through JSON gives NULL instead of an error.
        Layout::Supabase => ("pg_catalog.to_jsonb(reeve_row) ->> 'name'", "''"),
        _ => ("''", "''"),
    };
    let text = |value: &str, name: &str| format!("COALESCE(({value})::pg_catalog.text, '') AS reeve_{name}");
    let columns = [
        text(key, "key"),
        text(state, "state"),
        text(checksum, "checksum"),
        text(title, "title"),
        text(script, "script"),
    ];
    Some(format!("SELECT {} FROM {table} AS reeve_row {rest}", columns.join(", ")))
}

/// The numbers of the versions that the rows show as applied.
pub fn versions(
    layout: Layout,
    rows: &[Row],
    versions: &[Migration],
    baseline: Option<&Baseline>,
) -> Result<BTreeSet<u32>, Mismatch> {
    if layout == Layout::Drizzle {
        let files = versions.iter().chain(baseline.map(|baseline| &baseline.migration));
        let mut applied = read(layout, &by_drizzle_names(rows, files), versions, baseline)?;
        // Drizzle skips every file that is older than a recorded file. So to mark an existing schema as applied,
        // teams insert a single row, for the schema's last file. Count all files before that row as applied too.
        applied.extend(1..applied.first().copied().unwrap_or(0));
        return Ok(applied);
    }
    read(layout, rows, versions, baseline)
}

/// Replaces each row's key with the name of the matching file. Drizzle's rows hold no name, only a time and a hash. A
/// match on either value is enough, because a Git rebase can change a file's time, and an edit changes its hash.
pub(crate) fn by_drizzle_names<'a>(rows: &[Row], files: impl Iterator<Item = &'a Migration>) -> Vec<Row> {
    let describe =
        |file: &'a Migration| (&file.name, history::key(Layout::Drizzle, file), history::drizzle_hash(file));
    let files: Vec<_> = files.map(describe).collect();
    // Drizzle takes no lock and its table has no unique key, so two processes can both record a file.
    let mut seen = BTreeSet::new();
    let rows: Vec<&Row> = rows.iter().filter(|row| seen.insert((&row.key, &row.checksum))).collect();
    let mut names: Vec<Option<&String>> = vec![None; rows.len()];
    let mut taken = BTreeSet::new();
    // Match rows to files in four passes, strictest first. In the third pass, a file may match a second row, because
    // Drizzle runs and records a file again if the file is given a later time.
    for (by_time, by_hash, again) in
        [(true, true, false), (false, true, false), (false, true, true), (true, false, false)]
    {
        for (row, name) in rows.iter().zip(&mut names).filter(|(_, name)| name.is_none()) {
            let found = files.iter().find(|(file, time, hash)| {
                (again || !taken.contains(file))
                    && (!by_time || time.as_ref() == Some(&row.key))
                    && (!by_hash || *hash == row.checksum)
            });
            *name = found.map(|(file, ..)| *file);
            taken.extend(*name);
        }
    }
    let named =
        |(row, name): (&Row, Option<&String>)| Row { key: name.unwrap_or(&row.key).clone(), ..row.clone() };
    rows.into_iter().zip(names).map(named).collect()
}

fn read(
    layout: Layout,
    rows: &[Row],
    versions: &[Migration],
    baseline: Option<&Baseline>,
) -> Result<BTreeSet<u32>, Mismatch> {
    let key_of = |migration: &Migration| match layout {
        Layout::Drizzle => migration.name.clone(),
        _ => history::key(layout, migration).unwrap_or_default(),
    };
    let reader = Reader {
        layout,
        keys: versions.iter().map(key_of).collect(),
        baseline: baseline.map(|baseline| (key_of(&baseline.migration), &baseline.versions)),
    };
    let rows = reader.last_rows(rows);
    if let Some(failed) = rows.iter().find(|row| row.state == "failed") {
        return Err(Mismatch::Other(format!(
            "its migration {} failed, and may be half-applied. Resolve that with {layout} and try again",
            names([&failed.key])
        )));
    }
    reader.check_names(&rows, versions, baseline)?;
    let mut applied = reader.named(&rows)?;
    applied.extend(reader.below_baseline_rows(&rows)?);
    let first = versions.first().filter(|_| layout == Layout::Flyway);
    let floor = first.and_then(|first| flyway_baseline(&first.name));
    let floor = floor.map(|name| name.order());
    // Flyway never runs a baseline file in a database that already has history rows. So if the channel begins with a
    // baseline, accept such a database only if it has already reached the baseline's version.
    let has_reached = |row: &&Row| row.state != "undone" && Some(number(&row.key)) >= floor;
    if floor.is_some() && !rows.is_empty() {
        if !rows.iter().any(has_reached) {
            return Err(Mismatch::Other(format!(
                "it is older than {}, the channel's first version. Migrate it to that version with Flyway and try again",
                versions[0].name
            )));
        }
        applied.insert(1);
    }
    reader.check_unknown(&rows, floor.as_ref())?;
    Ok(applied)
}

/// Whether Flyway has already run the current text of a repeatable file. The run does not count if an undo script ran
/// after it, because the undo script may have dropped the file's objects.
pub fn has_repeatable(rows: &[Row], repeatable: &Migration) -> bool {
    let Some(name) = flyway::Name::parse(&repeatable.name) else {
        return false;
    };
    let last = rows
        .iter()
        .rev()
        .take_while(|row| row.state != "undone")
        .find(|row| row.state == "repeatable" && row.key == name.description);
    last.is_some_and(|row| row.checksum == flyway::checksum(&repeatable.file).to_string())
}

struct Reader<'a> {
    layout: Layout,
    /// The history key of each version of the channel.
    keys: Vec<String>,
    baseline: Option<(String, &'a BTreeSet<u32>)>,
}

impl Reader<'_> {
    /// Normalizes a key for comparison. For Flyway, `1.0` and `01` are the same version.
    fn identity(&self, key: &str) -> (Option<Version>, String) {
        match self.layout {
            Layout::Flyway => (Some(number(key)), String::new()),
            _ => (None, key.to_owned()),
        }
    }

    fn numbers(&self) -> BTreeMap<(Option<Version>, String), u32> {
        self.keys.iter().map(|key| self.identity(key)).zip(1..).collect()
    }

    /// The last row of each version, in table order.
    fn last_rows<'r>(&self, rows: &'r [Row]) -> Vec<&'r Row> {
        let mut seen = BTreeSet::new();
        let versioned = rows.iter().rev().filter(|row| row.state != "repeatable");
        // Keep every baseline row, even if a later row has the same version. The baseline row still marks the lower
        // versions as applied.
        let mut last: Vec<&Row> =
            versioned.filter(|row| seen.insert(self.identity(&row.key)) || row.state == "baseline").collect();
        last.reverse();
        last
    }

    /// Fails if a row has the same number as one of the channel's versions, but a different name. This happens when
    /// two Git branches use the same number. Without this check, the channel's file would count as applied and would
    /// never run.
    fn check_names(
        &self,
        rows: &[&Row],
        versions: &[Migration],
        baseline: Option<&Baseline>,
    ) -> Result<(), Mismatch> {
        let numbers = self.numbers();
        for (place, row) in rows.iter().filter(|row| row.state == "applied").enumerate() {
            let Some(&number) = numbers.get(&self.identity(&row.key)) else {
                continue;
            };
            let file = &versions[number as usize - 1];
            let Some(other) = number_conflicts::other_name(self.layout, row, file) else {
                continue;
            };
            // A squashed baseline often reuses the number of a file that it replaces. That is not a conflict.
            let is_squashed = number == 1 && (place > 0 || flyway_baseline(&file.name).is_some());
            let is_of_baseline = self.baseline.as_ref().is_some_and(|(key, _)| *key == row.key)
                && baseline.is_some_and(|one| {
                    number_conflicts::other_name(self.layout, row, &one.migration).is_none()
                });
            if !is_squashed && !is_of_baseline {
                return Err(Mismatch::Other(format!(
                    "its version {} is named {}, but the channel's is {name}. If they are different migrations, \
                     delete that row from the source's history table and try again; the next migration then runs \
                     {name}. If they are the same, put the channel's name into the row",
                    names([&row.key]),
                    names([other]),
                    name = file.name
                )));
            }
        }
        Ok(())
    }

    /// The versions that have their own history row. If the channel's baseline file has a row, the versions that were
    /// squashed into that file are included too.
    fn named(&self, rows: &[&Row]) -> Result<BTreeSet<u32>, Mismatch> {
        let numbers = self.numbers();
        let with_state = |state: &str| -> BTreeSet<u32> {
            let rows = rows.iter().filter(|row| row.state == state);
            rows.filter_map(|row| numbers.get(&self.identity(&row.key)).copied()).collect()
        };
        let mut applied = with_state("applied");
        let Some((key, squashed)) = &self.baseline else {
            return Ok(applied);
        };
        // `flyway repair` marks the rows of squashed files as deleted, but those files are still applied.
        applied.extend(with_state("deleted").intersection(squashed));
        let has_row = rows.iter().any(|row| row.state == "applied" && row.key == *key);
        if self.layout == Layout::Flyway || !has_row {
            return Ok(applied);
        }
        // A baseline often reuses the name or number of a file that it replaces. The row may then refer to the
        // replaced file instead of the baseline.
        if let Some(namesake) = numbers.get(&self.identity(key)).filter(|_| squashed.len() > 1) {
            if applied.intersection(squashed).any(|other| other != namesake) {
                return Ok(applied);
            }
            if applied.len() == 1 && squashed.first() == Some(namesake) {
                return Err(Mismatch::Ambiguous(format!(
                    "its only migration, {}, may be the first file or the baseline that replaced it",
                    names([key])
                )));
            }
        }
        applied.extend(squashed.iter());
        Ok(applied)
    }

    /// The versions that a baseline row marks as applied: all versions up to the row's own version. Flyway writes such
    /// rows explicitly. The first row in Atlas's table and the single row in golang-migrate's table also count as
    /// baseline rows.
    fn below_baseline_rows(&self, rows: &[&Row]) -> Result<Vec<u32>, Mismatch> {
        let marks = rows.iter().filter(|row| row.state == "baseline");
        let Some(mark) = marks.map(|row| &row.key).max_by_key(|key| number(key)) else {
            return Ok(Vec::new());
        };
        let mut known = self.keys.iter().chain(self.baseline.iter().map(|(key, _)| key));
        let is_known = match self.layout {
            // A checkpoint is Atlas's kind of baseline file. The row may refer to an old checkpoint that a later
            // checkpoint has replaced. The channel does not list the old checkpoint, so accept any key between the
            // channel's first and last keys.
            Layout::Atlas => known.any(|key| key >= mark) && self.keys.first() <= Some(mark),
            Layout::Flyway => known.any(|key| number(key) >= number(mark)),
            _ => known.any(|key| key == mark),
        };
        if !is_known {
            return Err(lacking([mark]));
        }
        let squashed = self.baseline.as_ref().filter(|(key, _)| key == mark);
        let numbered = (1..).zip(&self.keys).filter(|(_, key)| {
            if self.layout == Layout::Atlas { *key <= mark } else { number(key) <= number(mark) }
        });
        let mut applied: Vec<u32> = numbered.map(|(version, _)| version).collect();
        if let Some((key, versions)) = squashed {
            if versions.iter().any(|version| !applied.contains(version)) && self.keys.contains(key) {
                return Err(Mismatch::Ambiguous(format!(
                    "its version, {}, may be an early file or the baseline that replaced it",
                    names([key])
                )));
            }
            // If Flyway ran the baseline file, count only the versions that were squashed into that file. The folder
            // may also have a lower version that was added after the squash, and the baseline file does not contain
            // that version.
            let ran_file = |row: &&Row| {
                row.key == *key
                    && number_conflicts::flyway_script(row)
                        .is_some_and(|name| name.prefix == flyway::Prefix::Baseline)
            };
            if rows.iter().any(ran_file) {
                applied.clear();
            }
            applied.extend(versions.iter());
        }
        // Leave out the versions that Flyway has undone, even though the baseline row covers them.
        let undone: Vec<_> =
            rows.iter().filter(|row| row.state == "undone").map(|row| number(&row.key)).collect();
        applied.retain(|version| !undone.contains(&number(&self.keys[*version as usize - 1])));
        Ok(applied)
    }

    /// Fails if the database has a migration that the channel lacks. Without this check, the migration could run a
    /// second time, either because it is pushed later or because the channel already has it under another name.
    fn check_unknown(&self, rows: &[&Row], floor: Option<&Version>) -> Result<(), Mismatch> {
        let numbers = self.numbers();
        let is_baseline = |row: &Row| self.baseline.as_ref().is_some_and(|(key, _)| row.key == *key);
        let is_start = |row: &Row| is_baseline(row) || numbers.get(&self.identity(&row.key)) == Some(&1);
        let applied: Vec<&Row> = rows.iter().copied().filter(|row| row.state == "applied").collect();
        // Start at the row of the channel's first file. The migrations in earlier rows were squashed into that file.
        let start = applied.iter().position(|row| is_start(row)).unwrap_or(0);
        let is_unknown = |row: &&&Row| {
            let is_squashed = floor.is_some_and(|floor| number(&row.key) <= *floor);
            !numbers.contains_key(&self.identity(&row.key)) && !is_baseline(row) && !is_squashed
        };
        let unknown: Vec<&String> = applied[start..].iter().filter(is_unknown).map(|row| &row.key).collect();
        match unknown.is_empty() {
            true => Ok(()),
            false => Err(lacking(unknown)),
        }
    }
}

pub(crate) fn number(key: &str) -> Version {
    Version::new(key.split(['.', '_']))
}

fn lacking<'a>(keys: impl IntoIterator<Item = &'a String>) -> Mismatch {
    Mismatch::Other(format!(
        "it has {}, which the channel lacks. Push the missing migrations and try again",
        names(keys)
    ))
}

/// Lists keys for an error message. The keys are untrusted input, so they are escaped and shortened.
pub(crate) fn names<'a>(keys: impl IntoIterator<Item = &'a String>) -> String {
    let mut keys = keys.into_iter();
    let shown = keys.by_ref().take(NAMED_MAX);
    let shown: Vec<String> =
        shown.map(|key| abbreviate(&key.escape_debug().to_string(), KEY_CHARS_MAX)).collect();
    match keys.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
