//! A database's two records of its migrations: Reeve's ledger, and the history table of the team's tool.
//!
//! A file that either record lists is applied, and the other record catches up. Where the records leave in doubt what
//! the database has, an operator decides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reeve_domain::TenantId;
use reeve_schema::comparison::{self, Comparison, Difference};
use reeve_schema::roles::{Role, RoleMap, TENANT};
use reeve_schema::{Layout, Migration, Setup, applied, history, unfinished};
use sqlx::{PgConnection, Row};

use super::baseline::UNKNOWN;
use super::checkpoint::{self, Checkpoint};
use super::ledger::{self, Ledger, Versions};
use super::runner::UNDEFINED;
use super::{Channel, privileges};
use crate::error::Error;
use crate::identifiers::{quoted, tenants_own};
use crate::mutant;

/// Both records at the time they were read. Every `session` here acts as the tenant's owner role.
pub struct Records<'a> {
    channel: &'a Channel,
    pub ledger: Ledger,
    /// The versions in the ledger.
    pub applied: Versions,
    pub checkpoint: Option<Checkpoint>,
    /// The rows of each history table that exists, by the schema of an additional history.
    rows: BTreeMap<Option<String>, Vec<applied::Row>>,
    lacks_table: bool,
    comparison: Comparison,
    /// Whether a `GRANT` that the tool has run is repeated for the old role that it names, instead of a tenant's role.
    pub(crate) keeps_role_names: bool,
}

impl<'a> Records<'a> {
    pub async fn read(session: &mut PgConnection, channel: &'a Channel) -> Result<Records<'a>, Error> {
        let ledger = Ledger::read(session).await?;
        let mut records = Records {
            channel,
            applied: ledger.versions(&channel.versions)?,
            ledger,
            checkpoint: Checkpoint::read(session).await?,
            rows: BTreeMap::new(),
            lacks_table: false,
            comparison: Comparison::default(),
            keeps_role_names: false,
        };
        let histories: Vec<(Option<&String>, Setup)> = channel.setup.each_history().collect();
        for (schema, setup) in histories {
            match history_rows(session, &setup).await? {
                Some(rows) => records.compare(schema, rows),
                None if setup.history_table().is_some() => records.note_missing_table(schema),
                None => {}
            }
        }
        records.explain_differences();
        Ok(records)
    }

    fn compare(&mut self, schema: Option<&String>, rows: Vec<applied::Row>) {
        let Channel { layout, versions, baseline, .. } = self.channel;
        let one = comparison::compare(*layout, schema, &rows, versions, baseline.as_ref(), &self.applied.0);
        self.comparison.differences.extend(one.differences);
        self.comparison.irreversible.extend(one.irreversible);
        self.comparison.other_failure = self.comparison.other_failure.take().or(one.other_failure);
        self.rows.insert(schema.cloned(), rows);
    }

    /// A database that was created from a dump has no history table yet.
    fn note_missing_table(&mut self, schema: Option<&String>) {
        self.lacks_table = true;
        for (number, version) in (1..).zip(&self.channel.versions) {
            if version.history.as_ref() == schema && self.applied.0.contains(&number) {
                self.comparison.differences.insert(number, Difference::Unlisted);
            }
        }
    }

    /// Takes into account Reeve's own entry for an unfinished file.
    fn explain_differences(&mut self) {
        let (channel, differences) = (self.channel, &mut self.comparison.differences);
        if let Some(checkpoint) = &self.checkpoint {
            let is_recorded_early =
                channel.layout.history_table().is_some() && !unfinished::has_flag(channel.layout);
            let is_own = match differences.get(&checkpoint.version) {
                Some(Difference::Failed) => true,
                Some(Difference::Found | Difference::OtherFile) => is_recorded_early,
                _ => false,
            };
            if is_own {
                differences.remove(&checkpoint.version);
            }
            // Unlike golang-migrate's own dirty row, Reeve's does not say that all lower versions have run.
            if is_own && channel.layout == Layout::GolangMigrate {
                differences.retain(|_, difference| *difference != Difference::Found);
            }
        }
        if mutant::is_active(mutant::REPEAT_MIGRATION) {
            differences.retain(|_, difference| *difference != Difference::Found);
        }
    }

    /// The rows of the history that `migration` belongs to.
    pub fn rows_of(&self, migration: &Migration) -> &[applied::Row] {
        self.rows.get(&migration.history).map(Vec::as_slice).unwrap_or_default()
    }

    /// The versions that the tool has applied, and that the ledger lacks.
    pub fn found(&self) -> BTreeSet<u32> {
        self.with(Difference::Found).collect()
    }

    /// The repeatable files whose new text the tool has run. A rollback makes the ledger forget these files so that
    /// they run again, and then the history does not count.
    pub fn found_repeatables(&self) -> Vec<&'a Migration> {
        let is_found = |file: &&Migration| {
            self.ledger.has_run(file)
                && matches!(self.ledger.is_pending(file), Ok(true))
                && applied::has_repeatable(self.rows_of(file), &file.in_its_history())
        };
        self.channel.repeatables.iter().filter(is_found).collect()
    }

