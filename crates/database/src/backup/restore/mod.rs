//! Loads a dump into a side database (a staging database), in the order of [`Phase`]. If an object cannot be created,
//! it is reported, and the load continues.
//!
//! All of the dump's SQL runs as a temporary login role, the [`Loader`], which has the privileges of the tenant's
//! migration role.

mod checks;
pub mod computed;
pub mod imported;
mod large_objects;
mod null_defaults;
pub mod old_owners;
mod plan;
pub mod privileges;
mod publications;
mod rows;
pub(crate) mod search_path;
pub mod session;

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use reeve_domain::TenantId;
use reeve_domain::backup::restore::differences::Accept;
use reeve_proto::v1::LoadDatabase;
use reeve_schema::{Action, Setup, applied, without_internal_options};
use reeve_storage::backup::RowSet;
use sqlx::PgConnection;

use self::checks::Checks;
use self::computed::{CatalogEdits, Computed};
use self::plan::Phase;
use self::rows::{Rows, Target};
use self::search_path::{SET_CATALOG_ONLY, SearchPath};
use self::session::{Failed, Job, attempt, in_order, in_parallel, retry};
use super::archive::{self, Archive, Entry};
use super::contents::relations::label;
use super::differences::Differences;
use super::masked::{self, Plan};
use super::side::{Loader, SideDatabase};
use crate::error::Error;
use crate::identifiers::Ident;
use crate::mask::Masker;
use crate::progress::Progress;
use crate::schema::audited_tables::{self, AUDIT_ROLE};
use crate::schema::privileges::{clear_defaults, create_login_group, create_reader};
use crate::schema::{Channel, baseline, extensions};
use crate::server::Server;
use crate::server::capabilities::Capability;

const DUPLICATE_SCHEMA: &str = "42P06";
/// The session settings for a restore, modelled on those of `pg_restore`. There is no lock timeout, because a restore
/// runs in several sessions, which may have to wait for each other's locks.
const SETTINGS: &str =
    "SET check_function_bodies = off; SET xmloption = content; SET lock_timeout = 0; SET row_security = on";

/// Lets the tenant's owner role fill the configuration tables of extensions, because a dump includes the rows of those
/// tables.
const CONFIGURATION_TABLES: &str = "DO $reeve$ DECLARE one regclass; BEGIN FOR one IN SELECT id FROM pg_extension, unnest(extconfig) AS id \
    WHERE has_table_privilege(id, 'SELECT WITH GRANT OPTION') \
    LOOP EXECUTE format('GRANT SELECT, INSERT, UPDATE ON %s TO %I', one, left(current_database(), 14) || '_ddl'); END LOOP; END $reeve$";

/// The inputs of one load into a side database.
pub struct Restore<'a> {
    pub server: &'a Server,
    pub tenant: &'a TenantId,
    /// The superuser-only extensions that the agent creates on behalf of a dump.
    pub allowed_extensions: &'a [String],
    pub progress: &'a Progress,
    pub side: &'a SideDatabase<'a>,
    pub loader: &'a Loader<'a>,
    /// The tenant's channel if the dump was uploaded, and `None` for a backup. Only a backup's owners and privileges
    /// are restored as written, because an upload names the roles of another server.
    pub upload_channel: Option<&'a Channel>,
    pub order: &'a LoadDatabase,
    /// The manifest's row sets, if it has any.
    pub row_sets: &'a [RowSet],
    /// Lets the restore write the backup's values into generated columns and materialized views. With `None`, those
    /// values are recomputed, and the comparison reports any that differ.
    pub catalog_edits: Option<&'a CatalogEdits>,
    pub accept: Accept,
}

/// The result of a restore. The caller must run the statement `set_path` before `ANALYZE`, and `cleanup` afterwards.
pub struct Restored {
    pub set_path: String,
    /// Statements to run after `ANALYZE`.
    pub cleanup: Vec<String>,
    /// How many rows were loaded, if they were masked.
    pub masked_rows: Option<u64>,
    pub entries: Vec<Entry>,
}

