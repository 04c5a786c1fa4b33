//! The step `check_drift`: compares a tenant's database with a shadow database built from the channel's files.
//!
//! The shadow database is created in the same way as a new tenant's database, but under a reserved id. The step lists
//! the objects in the shadow database, caches that list, and drops the shadow database at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use reeve_database::Error;
use reeve_database::provision::database_settings;
use reeve_database::roles::migrator;
use reeve_database::schema::ledger::{Ledger, Versions};
use reeve_database::schema::objects::{Expected, Objects};
use reeve_database::schema::{Channel, pending, templates};
use reeve_database::scram::random_password;
use reeve_database::server::bugs;
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_domain::schema::migration::drift::DIFFERENCES_MAX;
use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1;
use reeve_proto::v1::step_order::Input;
use reeve_schema::{Migration, Statement};
use sqlx::{PgConnection, Row};

use super::migrate::{apply_unversioned, begin, channel, runner};
use super::{Context, database, hba, migration_role, roles};
use crate::credentials::Login;

/// At most this many lists of expected objects are cached for a channel.
const CACHED_MAX: usize = 16;
/// The settings with which release 0.4 and earlier ran every migration.
const UTC: [(&str, &str); 2] = [("timezone", "UTC"), ("datestyle", "ISO, MDY")];
const IS_UTC: &str =
    "SELECT current_setting('TimeZone') IN ('UTC', 'Etc/UTC') AND current_setting('DateStyle') LIKE '%MDY'";

pub(super) async fn forward(context: &Context<'_>) -> StepResult {
    let Some(Input::CheckDrift(order)) = context.input else {
        return Err(Error::permanent("BAD_ORDER", "the step was sent without its input"));
    };
    let (channel, version) = (channel(context)?, order.version);
    let found = Objects::read(context.hosting.server(), &context.tenant.id, &channel.setup);
    let database = context.hosting.server().database(&context.tenant.id);
    let mut differences = differences(context, &channel, order, &database, found).await?;
    let difference_count = differences.len() as u32;
    differences.truncate(DIFFERENCES_MAX);
    Ok(Outcome::Done(Proof {
        result: Some(v1::step_report::Result::DriftChecked(v1::DriftChecked {
            version,
            differences,
            difference_count,
        })),
        ..Proof::of(format!("{difference_count} objects differ from version {}", channel.label(version)))
    }))
}

/// One line for each object of `database` that differs from what the channel's files build. `found` is awaited late,
/// because building the shadow database can take minutes. The caller must hold the lock on the shadow database.
pub(crate) async fn differences(
    context: &Context<'_>,
    channel: &Channel,
    order: &v1::CheckDrift,
    database: &str,
    found: impl Future<Output = Result<Objects, Error>>,
) -> Result<Vec<String>, Error> {
    // A time in a default, a constraint or an index depends on the zone in which its file ran.
    let settings = database_settings::of_time(context.hosting.server(), database).await?;
    let in_own_zone = expected(context, channel, order, settings).await?;
    let found = found.await?;
    let mut lines = compare(channel, order, &found, &in_own_zone)?;
    if !lines.is_empty() && !in_own_zone.is_of_utc {
        let settings = UTC.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let in_utc = expected(context, channel, order, settings.into()).await?;
        let from_utc: BTreeSet<String> = compare(channel, order, &found, &in_utc)?.into_iter().collect();
        lines.retain(|line| from_utc.contains(line));
    }
    Ok(lines)
}

fn compare(
    channel: &Channel,
    order: &v1::CheckDrift,
    found: &Objects,
    expected: &Expected,
) -> Result<Vec<String>, Error> {
    if found.postgres_version != expected.objects.postgres_version {
        return Err(Error::retry("CONNECTION", "PostgreSQL was updated during the check"));
    }
    let mut ignored = expected.of_seeds.clone();
    for objects in [found, &expected.objects] {
        ignored.extend(objects.matching(&channel.drift_ignore));
    }
    if order.skip_repeatables {
        ignored.extend(expected.of_repeatables.iter().cloned());
    }
    Ok(found.differences(&expected.objects, &ignored))
}

pub(super) async fn undo(context: &Context<'_>) -> StepResult {
    let spec = shadow_spec(context, DatabaseSettings::new());
    drop_shadow(&of_shadow(context, &spec, None)).await?;
    Ok(Outcome::Done(Proof::of("no shadow database is left")))
}

