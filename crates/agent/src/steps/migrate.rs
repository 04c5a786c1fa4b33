//! The onboarding steps `migrate` and `seed`.

use std::sync::Arc;

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use reeve_database::roles::migrator;
use reeve_database::schema::ledger::{self, Ledger};
use reeve_database::schema::privileges::review::Review;
use reeve_database::schema::runner::Runner;
use reeve_database::schema::{Channel, audited_tables, extensions, pending, privileges, templates};
use reeve_domain::schema::migration::trial;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;
use reeve_schema::Migration;
use sha2::{Digest, Sha256};
use sqlx::PgConnection;

use super::{Context, database, migration_role};

/// The maximum number of skipped files that a step's report lists.
const SKIPPED_SHOWN_MAX: usize = 20;

/// What one attempt did.
#[derive(Default)]
pub(super) struct Progress {
    applied: usize,
    /// One line for each file that needs a later version than the tenant's.
    skipped: Vec<String>,
    warnings: Vec<String>,
}

impl Progress {
    fn outcome(self, mut proof: Proof) -> Outcome {
        proof.lines.extend(self.skipped.into_iter().take(SKIPPED_SHOWN_MAX));
        let proof = proof.with_warnings(&self.warnings);
        match self.applied {
            0 => Outcome::AlreadyTrue(proof),
            _ => Outcome::Done(proof),
        }
    }
}

/// Brings a new tenant's schema to its target version.
pub(crate) async fn migrate(context: &Context<'_>) -> StepResult {
    let channel = channel(context)?;
    let (name, newest) = (&context.tenant.channel, channel.versions.len());
    let target = match context.tenant.target_version as usize {
        0 => newest,
        target if target <= newest => target,
        target => {
            let why = format!("the target version is {target}, but the newest is {newest}");
            return Err(Error::permanent("SCHEMA_FOLDER", why));
        }
    };
    let channel = templates::expand(&channel, target)?.map_or(channel.clone(), Arc::new);
    let progress = loop {
        database::create(context).await?;
        let mut session = migrator::open(context.hosting.server(), &context.tenant.id).await?;
        let result = apply_versions(context, &mut session, &channel, target).await;
        match migration_role::close(context.hosting, &context.tenant.id, session, result).await? {
            Some(progress) => break progress,
            // A half-applied file cannot be resumed. The tenant has never been active, so starting over loses nothing.
            None => database::drop(context).await?,
        };
    };
    let mut proof = Proof::of(format!(
        "schema: version {} of {name}, {} files applied now",
        channel.label(target as u32),
        progress.applied
    ));
    proof.schema = Some((target as u32, checksum(&channel.versions[..target])));
    Ok(progress.outcome(proof))
}

/// Loads the seed files, then verifies that the tenant's login can use the database.
pub(super) async fn seed(context: &Context<'_>) -> StepResult {
    let channel = channel(context)?;
    let (hosting, tenant) = (context.hosting, context.tenant);
    let mut progress = Progress::default();
    if !channel.seeds.is_empty() || !channel.earlier.is_empty() {
        let mut session = migrator::open(hosting.server(), &tenant.id).await?;
        let result = apply_seeds(context, &mut session, &channel).await;
        progress = migration_role::close(hosting, &tenant.id, session, result).await?;
    }
    let login = Ident::role(&tenant.id, tenant.active_slot.ending());
    privileges::verify(hosting.server(), &tenant.id, &login, &channel.setup).await?;
    let proof = Proof::of(format!("seed: {} files, {} applied now", channel.seeds.len(), progress.applied));
    Ok(progress.outcome(proof))
}