    /// Adds to the ledger what the tool has applied.
    pub async fn record_found(&self, session: &mut PgConnection, tenant: &TenantId) -> Result<(), Error> {
        let (found, versions) = (self.found(), &self.channel.versions);
        self.repeat_mapped_grants(session, tenant, &found).await?;
        let mut sql = Vec::from_iter(self.ledger.renumber(versions)?);
        sql.push(ledger::record_versions(versions, &found));
        sql.extend(self.found_repeatables().into_iter().map(ledger::record_applied));
        if self.checkpoint.as_ref().is_some_and(|left| found.contains(&left.version)) {
            sql.push(checkpoint::DELETE.to_owned());
        }
        sqlx::raw_sql(tenants_own(sql.join(";\n"))).execute(session).await?;
        Ok(())
    }

    /// Whether the history is known to have listed all of the ledger's versions.
    pub fn was_compared(&self) -> bool {
        self.ledger.was_compared(self.channel)
    }

    /// Lets [`Records::catch_up`] list every version of the ledger, whatever the history says of it. Returns the number
    /// of versions that need it.
    pub fn trust_ledger(&mut self) -> usize {
        for (number, difference) in &mut self.comparison.differences {
            if self.applied.0.contains(number) {
                *difference = Difference::Unlisted;
            }
        }
        self.with(Difference::Unlisted).count()
    }

    /// Adds to the history what only the ledger lists, and updates both for versions that the channel has renumbered,
    /// renamed or repaired. Returns whether there was anything to do.
    pub async fn catch_up(&self, session: &mut PgConnection) -> Result<bool, Error> {
        let Channel { setup, versions, .. } = self.channel;
        let mut sql = Vec::from_iter(history::create_table(setup).filter(|_| self.lacks_table));
        sql.extend(self.with(Difference::Unlisted).flat_map(|number| self.list(number)));
        sql.extend(self.ledger.catch_up(setup, versions)?);
        sql.extend((!self.was_compared()).then(|| ledger::record_compared(self.channel)));
        self.write(session, sql).await
    }

    /// If the history lists all of the ledger's versions, records that. A row that it loses later is then noticed.
    pub(super) async fn record_if_complete(&self, session: &mut PgConnection) -> Result<(), Error> {
        if !self.comparison.differences.keys().any(|number| self.applied.0.contains(number)) {
            sqlx::raw_sql(tenants_own(ledger::record_compared(self.channel))).execute(session).await?;
        }
        Ok(())
    }