/// A dump's table of contents, and how to run it.
struct Script {
    entries: Vec<Entry>,
    path: SearchPath,
    /// The ids of the entries to skip. Their rows are loaded instead from blocks that the backup appended to the dump.
    replaced: BTreeSet<i64>,
    /// Set if rows are masked.
    masking: Option<Plan>,
}

impl Restore<'_> {
    pub async fn run(
        &self,
        mut archive: Archive<'_>,
        masker: Option<Masker>,
        differences: &mut Differences,
    ) -> Result<Restored, Error> {
        let (tenant, progress) = (self.tenant, self.progress);
        if self.catalog_edits.is_some() {
            let what = "keeping a backup's computed values";
            self.server.capabilities().require(Capability::WriteCatalogs, what)?;
        }
        let mut entries = std::mem::take(&mut archive.entries);
        entries.retain(|entry| masker.is_none() || !masked::is_left_out(entry));
        self.refuse_forced_row_security(&entries)?;
        let sessions = &mut self.sessions(&entries).await?[..];
        if self.is_backup() && privileges::options(&entries).is_some() {
            // Clear Reeve's default privileges, because the dump's grants assume PostgreSQL's own defaults.
            sqlx::raw_sql(sqlx::AssertSqlSafe(clear_defaults())).execute(&mut sessions[0]).await?;
        }
        if self.is_backup() && self.server.is_adopted(tenant) {
            // The dump leaves out PostgreSQL's default grant on this schema, on which the old logins may rely.
            let group = Ident::of(tenant).quoted();
            let defaults =
                format!("GRANT USAGE ON SCHEMA public TO PUBLIC; REVOKE ALL ON SCHEMA public FROM {group}");
            sqlx::raw_sql(sqlx::AssertSqlSafe(defaults)).execute(&mut sessions[0]).await?;
        }
        self.create_extensions(&mut sessions[0], &entries, differences).await?;
        let mut script = Script {
            path: SearchPath::read(&mut sessions[0], &entries).await?,
            replaced: self
                .row_sets
                .iter()
                .filter(|_| self.catalog_edits.is_some())
                .flat_map(|set| set.replaces.clone())
                .collect(),
            entries,
            masking: None,
        };
        let mut failed = script.create_definitions(&mut sessions[0]).await?;
        if let Some(masker) = masker {
            attempt(&mut sessions[0], SET_CATALOG_ONLY.to_owned()).await?;
            script.masking = Some(Plan::new(masker, &mut sessions[0], &mut script.entries).await?);
        }
        let cleanup = script.path.lend_to_functions(&mut sessions[0]).await?;
        let checks = Checks::drop_all(&mut sessions[0], &script.path).await?;
        let mut about_rows = Differences::default();
        let has_all_tables = failed.is_empty();
        self.load_rows(&script, &mut archive, sessions, &checks, has_all_tables, &mut about_rows).await?;

        progress.note("building indexes");
        failed.extend(in_parallel(sessions, script.jobs(Phase::Indexes)).await?);
        failed.extend(in_parallel(sessions, checks.into_jobs()).await?);
        failed.extend(in_order(&mut sessions[0], script.jobs(Phase::AfterRows)).await?);
        failed.extend(in_parallel(sessions, script.jobs(Phase::ForeignKeys)).await?);
        let session = &mut sessions[0];
        failed = retry(session, failed).await?;

        let policies = self.policies(&script, differences).await?;
        let failed_policies = in_order(session, policies).await?;
        if self.is_backup() {
            privileges::restore(session, tenant, &script.entries, differences).await?;
        }
        let refreshes = script.jobs(Phase::Refresh);
        if failed_policies.is_empty() && !refreshes.is_empty() {
            failed.extend(in_order(session, refreshes).await?);
            // A constraint may have failed because it reads a materialized view that was still empty, so try again.
            failed = retry(session, failed).await?;
        } else {
            for refresh in refreshes {
                differences.add_rows(
                    &refresh.object,
                    "was left empty, because a row-level security policy is missing",
                );
            }
        }
        failed.extend(failed_policies);
        give_up(session, failed, differences).await?;
        differences.append(about_rows);
        let failed = in_order(session, script.jobs(Phase::Comments)).await?;
        give_up(session, failed, differences).await?;
        let published =
            publications::load(self.server, session, script.jobs(Phase::Publications), differences).await?;
        // The SQL in an uploaded dump may have left a transaction open. Without `BEGIN`, the server would log a
        // warning whenever no transaction is open.
        for session in sessions {
            attempt(session, "BEGIN; COMMIT".to_owned()).await?;
        }
        published.complete(self.server, tenant, self.side.name()).await?;
        Ok(Restored {
            set_path: script.path.set_for(""),
            cleanup,
            masked_rows: script.masking.as_ref().map(Plan::rows),
            entries: script.entries,
        })
    }

    /// Refuses a table with `FORCE ROW LEVEL SECURITY`, unless the agent's PostgreSQL account can bypass row-level
    /// security. Without that ability, the agent could not read all of the table's rows to verify the restore or to
    /// take a backup.
    fn refuse_forced_row_security(&self, entries: &[Entry]) -> Result<(), Error> {
        let enabled: BTreeSet<(&String, &String)> = entries
            .iter()
            .filter(|entry| entry.kind == "ROW SECURITY")
            .map(|entry| (&entry.schema, &entry.name))
            .collect();
        let forced = entries.iter().find(|entry| {
            entry.kind == "TABLE"
                && enabled.contains(&(&entry.schema, &entry.name))
                && entry.create.contains(" FORCE ROW LEVEL SECURITY;")
        });
        forced.map_or(Ok(()), |table| {
            let what = format!("loading {}, which forces row-level security,", plan::object(table));
            self.server.capabilities().require(Capability::BypassRls, what)
        })
    }

    fn is_backup(&self) -> bool {
        self.upload_channel.is_none()
    }

    /// Opens a session for each job, or as many as the server allows.
    async fn sessions(&self, entries: &[Entry]) -> Result<Vec<PgConnection>, Error> {
        let opened = join_all((0..self.server.jobs()).map(|_| self.session(entries))).await;
        let has_any = opened.iter().any(Result::is_ok);
        opened.into_iter().filter(|session| session.is_ok() || !has_any).collect()
    }

    async fn session(&self, entries: &[Entry]) -> Result<PgConnection, Error> {
        let strings = entries.iter().find(|entry| entry.kind == "STDSTRINGS");
        let settings = format!("{SETTINGS}; {}", strings.map_or("", |entry| &entry.create));
        let mut session = self.loader.session().await?;
        match attempt(&mut session, settings).await? {
            Some(rejection) => Err(archive::unreadable(&rejection.to_string())),
            None => Ok(session),
        }
    }

    async fn create_extensions(
        &self,
        session: &mut PgConnection,
        entries: &[Entry],
        differences: &mut Differences,
    ) -> Result<(), Error> {
        let allowed = self.allowed_extensions;
        for entry in entries {
            if plan::phase(entry) != Phase::Extensions {
                continue;
            }
            let statements = reeve_schema::split("the dump", &entry.create);
            for statement in statements.map_err(|error| archive::unreadable(&error.to_string()))? {
                if let Action::CreateExtension(extension) = &statement.action {
                    if extension.name == reeve_schema::STATISTICS && !allowed.contains(&extension.name) {
                        continue;
                    }
                    let (database, tenant) = (self.side.name(), self.tenant);
                    let created =
                        extensions::create_if_privileged(self.server, database, tenant, allowed, extension);
                    if let Err(error) = created.await {
                        let what = go_on_without(error, self.accept.allows_definitions())?;
                        differences.add(&plan::object(entry), what);
                        continue;
                    }
                }
                // Some schemas exist already. A scheduled drill must not put an error into the server's log.
                let sql = match statement.sql.strip_prefix("CREATE SCHEMA ").filter(|_| self.is_backup()) {
                    Some(name) => format!("CREATE SCHEMA IF NOT EXISTS {name}"),
                    None => statement.sql.clone(),
                };
                if let Some(rejection) = attempt(session, sql).await?
                    && rejection.code != DUPLICATE_SCHEMA
                {
                    differences.add(&plan::object(entry), format!("could not be created: {rejection}"));
                }
            }
        }
        Ok(())
    }

    async fn load_rows(
        &self,
        script: &Script,
        archive: &mut Archive<'_>,
        sessions: &mut [PgConnection],
        checks: &Checks,
        has_all_tables: bool,
        differences: &mut Differences,
    ) -> Result<(), Error> {
        let allows_large_objects =
            script.masking.is_none() && large_objects::are_allowed(&mut sessions[0]).await?;
        if !allows_large_objects && script.entries.iter().any(|entry| entry.kind.starts_with("BLOB")) {
            let why = "the dump has large objects, which the tenant's channel does not allow; allow \
                       them with `reeve schema push --large-objects`, or leave them out with --accept-row-differences";
            let what = go_on_without(Error::permanent("LOAD_FAILED", why), self.accept.allows_rows())?;
            differences.add_rows("large objects", what);
        }
        let (computed, tables) = match self.catalog_edits {
            Some(edits) => Some(Computed::prepare(self.server, self.side, edits, self.row_sets).await?),
            None => None,
        }
        .unzip();
        let mut targets = script.targets();
        for (set, table) in tables.unwrap_or_default() {
            let copy = Some((table, set.columns.clone()));
            let target = Target::new(label(&set.name, set.is_view), script.path.set_for(""), copy);
            targets.extend(set.block.map(|id| (id, target)));
        }
        let rows = Rows {
            targets,
            masking: script.masking.as_ref(),
            checks,
            large_objects: allows_large_objects.then_some(self.loader),
            encoding: archive.encoding.clone(),
            progress: self.progress,
            reported: Default::default(),
        };
        self.server.in_one_transaction(self.side.name(), &[CONFIGURATION_TABLES.to_owned()]).await?;
        if let Some(channel) = self.upload_channel {
            // Load the migration history first, so that the import fails early if the history does not match the
            // channel. The uploading client puts the history tables first in the dump if it can.
            let history = script.history_blocks(&channel.setup);
            rows.load(archive, sessions, Some(history), differences).await?;
            // Check the history only if every table and row so far was restored. Otherwise the history may be
            // incomplete, and the error about the missing object is more useful.
            if has_all_tables && differences.all().is_empty() {
                baseline::read(&mut sessions[0], channel, self.order).await?;
            }
        }
        rows.load(archive, sessions, None, differences).await?;
        match computed {
            Some(computed) => computed.finish(&mut sessions[0], differences).await,
            None => Ok(()),
        }
    }

    /// The dump's policies, rewritten to name this tenant's roles.
    async fn policies(&self, script: &Script, differences: &mut Differences) -> Result<Vec<Job>, Error> {
        let tenant = self.tenant;
        let roles =
            self.upload_channel.map(|channel| imported::with_owners(&channel.setup.roles, &script.entries));
        let mut policies = script.jobs(Phase::Policies);
        for policy in &mut policies {
            policy.sql = plan::with_roles_of(tenant, &policy.sql);
            match roles.as_ref().map(|roles| imported::policy(&policy.sql, roles, tenant)) {
                Some(Ok(sql)) => policy.sql = sql,
                Some(Err(role)) => differences.add(
                    &policy.object,
                    format!("names the role {role}; map it with `reeve schema push --role`"),
                ),
                None => {}
            }
        }
        let reader = Ident::reader(tenant);
        if privileges::names_reader(&script.entries)
            || policies.iter().any(|policy| policy.sql.contains(reader.as_str()))
        {
            create_reader(self.server, tenant).await?;
        }
        let login_group = Ident::admitted(tenant);
        if policies.iter().any(|policy| policy.sql.contains(login_group.as_str())) {
            create_login_group(self.server, tenant).await?;
        }
        let marks_table = |entry: &Entry| entry.kind == "ACL" && entry.create.contains(AUDIT_ROLE);
        if self.is_backup() && script.entries.iter().any(marks_table) {
            audited_tables::create_role(self.server).await?;
        }
        Ok(policies)
    }
}