/// Applies the pending versions. Returns `None` if the database must be recreated. That is the case if an earlier
/// attempt left a file half-applied, or left the database at a version from which this attempt cannot continue.
async fn apply_versions(
    context: &Context<'_>,
    session: &mut PgConnection,
    channel: &Channel,
    target: usize,
) -> Result<Option<Progress>, Error> {
    let ledger = Ledger::read(session).await?;
    if ledger.interrupted().is_some() {
        return Ok(None);
    }
    let applied = ledger.versions(&channel.versions)?;
    // Start over if the database is past the target, which happens when a rollback lowers the target between
    // attempts. Also start over if the channel has a template for a newer version, because a template loads only into
    // an empty database.
    let highest = applied.highest() as usize;
    if highest > target || (channel.templates.is_some() && (1..target).contains(&highest)) {
        return Ok(None);
    }
    let pending = pending::up_to(channel, &applied, target as u32);
    let files = pending.iter().map(|file| file.migration);
    let [repeatables, seeds] = channel.unversioned(target as u32);
    let files: Vec<&Migration> = files.chain(repeatables).chain(seeds).collect();
    let mut review = None;
    if trial::is_copy(&context.tenant.channel) {
        privileges::prepare(context.hosting.server(), session, &context.tenant.id, &channel.setup).await?;
        review = Review::begin(session, &channel.setup).await?;
    }
    let mut runner = runner(context, session, channel, files.clone()).await?;
    begin(&mut runner, &ledger, channel).await?;
    let kept = channel.trial_adds_after.map(|kept| kept as usize).filter(|_| review.is_some());
    for (done, file) in (1..).zip(&pending) {
        runner.defers_flush = done < pending.len();
        let index = channel.versions.iter().position(|version| std::ptr::eq(version, file.migration));
        match index.filter(|index| kept.is_some_and(|kept| *index >= kept)) {
            Some(index) => {
                let so_far: Vec<&Migration> =
                    channel.bootstrap.iter().chain(&channel.versions[..=index]).collect();
                Review::apply_new_version(&mut runner, file, &so_far).await?;
            }
            None => file.apply(&mut runner).await?,
        }
        context.progress.keep_alive();
    }
    let is_newest = target == channel.versions.len();
    let mut progress = apply_unversioned(&mut runner, &ledger, repeatables, is_newest).await?;
    progress.applied += pending.len();
    privileges::grant(session, &channel.setup).await?;
    if matches!(context.input, Some(Input::PinnedVersion(_))) && !is_newest && channel.templates.is_none() {
        let so_far: Vec<&Migration> =
            channel.bootstrap.iter().chain(&channel.versions[..target]).chain(repeatables).collect();
        Review::check_pinned(session, &channel.setup, &so_far).await?;
    }
    if let Some(review) = review {
        let files: Vec<&Migration> = channel.bootstrap.iter().chain(files).collect();
        review.finish(session, Some(files)).await?;
    }
    progress.warnings =
        audited_tables::settle(context.hosting.server(), session, &channel.setup, is_newest).await?;
    Ok(Some(progress))
}

/// Prepares a new database for its first version.
pub(super) async fn begin(runner: &mut Runner<'_>, ledger: &Ledger, channel: &Channel) -> Result<(), Error> {
    runner.create_history_table().await?;
    runner.execute(ledger::record_compared(channel)).await?;
    apply_unversioned(runner, ledger, channel.bootstrap.as_slice(), true).await?;
    for callback in &channel.start_callbacks {
        runner.apply(callback).await?;
    }
    Ok(())
}

async fn apply_seeds(
    context: &Context<'_>,
    session: &mut PgConnection,
    channel: &Channel,
) -> Result<Progress, Error> {
    let ledger = Ledger::read(session).await?;
    if let Some(path) = ledger.interrupted() {
        let why = format!("{path} was interrupted outside a transaction; create the tenant again");
        return Err(Error::permanent("SCHEMA_DRIFT", why));
    }
    let version = ledger.version(&channel.versions)?;
    let (is_newest, [_, seeds]) = (version >= channel.versions.len(), channel.unversioned(version as u32));
    let mut runner = runner(context, session, channel, seeds.iter().collect()).await?;
    let progress = apply_unversioned(&mut runner, &ledger, seeds, is_newest).await?;
    privileges::grant(session, &channel.setup).await?;
    Ok(progress)
}

/// Applies seeds or repeatable files. These files are written for the newest schema version. If the database is at an
/// older version, skips the files that cannot run on that version.
pub(super) async fn apply_unversioned(
    runner: &mut Runner<'_>,
    ledger: &Ledger,
    files: &[Migration],
    is_newest: bool,
) -> Result<Progress, Error> {
    let mut progress = Progress::default();
    for file in files {
        if !ledger.is_pending(file)? {
            continue;
        }
        if is_newest {
            runner.apply(file).await?;
        } else if let Some(why) = runner.apply_if_possible(file).await? {
            progress.skipped.push(format!("skipped, it needs a later version: {why}"));
            continue;
        }
        progress.applied += 1;
    }
    Ok(progress)
}

pub(super) async fn runner<'a>(
    context: &Context<'_>,
    session: &'a mut PgConnection,
    channel: &Channel,
    files: Vec<&Migration>,
) -> Result<Runner<'a>, Error> {
    let tenant = &context.tenant.id;
    let files: Vec<&Migration> =
        channel.bootstrap.iter().chain(&channel.start_callbacks).chain(files).collect();
    privileges::prepare(context.hosting.server(), session, tenant, &channel.setup).await?;
    let created = extensions::prepare(
        context.hosting.server(),
        tenant,
        &context.allowed.extensions,
        &channel.setup,
        &files,
    )
    .await?;
    Ok(Runner::new(context.hosting.server(), session, tenant, &channel.setup, created))
}

/// Returns the tenant's channel. Fails if it was never pushed, as a channel that was a folder on agents.
pub(crate) fn channel(context: &Context<'_>) -> Result<Arc<Channel>, Error> {
    context.pushed.clone().ok_or_else(|| {
        let name = &context.tenant.channel;
        let why = format!("the registry has no files for channel {name}; run: reeve schema push {name} DIR");
        Error::permanent("SCHEMA_FOLDER", why)
    })
}

pub(super) fn checksum(versions: &[Migration]) -> String {
    let mut sum = Sha256::new();
    for version in versions {
        sum.update(version.file.checksum());
    }
    hex::encode(sum.finalize())
}