    /// Fails if the records leave in doubt what the database has. `tenant` is the tenant's name in a command.
    pub fn check(&self, tenant: &str) -> Result<(), Error> {
        self.check_failures(tenant, |_| true)?;
        let (tool, label) = (self.channel.layout, |number: u32| self.channel.label(number));
        if let Some(number) = self.with(Difference::RolledBack).next() {
            let version = self.applied.version();
            return Err(unknown(format!(
                "{} was applied, but the history of {tool} no longer lists it. If it was rolled back, run `{}`. If the \
                 database still has it, run `{}`",
                label(number),
                mark_undone_command(tenant, &label(version.min(number - 1))),
                mark_applied_command(tenant, &label(version)),
            )));
        }
        match self.with(Difference::OtherFile).next() {
            Some(number) => Err(unknown(format!(
                "{tool} has applied {} with another name or text than the channel's file has. If it had the same \
                 effect, run `{}`. If it was another migration, delete its row from the history table",
                label(number),
                mark_applied_command(tenant, &label(number)),
            ))),
            None => Ok(()),
        }
    }

    /// Fails if the history has a failed migration, other than a version that `counts` rejects.
    fn check_failures(&self, tenant: &str, counts: impl Fn(&u32) -> bool) -> Result<(), Error> {
        let tool = self.channel.layout;
        let number = self.with(Difference::Failed).find(counts);
        let Some(name) =
            number.map(|number| self.channel.label(number)).or(self.comparison.other_failure.clone())
        else {
            return Ok(());
        };
        let (version, mut otherwise) = (self.applied.version(), String::new());
        if let Some(number) = number.filter(|_| unfinished::has_flag(tool)) {
            let command = mark_applied_command(tenant, &self.channel.label(number.max(version)));
            otherwise = format!(", or finish it by hand and run `{command}`");
            if !self.applied.0.contains(&number) {
                let command = mark_undone_command(tenant, &self.channel.label(version));
                otherwise += &format!(", or undo it by hand and run `{command}`");
            }
        }
        Err(unknown(format!(
            "the history of {tool} has {name} as failed, so it may be half-applied. Resolve that with {tool}{otherwise}"
        )))
    }

    /// Fails if the history would still list a version after its rollback, so that it would never run again.
    pub fn check_way_back(&self, number: u32) -> Result<(), Error> {
        if !self.comparison.irreversible.contains(&number) {
            return Ok(());
        }
        let (tool, name) = (self.channel.layout, self.channel.label(number));
        Err(unknown(match tool {
            Layout::Hasura => format!(
                "the history of {tool} lists {name}, and only {tool} may change it. First remove the entry, with \
                 `hasura migrate apply --type down --skip-execution`"
            ),
            _ => format!(
                "the history of {tool} is at a version that the channel lacks, and that includes {name}. Push that \
                 version first, or set the history's row to the channel's version"
            ),
        }))
    }

    /// Records in both records that the database has the versions up to `target`. Of these, the ledger may lack only
    /// `target` itself. Returns the versions whose records have changed.
    pub async fn mark_applied(
        &self,
        session: &mut PgConnection,
        tenant: &TenantId,
        target: u32,
    ) -> Result<BTreeSet<u32>, Error> {
        let missing: BTreeSet<u32> = self.applied.missing(target).collect();
        if let Some(earlier) = missing.first().filter(|number| **number < target) {
            return Err(unknown(format!("the database also lacks {}", self.channel.label(*earlier))));
        }
        let is_meant =
            |number: &u32| *number <= target || (missing.is_empty() && self.applied.0.contains(number));
        self.check_failures(tenant.as_str(), |number| !is_meant(number))?;
        let differing = self.comparison.differences.keys().copied().filter(is_meant);
        let marked: BTreeSet<u32> = differing.chain(missing.iter().copied()).collect();
        self.repeat_mapped_grants(session, tenant, &missing).await?;
        let mut sql = Vec::new();
        // The tool's row for another text stays, because it is true.
        for number in marked.iter().filter(|number| !self.is(**number, Difference::OtherFile)) {
            sql.extend(self.list(*number));
        }
        sql.push(ledger::record_versions(&self.channel.versions, &missing));
        self.write(session, sql).await?;
        Ok(marked)
    }