impl Script {
    fn of_phase(&self, phase: Phase) -> impl Iterator<Item = &Entry> {
        let is_wanted =
            move |entry: &&Entry| plan::phase(entry) == phase && !self.replaced.contains(&entry.id);
        self.entries.iter().filter(is_wanted)
    }

    fn jobs(&self, phase: Phase) -> Vec<Job> {
        let job = |entry: &Entry| Job {
            object: plan::object(entry),
            set_path: self.path.set_for(&entry.schema),
            sql: without_internal_options(&null_defaults::create_without(entry)).into_owned(),
            can_skip_validation: ["FK CONSTRAINT", "CHECK CONSTRAINT"].contains(&entry.kind.as_str()),
        };
        self.of_phase(phase).map(job).collect()
    }

    /// The ids of the blocks that hold the migration history: the rows of Reeve's ledger and of the migration tool's
    /// tables.
    fn history_blocks(&self, setup: &Setup) -> BTreeSet<i64> {
        let is_history = |entry: &&Entry| {
            let name = (entry.schema.as_str(), entry.name.as_str());
            entry.kind == "TABLE DATA"
                && ([("_reeve", applied::LEDGER_TABLE), applied::HASURA_TABLE].contains(&name)
                    || setup.each_history().any(|(_, own)| own.history_names() == Some(name)))
        };
        self.of_phase(Phase::Rows).filter(is_history).map(|entry| entry.id).collect()
    }

