//! Reads a tenant's [`Profile`] from its database, and gives it to the database that takes that one's place.
//!
//! ```text
//! source:  read ─► a backup's manifest
//! target:  obstacles ─► create_options ─► load ─► apply
//! ```
//! These functions name every field of a profile, so that the compiler asks for a new one.

mod catalog;
mod compare;
pub mod custom;
mod extras;
mod locale;
pub(crate) mod settings;
pub mod stored;
mod values;

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_domain::tenant::profile::{Locale, Profile, Setting, semantics};

pub(crate) use self::catalog::read as of_any_database;
pub use self::compare::differences;
pub use self::extras::{PublicationChanges, publications_of, publish_as_live};
pub use self::locale::missing_locales;
use crate::error::Error;
use crate::provision::{self, database_settings};
use crate::server::Server;
use crate::tenant::TenantSpec;
use crate::{mutant, roles};

/// The profile of a tenant's database. The server may be a standby, or a scratch server.
pub async fn read(server: &Server, tenant: &TenantId, database: &str) -> Result<Profile, Error> {
    let profile = read_own(server, tenant, database).await?;
    Ok(profile.with_inherited(values::read(server, database).await?))
}

/// Like [`read`], without the values that the database gets from its server.
pub async fn read_own(server: &Server, tenant: &TenantId, database: &str) -> Result<Profile, Error> {
    let Profile { encoding, locale, comment, connection_limit, settings, inherited, is_adopted, extras: _ } =
        read_catalog(server, tenant, database).await?;
    let extras = extras::read(server, tenant, database).await?;
    Ok(Profile { encoding, locale, comment, connection_limit, settings, inherited, is_adopted, extras })
}

/// Like [`read_own`], without the extras. It opens no session in the database, which may be damaged.
pub async fn read_catalog(server: &Server, tenant: &TenantId, database: &str) -> Result<Profile, Error> {
    let mut profile = catalog::read(server, database).await?;
    profile.is_adopted = server.is_adopted(tenant);
    if !profile.is_adopted {
        // Any other setting breaks an isolation rule, and a copy must not make it a permitted one.
        let listed = database_settings::listed(server, tenant).await?;
        let is_listed = |one: &Setting| listed.get(&one.name.to_ascii_lowercase()) == Some(&one.value);
        profile.settings.retain(|one| one.role.is_none() && is_listed(one));
    }
    Ok(profile)
}

/// Describes each part of the profile that this server cannot give the tenant. The tenant need not exist here yet.
pub async fn obstacles(server: &Server, tenant: &TenantId, profile: &Profile) -> Result<Vec<String>, Error> {
    let Profile {
        encoding: _,
        locale,
        comment: _,
        connection_limit: _,
        settings,
        inherited,
        is_adopted: _,
        extras,
    } = profile;
    let mut obstacles = Vec::new();
    if let Some(locale) = locale {
        obstacles.extend(locale::choose(server, locale).await?.obstacle);
    }
    let (missing, secrets) = custom::missing(server, inherited).await?;
    obstacles.extend(secrets);
    let unusual =
        inherited.iter().filter(|(name, value)| !name.contains('.') && !semantics::is_default(name, value));
    let mut wanted = settings.clone();
    wanted.extend(unusual.chain(&missing).map(|(name, value)| Setting::of_database(name, value)));
    obstacles.extend(settings::sort(server, server.is_adopted(tenant), &wanted).await?.obstacles);
    obstacles.extend(extras::obstacles(server, tenant, extras).await?);
    Ok(obstacles)
}

/// The options of `CREATE DATABASE` for a database with this profile. They begin with a space.
pub async fn create_options(
    server: &Server,
    tenant: &TenantSpec,
    profile: &Profile,
) -> Result<String, Error> {
    // Every tenant's database is in UTF-8: an import converts the text, and an adoption refuses another encoding.
    let Profile {
        encoding: _,
        locale,
        comment: _,
        connection_limit,
        settings: _,
        inherited: _,
        is_adopted: _,
        extras,
    } = profile;
    let locale = match locale {
        Some(locale) => locale_options(server, locale).await?,
        None => provision::locale::options(server, &tenant.locale).await?,
    };
    // An adopted database's limit counts its old logins, which follow it to no other database.
    let limit = match server.is_adopted(&tenant.id) {
        true => connection_limit.to_string(),
        false => provision::connection_limit(tenant).to_string(),
    };
    let extras = extras::create_options(server, extras).await?;
    Ok(format!(" ENCODING 'UTF8'{locale} CONNECTION LIMIT {limit}{extras}"))
}