    /// Records in both records that the database is back at `target`, and returns the versions that it has lost. If the
    /// tool has rolled back only some of the later versions, those that follow them stay.
    pub async fn mark_undone(&self, session: &mut PgConnection, target: u32) -> Result<BTreeSet<u32>, Error> {
        let later = target + 1..=self.applied.version();
        let listed: Vec<u32> = later.take_while(|number| !self.is(*number, Difference::RolledBack)).collect();
        let is_withdrawn = |number: &u32| {
            *number > target && !self.applied.0.contains(number) && unfinished::has_flag(self.channel.layout)
        };
        let failed: Vec<u32> = self.with(Difference::Failed).filter(is_withdrawn).collect();
        let mut sql: Vec<String> =
            failed.iter().flat_map(|number| self.channel.withdraw(*number, false)).collect();
        for &number in listed.iter().rev() {
            self.check_way_back(number)?;
            let (version, previous) = (self.channel.version(number), self.channel.previous(number));
            sql.extend(version.and_then(|version| history::remove(&self.channel.setup, version, previous)));
        }
        let rolled_back = self.with(Difference::RolledBack).filter(|number| *number > target);
        let undone: BTreeSet<u32> = rolled_back.chain(listed).chain(failed).collect();
        sql.extend(undone.iter().map(|number| ledger::remove(*number)));
        self.write(session, sql).await?;
        Ok(undone)
    }

    fn with(&self, wanted: Difference) -> impl Iterator<Item = u32> {
        let differences = self.comparison.differences.iter();
        differences.filter(move |(_, difference)| **difference == wanted).map(|(number, _)| *number)
    }

    fn is(&self, number: u32, difference: Difference) -> bool {
        self.comparison.differences.get(&number) == Some(&difference)
    }

    /// SQL that makes the history list a version as applied.
    fn list(&self, number: u32) -> Vec<String> {
        let (setup, Some(version)) = (&self.channel.setup, self.channel.version(number)) else {
            return Vec::new();
        };
        unfinished::remove(setup, version)
            .into_iter()
            .chain(history::record(setup, version, Duration::ZERO))
            .collect()
    }

    /// Runs `sql` in one transaction, and sets the privileges on new objects. Returns whether there was any SQL.
    async fn write(&self, session: &mut PgConnection, mut sql: Vec<String>) -> Result<bool, Error> {
        if sql.is_empty() {
            return Ok(false);
        }
        sql.push(privileges::grant_statements(&self.channel.setup));
        sqlx::raw_sql(tenants_own(sql.join(";\n"))).execute(session).await?;
        Ok(true)
    }