    fn targets(&self) -> BTreeMap<i64, Target> {
        let target = |entry: &Entry| {
            let copy = archive::copy_target(&entry.copy).map(|(table, columns)| (table.to_owned(), columns));
            (entry.id, Target::new(plan::object(entry), self.path.set_for(&entry.schema), copy))
        };
        self.of_phase(Phase::Rows).filter(|entry| entry.kind == "TABLE DATA").map(target).collect()
    }

    /// Creates the definitions. Where possible, the tenant's schemas are kept off the `search_path`. Otherwise a call
    /// that used a built-in function on the source could resolve to a tenant's function of the same name.
    async fn create_definitions(&self, session: &mut PgConnection) -> Result<Failed, Error> {
        let mut failed = Vec::new();
        for job in self.jobs(Phase::Definitions) {
            let mut rejection = None;
            let needs_path = plan::has_implicit_operator(&job.sql);
            if needs_path || attempt(session, format!("{SET_CATALOG_ONLY};\n{}", job.sql)).await?.is_some() {
                rejection = job.attempt(session).await?;
            }
            failed.extend(rejection.map(|rejection| (job, rejection)));
        }
        retry(session, failed).await
    }
}

/// Turns a permanent error into the description of a difference, if the operator accepts differences of that kind.
/// Otherwise returns the error, so that the restore fails at once instead of after a long load.
fn go_on_without(error: Error, is_accepted: bool) -> Result<String, Error> {
    match is_accepted && error.is_permanent() {
        true => Ok(format!("could not be created: {error}")),
        false => Err(error),
    }
}

/// Reports the objects that could not be created. Where possible, a failed constraint is added as `NOT VALID`, so that
/// it at least applies to new rows.
async fn give_up(
    session: &mut PgConnection,
    failed: Failed,
    differences: &mut Differences,
) -> Result<(), Error> {
    for (mut job, rejection) in failed {
        job.sql = format!("{} NOT VALID", job.sql.trim_end().trim_end_matches(';'));
        let what = if !job.can_skip_validation || job.attempt(session).await?.is_some() {
            format!("could not be created: {rejection}")
        } else if rejection.code.starts_with("23") {
            "is NOT VALID, because some rows do not satisfy it".to_owned()
        } else {
            format!("is NOT VALID, because it could not be checked: {rejection}")
        };
        differences.add(&job.object, what);
    }
    Ok(())
}