async fn expected(
    context: &Context<'_>,
    channel: &Channel,
    order: &v1::CheckDrift,
    settings: DatabaseSettings,
) -> Result<Arc<Expected>, Error> {
    let (version, has_gap) = (order.version, !order.later_versions.is_empty());
    let key = (version, settings.clone());
    // The agent outlives a minor update, after which PostgreSQL may print the same definitions differently.
    let release = bugs::version(&mut context.hosting.server().control("postgres").await?).await?;
    channel.expected.lock().retain(|_, cached| cached.objects.postgres_version == release);
    if let Some(cached) = channel.expected.lock().get(&key).filter(|_| !has_gap) {
        return Ok(cached.clone());
    }
    let expanded = templates::expand(channel, version as usize)?;
    let spec = shadow_spec(context, settings);
    let login = Login { slot: Slot::A, password: random_password() };
    let shadow = of_shadow(context, &spec, Some(&login));
    // A crash may have left a shadow database.
    drop_shadow(&shadow).await?;
    let built = build(&shadow, expanded.as_ref().unwrap_or(channel), order).await;
    drop_shadow(&shadow).await?;
    let built = Arc::new(built.map_err(|error| error.of("building the shadow database"))?);
    if has_gap {
        return Ok(built);
    }
    let mut cache = channel.expected.lock();
    if cache.len() >= CACHED_MAX {
        cache.pop_first();
    }
    cache.insert(key, built.clone());
    Ok(built)
}

async fn build(shadow: &Context<'_>, channel: &Channel, order: &v1::CheckDrift) -> Result<Expected, Error> {
    roles::create(shadow).await?;
    database::create(shadow).await?;
    // HBA rules are needed only if the agent runs the server itself. On an external server, the migration role gets
    // access through its own CONNECT privilege.
    if shadow.hosting.own().is_some() {
        hba::open(shadow).await?;
    }
    // Make a failed login retryable. In a group with standbys, a new allowlist from the registry can remove the
    // shadow database's HBA rule. The next attempt adds the rule again.
    let opened = migrator::open(shadow.hosting.server(), &shadow.tenant.id).await;
    let mut session = opened.map_err(|error| Error::retry(error.code(), &error))?;
    let result = apply(shadow, &mut session, channel, order).await;
    migration_role::close(shadow.hosting, &shadow.tenant.id, session, result).await
}

async fn apply(
    shadow: &Context<'_>,
    session: &mut PgConnection,
    channel: &Channel,
    order: &v1::CheckDrift,
) -> Result<Expected, Error> {
    let version = order.version;
    if version as usize > channel.versions.len() {
        return Err(Error::permanent("SCHEMA_FOLDER", format!("the channel has no version {version}")));
    }
    let mut versions = pending::up_to(channel, &Versions::default(), version);
    let later = order.later_versions.iter();
    versions.extend(later.filter_map(|number| pending::version(channel, *number)));
    let defines = |seed: &&Migration| seed.up.statements.iter().any(Statement::is_definition);
    let [repeatables, seeds] = channel.unversioned(version);
    let seeds = match seeds.iter().any(|seed| defines(&seed)) {
        true => seeds,
        false => &[],
    };
    let is_of_utc: bool = sqlx::raw_sql(IS_UTC).fetch_one(&mut *session).await?.try_get(0)?;
    let ledger = Ledger::read(session).await?;
    let files = versions.iter().map(|file| file.migration);
    let files = files.chain(repeatables).chain(seeds);
    let mut runner = runner(shadow, session, channel, files.collect()).await?;
    begin(&mut runner, &ledger, channel).await?;
    for file in &versions {
        file.apply(&mut runner).await?;
        shadow.progress.keep_alive();
    }
    let mut objects = Objects::read(shadow.hosting.server(), &shadow.tenant.id, &channel.setup).await?;
    let mut changed = [BTreeSet::new(), BTreeSet::new()];
    for (files, changed) in [repeatables, seeds].into_iter().zip(&mut changed) {
        apply_unversioned(&mut runner, &ledger, files, false).await?;
        let after = Objects::read(shadow.hosting.server(), &shadow.tenant.id, &channel.setup).await?;
        *changed = after.unequal(&objects);
        objects = after;
    }
    let [of_repeatables, of_seeds] = changed;
    Ok(Expected { objects, of_repeatables, of_seeds, is_of_utc })
}

async fn drop_shadow(shadow: &Context<'_>) -> Result<(), Error> {
    hba::close(shadow).await?;
    database::drop(shadow).await?;
    roles::drop(shadow).await.map(drop)
}

fn shadow_spec(context: &Context<'_>, database_settings: DatabaseSettings) -> TenantSpec {
    TenantSpec {
        id: context.hosting.server().shadow_id(),
        allowlist: Vec::new(),
        active_slot: Slot::A,
        credential_version: 1,
        // Ignore this tenant's other settings, because the shadow's objects are cached for other tenants too.
        database_settings,
        ..context.tenant.clone()
    }
}

fn of_shadow<'a>(context: &Context<'a>, tenant: &'a TenantSpec, login: Option<&'a Login>) -> Context<'a> {
    Context { tenant, login, pushed: None, ..*context }
}