    /// Whoever ran these versions has named the old roles, whose grants are now those of the tenant's roles. So a
    /// `REVOKE` had no effect. Repeats such statements with the mapped names.
    async fn repeat_mapped_grants(
        &self,
        session: &mut PgConnection,
        tenant: &TenantId,
        numbers: &BTreeSet<u32>,
    ) -> Result<(), Error> {
        let mut scripts = Vec::new();
        for file in numbers.iter().filter_map(|number| self.channel.version(*number)) {
            let path =
                self.channel.setup.of_history(file.history.as_ref()).set_search_path().unwrap_or_default();
            let mut statements = mapped_grants(file);
            if self.keeps_role_names {
                statements
                    .retain(|sql| sql.split_whitespace().any(|word| word.eq_ignore_ascii_case("REVOKE")));
                statements.extend(grants_by_name(self.channel, file));
            }
            scripts.extend(
                statements.iter().map(|sql| format!("{path}; {}", sql.replace(TENANT, tenant.as_str()))),
            );
        }
        for script in scripts {
            match sqlx::raw_sql(tenants_own(script)).execute(&mut *session).await.map_err(Error::from) {
                Err(error) if !UNDEFINED.contains(&error.code()) => {
                    return Err(error.of("repeating a GRANT or REVOKE of a file that Reeve has not run"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The command that records a version as applied.
pub fn mark_applied_command(tenant: &str, version: &str) -> String {
    format!("reeve tenant migrate {tenant} --mark-applied --to {version}")
}

fn mark_undone_command(tenant: &str, version: &str) -> String {
    format!("reeve tenant migrate {tenant} --mark-undone --to {version}")
}

/// The rows of the history table of `setup`. `None` if the layout or the database has no such table.
pub(super) async fn history_rows(
    session: &mut PgConnection,
    setup: &Setup,
) -> Result<Option<Vec<applied::Row>>, Error> {
    let table = match setup.layout {
        Layout::Hasura => Some(format!("{}.{}", applied::HASURA_TABLE.0, applied::HASURA_TABLE.1)),
        _ => setup.history_table(),
    };
    let Some(table) = table else {
        return Ok(None);
    };
    match ledger::has_table(session, &table).await? {
        true => select_rows(session, setup.layout, &table).await.map(Some),
        false => Ok(None),
    }
}

pub(super) async fn select_rows(
    session: &mut PgConnection,
    layout: Layout,
    table: &str,
) -> Result<Vec<applied::Row>, Error> {
    let query = applied::query(layout, table).unwrap_or_default();
    let rows = sqlx::raw_sql(tenants_own(query)).fetch_all(session).await.map_err(Error::from);
    let rows = rows.map_err(|error| match error.is_permanent() {
        true => unknown(format!("{table} is not a history table of {layout}: {error}")),
        false => error,
    })?;
    let mut history = Vec::new();
    for row in rows {
        history.push(applied::Row {
            key: row.try_get(0)?,
            state: row.try_get(1)?,
            checksum: row.try_get(2)?,
            title: row.try_get(3)?,
            script: row.try_get(4)?,
        });
    }
    Ok(history)
}

fn mapped_grants(file: &Migration) -> Vec<String> {
    file.up
        .statements
        .iter()
        .filter(|one| changes_mapped_grants(&one.sql))
        .map(|one| one.sql.clone())
        .collect()
}

/// The file's grants and revocations once for each application or reader role, under that role's own name.
fn grants_by_name(channel: &Channel, file: &Migration) -> Vec<String> {
    let roles = &channel.setup.roles;
    let names = [roles.names_of(Role::Application), roles.names_of(Role::Reader)].concat();
    let nobody: RoleMap = names.iter().fold(roles.clone(), |map, name| map.with(name, Role::None));
    // The tenant's roles have a suffix, except the application's.
    let (with_suffix, mut statements) = (format!("{TENANT}_"), Vec::new());
    for name in names {
        let only = nobody.clone().with(name, Role::Application);
        let (up, down) = (file.file.clone(), file.down_file.clone());
        let parsed = Migration::parse_with(&only, channel.layout, file.kind, file.name.clone(), up, down);
        let is_named = |sql: &String| sql.matches(TENANT).count() > sql.matches(with_suffix.as_str()).count();
        for sql in parsed.iter().flat_map(mapped_grants).filter(is_named) {
            // A release would give the grants of `Role::None` to the roles that the channel maps so.
            let sql = sql.replace(&format!("{TENANT}_mig"), TENANT);
            let parts: Vec<String> =
                sql.split(with_suffix.as_str()).map(|part| part.replace(TENANT, &quoted(name))).collect();
            statements.push(parts.join(&with_suffix));
        }
    }
    statements
}

fn changes_mapped_grants(sql: &str) -> bool {
    let words: Vec<String> = sql.split_whitespace().take(2).map(str::to_ascii_uppercase).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    matches!(words[..], ["GRANT" | "REVOKE", _] | ["ALTER", "DEFAULT"]) && sql.contains(TENANT)
}

fn unknown(why: String) -> Error {
    Error::permanent(UNKNOWN, why)
}