/// The part of [`create_options`] that chooses the locale.
pub async fn locale_options(server: &Server, locale: &Locale) -> Result<String, Error> {
    Ok(locale::choose(server, locale).await?.options)
}

/// What [`apply`] has done.
#[derive(Debug)]
pub struct Applied {
    /// What the shared catalogs now say about the database.
    pub found: Profile,
    /// The inherited values that are now set on the database, because this server has others.
    pub kept: DatabaseSettings,
    /// Why some of the settings were left out.
    pub obstacles: Vec<String>,
    /// What the database lacks although [`obstacles`] could not foresee it.
    pub warnings: Vec<String>,
}

/// Gives a side database the profile, except what [`obstacles`] names, and resets its other settings. Safe to repeat.
pub async fn apply(
    server: &Server,
    tenant: &TenantId,
    database: &str,
    profile: &Profile,
) -> Result<Applied, Error> {
    // The locale is fixed when a database is created, and the swap hands the comment over.
    let Profile {
        encoding: _,
        locale: _,
        comment: _,
        connection_limit,
        settings,
        inherited,
        is_adopted: _,
        extras,
    } = profile;
    let (mut settings, mut inherited) = (settings.clone(), inherited.clone());
    if mutant::is_active(mutant::DROP_SETTING) {
        settings.retain(|one| one.role.is_some());
        inherited.remove("timezone");
    }
    let is_adopted = server.is_adopted(tenant);
    let obstacles = settings::replace(server, is_adopted, database, &settings).await?;
    if is_adopted {
        let limit = settings::connection_limit(database, *connection_limit);
        server.execute_ending_blockers("postgres", &[limit]).await?;
    }
    let kept = keep_values(server, tenant, database, &inherited).await?;
    let warnings = extras::apply(server, tenant, database, extras).await?;
    Ok(Applied { found: catalog::read(server, database).await?, kept, obstacles, warnings })
}

/// Sets each of these values on the database, unless its sessions get that value anyway or it has one of its own. A
/// database thus goes on following its group where it can. If it has half of a `datestyle`, the inherited value gives the
/// other half. Returns what was set.
pub async fn keep_values(
    server: &Server,
    tenant: &TenantId,
    database: &str,
    inherited: &DatabaseSettings,
) -> Result<DatabaseSettings, Error> {
    if inherited.is_empty() {
        return Ok(DatabaseSettings::new());
    }
    roles::admit_dump(server, database).await?;
    let (here, current) = (values::read(server, database).await?, catalog::read(server, database).await?);
    let mut wanted = Vec::new();
    for (name, value) in inherited {
        let value = semantics::effective(name, current.own(name), value);
        let differs = match name.contains('.') {
            true => !custom::is_withheld(&value) && here.get(name) != Some(&value),
            false => here.get(name).is_some_and(|here| !semantics::is_same(name, here, &value)),
        };
        if differs && !current.decides(name) {
            wanted.push(Setting::of_database(name, &value));
        }
    }
    let taken = settings::sort(server, false, &wanted).await?.taken;
    if taken.is_empty() {
        return Ok(DatabaseSettings::new());
    }
    let mut statements: Vec<String> = taken.iter().map(|one| settings::set(database, one)).collect();
    if database == server.database(tenant) {
        let names: Vec<&str> = taken.iter().map(|one| one.name.as_str()).collect();
        statements.extend(database_settings::update_list(tenant, database, &names));
    }
    server.execute_ending_blockers("postgres", &statements).await?;
    Ok(taken.into_iter().map(|one| (one.name, one.value)).collect())
}
