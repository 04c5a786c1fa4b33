//! Chooses the profile that a step gives to a tenant's database, and reports what was kept and what was lost.

use std::collections::HashMap;

use reeve_database::backup::archive::Entry;
use reeve_database::backup::side::{self, SideDatabase};
use reeve_database::identifiers::literal;
use reeve_database::profile::{self, PublicationChanges, stored};
use reeve_database::schema::histories;
use reeve_database::{Error, adoption, roles};
use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_domain::tenant::profile::extras::Publication;
use reeve_domain::tenant::profile::{NEEDS_FLAG, OTHER_SETTINGS, Profile, semantics};
use reeve_proto::v1::load_database::Source;
use reeve_proto::v1::{LoadDatabase, ProfileOrder};
use reeve_schema::{Layout, Setup};
use reeve_storage::backup::Manifest;
use tracing::warn;

use crate::steps::{Context, migrate};

/// From this attempt on, any failure to read the live database counts as damage.
const LAST_ATTEMPTS_FROM: u32 = 3;
const UNKNOWN_VALUES: &str =
    "the time zone and other settings may change, because the backup does not have those of its server";
const UNKNOWN_ADOPTED: &str =
    "the adopted database's locale and settings may change, because the backup does not have them";

/// The profile for a load.
pub(super) struct Wanted {
    pub profile: Profile,
    /// The profile until the rows are loaded and compared.
    pub while_loading: Profile,
    /// What the database will lack.
    pub warnings: Vec<String>,
}

/// Fails if the database would lack a part of its profile, unless the order allows that.
pub(super) async fn choose(
    context: &Context<'_>,
    load: &LoadDatabase,
    manifest: Option<&Manifest>,
    entries: &[Entry],
) -> Result<Wanted, Error> {
    let (server, tenant, order) =
        (context.hosting.server(), context.tenant, load.profile.clone().unwrap_or_default());
    let mut recorded = match manifest {
        Some(manifest) => stored::of_manifest(manifest),
        None => {
            let entry =
                entries.iter().find(|one| one.kind == stored::ENTRY_KIND && one.name == stored::ENTRY_NAME);
            entry.and_then(|entry| stored::of_upload(&entry.create))
        }
    };
    let money_format = recorded.as_ref().and_then(Profile::money_format).map(str::to_owned);
    if let Some((profile, manifest)) = recorded.as_mut().zip(manifest) {
        let of_server: DatabaseSettings = order.source_settings.clone().into_iter().collect();
        let taken_ms = manifest.data_time_micros.unsigned_abs() / 1_000;
        for (name, _) in order.settings_changed_ms.iter().filter(|(_, at)| **at > taken_ms) {
            profile.update(name, &tenant.database_settings, &of_server);
        }
    }
    let mut obstacles = Vec::new();
    let mut profile = match manifest {
        None => recorded.unwrap_or_default(),
        Some(manifest) if order.is_arrival => {
            of_arrival(context, load, &order, manifest, recorded, &mut obstacles).await?
        }
        Some(_) => in_place(context, recorded, &mut obstacles).await?,
    };
    profile.inherited.retain(|name, _| semantics::is_compared(name) || name.contains('.'));
    let mut warnings = Vec::new();
    if let Some(Source::Masked(_)) = load.source {
        let custom = profile.own_settings().map(|one| &one.name).chain(profile.inherited.keys());
        let custom = custom.filter(|name| name.contains('.'));
        warnings.extend(
            custom.map(|name| format!("a masked copy lacks the setting {name}, which may hold a secret")),
        );
        profile.settings.retain(|one| !one.is_custom());
        profile.inherited.retain(|name, _| !name.contains('.'));
    }
    // The registry may still have a setting that an adopted database's administrator has reset. It is newer only if the
    // tenant has left that database since the backup, as one has that is restored in place or has lost its group.
    let profile = match profile.is_adopted && order.is_arrival && !order.source_settings_are_newer {
        true => profile.with_registered(&DatabaseSettings::new()),
        false => with_registered(context, profile),
    };
    obstacles.extend(profile::obstacles(server, &tenant.id, &profile).await?);
    obstacles.extend(profile.zone_obstacle().filter(|_| order.is_arrival));
    obstacles.sort();
    obstacles.dedup();
    refuse(&order, &obstacles)?;
    let prefix = if order.is_trial { NEEDS_FLAG } else { "" };
    warnings.extend(obstacles.iter().map(|one| format!("{prefix}{one}")));
    Ok(Wanted { while_loading: profile.for_load(money_format.as_deref()), profile, warnings })
}

fn refuse(order: &ProfileOrder, obstacles: &[String]) -> Result<(), Error> {
    if order.refuses_obstacles && !obstacles.is_empty() {
        let why =
            format!("{}. To accept that, start again with --allow-other-settings", obstacles.join(". "));
        return Err(Error::permanent(OTHER_SETTINGS, why));
    }
    Ok(())
}

/// For a database that comes from another server or another tenant.
async fn of_arrival(
    context: &Context<'_>,
    load: &LoadDatabase,
    order: &ProfileOrder,
    manifest: &Manifest,
    recorded: Option<Profile>,
    obstacles: &mut Vec<String>,
) -> Result<Profile, Error> {
    let of_registry: DatabaseSettings = order.source_settings.clone().into_iter().collect();
    let mut profile = match recorded {
        // A scratch server does not have the settings of its archive's group.
        Some(recorded) if !manifest.is_point_in_time && !order.source_settings_are_newer => {
            return Ok(recorded);
        }
        Some(recorded) => recorded,
        None => {
            if let Some(original) = of_original(context, load).await? {
                return Ok(original);
            }
            obstacles.extend(order.source_was_adopted.then(|| UNKNOWN_ADOPTED.to_owned()));
            Profile::default()
        }
    };
    obstacles.extend(of_registry.is_empty().then(|| UNKNOWN_VALUES.to_owned()));
    // The registry does not know the server's custom settings.
    profile.inherited.retain(|name, _| name.contains('.'));
    profile.inherited.extend(of_registry);
    Ok(profile)
}

/// The profile of the tenant that is being copied, if its database is on this server.
async fn of_original(context: &Context<'_>, load: &LoadDatabase) -> Result<Option<Profile>, Error> {
    let backup = match &load.source {
        Some(Source::Backup(backup)) => Some(backup),
        Some(Source::Masked(masked)) => masked.backup.as_ref(),
        Some(Source::Upload(_)) | None => None,
    };
    let original = backup.and_then(|backup| TenantId::parse(&backup.tenant_id).ok());
    let Some(original) = original.filter(|original| *original != context.tenant.id) else {
        return Ok(None);
    };
    let server = context.hosting.server();
    let Some(mut profile) = live(context, &original).await? else {
        return Ok(None);
    };
    let database = server.database(&original);
    roles::admit_dump(server, &database).await?;
    match profile::read(server, &original, &database).await {
        Ok(whole) => profile = whole,
        Err(error) => damaged(context, error)?,
    }
    Ok(Some(profile))
}

/// For a database that replaces the tenant's where it is. It goes on following its group, so nothing is inherited.
async fn in_place(
    context: &Context<'_>,
    recorded: Option<Profile>,
    obstacles: &mut Vec<String>,
) -> Result<Profile, Error> {
    let tenant = &context.tenant.id;
    let Some(mut profile) = live(context, tenant).await? else {
        let of_adoption = adoption::recorded_profile(context.hosting.server(), tenant).await?;
        let profile = recorded.or(of_adoption).unwrap_or_default();
        return Ok(Profile { inherited: DatabaseSettings::new(), ..profile });
    };
    // Ask now, because the backup lacks a publication that was created since.
    obstacles.extend(profile::obstacles(context.hosting.server(), tenant, &profile).await?);
    match recorded {
        Some(recorded) if profile.extras.origin.is_none() => profile.extras = recorded.extras,
        // `follow_live` decides later whether the live publications replace these.
        Some(recorded) => profile.extras.publications = recorded.extras.publications,
        None => {}
    }
    Ok(profile)
}

/// The profile of a tenant's database on this server, without inherited values. A damaged database's has no extras.
async fn live(context: &Context<'_>, tenant: &TenantId) -> Result<Option<Profile>, Error> {
    let server = context.hosting.server();
    if !side::is_live(server, tenant).await? {
        return Ok(None);
    }
    let database = server.database(tenant);
    match profile::read_own(server, tenant, &database).await {
        Ok(profile) => Ok(Some(profile)),
        Err(error) => {
            damaged(context, error)?;
            profile::read_catalog(server, tenant, &database).await.map(Some)
        }
    }
}

/// Returns the error if another attempt may succeed. A damaged database must not prevent its own restore.
fn damaged(context: &Context<'_>, error: Error) -> Result<(), Error> {
    let is_late = context.attempt.is_some_and(|(key, _)| key.attempt >= LAST_ATTEMPTS_FROM);
    if !(error.is_permanent() || error.code().starts_with("58") || is_late) {
        return Err(error);
    }
    warn!(%error, "cannot read all of a live database's profile");
    Ok(())
}

/// An adopted database gets a channel's new settings with its next migration, which also lists them as permitted.
fn with_registered(context: &Context<'_>, profile: Profile) -> Profile {
    match context.hosting.server().is_adopted(&context.tenant.id) {
        true => profile,
        false => profile.with_registered(&context.tenant.database_settings),
    }
}

/// Ends the load of a restore in place. Fails if `incoming` drops a publication or publishes more than the live database,
/// unless the order allows that. Returns warnings.
pub(super) async fn check_in_place(
    context: &Context<'_>,
    load: &LoadDatabase,
    incoming: &str,
) -> Result<Vec<String>, Error> {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    let Some(order) = load.profile.as_ref().filter(|order| !order.is_arrival && !order.is_trial) else {
        return Ok(Vec::new());
    };
    let Some(live) = live(context, tenant).await?.filter(|live| live.extras.origin.is_some()) else {
        return Ok(Vec::new());
    };
    let warnings = follow_live(context, incoming, &live.extras.publications).await?;
    let restored = profile::publications_of(server, tenant, incoming).await?;
    let changes = PublicationChanges::between(&live.extras.publications, &restored);
    refuse(order, &changes.obstacles)?;
    Ok([warnings, changes.obstacles, changes.warnings].concat())
}

/// If both databases have the same migration history, what differs was changed by hand, so `incoming` gets the live
/// publications and revocations. Otherwise it keeps its own, because the migrations that run again expect them.
async fn follow_live(
    context: &Context<'_>,
    incoming: &str,
    live: &[Publication],
) -> Result<Vec<String>, Error> {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    let has_publications =
        !live.is_empty() || !profile::publications_of(server, tenant, incoming).await?.is_empty();
    if !has_publications && !server.is_adopted(tenant) {
        return Ok(Vec::new());
    }
    // A channel that cannot be read must not prevent a restore. The ledger then decides alone.
    let setup = match migrate::channel(context) {
        Ok(channel) => channel.setup.clone(),
        Err(_) => Setup::from(Layout::Numbered),
    };
    match histories::is_same(server, &setup, &server.database(tenant), incoming).await {
        Ok(true) => {}
        Ok(false) => return Ok(Vec::new()),
        Err(error) => return damaged(context, error).map(|()| Vec::new()),
    }
    let mut warnings = profile::publish_as_live(server, tenant, incoming, live).await?;
    warnings.extend(adoption::repeat_revocations(server, tenant, incoming).await?);
    Ok(warnings)
}

/// Gives `incoming` the profile that the tenant's database has now, except that an undo leaves its publications alone.
/// Returns warnings.
pub(super) async fn carry_over(
    context: &Context<'_>,
    incoming: &SideDatabase<'_>,
) -> Result<Vec<String>, Error> {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    let Some(live) = live(context, tenant).await? else {
        return Ok(Vec::new());
    };
    let (mut profile, mut warnings) = (with_registered(context, live), Vec::new());
    if profile.extras.origin.is_some() {
        if !incoming.was_replaced() {
            // The live database may have changed since the load.
            warnings = follow_live(context, incoming.name(), &profile.extras.publications).await?;
        }
        profile.extras.publications = profile::publications_of(server, tenant, incoming.name()).await?;
    }
    let applied = profile::apply(server, tenant, incoming.name(), &profile).await?;
    Ok([warnings, applied.obstacles, applied.warnings].concat())
}

/// Gives a database that came with its whole server the values of the lost group. Returns a line for the proof, and the
/// changes for the registry.
pub(in crate::steps) async fn keep_in_place(
    context: &Context<'_>,
    order: Option<&ProfileOrder>,
) -> Result<(Option<String>, HashMap<String, String>), Error> {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    let database = server.database(tenant);
    let inherited: DatabaseSettings =
        order.into_iter().flat_map(|order| order.source_settings.clone()).collect();
    let kept = profile::keep_values(server, tenant, &database, &inherited).await?;
    let found = profile::read_catalog(server, tenant, &database).await?;
    Ok((kept_line(&kept), changes(context, order, &found)))
}

/// The line of a proof that names the values that were set on the database.
pub(super) fn kept_line(kept: &DatabaseSettings) -> Option<String> {
    // The registry stores the proof, and must hold no custom value.
    let shown = |(name, value): (&String, &String)| match name.contains('.') {
        true => name.clone(),
        false => format!("{name} = {}", literal(value)),
    };
    let all: Vec<String> = kept.iter().map(shown).collect();
    (!all.is_empty())
        .then(|| format!("kept as settings of the database, because this server differs: {}", all.join(", ")))
}

/// The value of `DatabaseLoaded.database_settings` for a database with the profile `found`.
pub(super) fn changes(
    context: &Context<'_>,
    order: Option<&ProfileOrder>,
    found: &Profile,
) -> HashMap<String, String> {
    match order.is_some_and(|order| order.reports_settings) {
        true => found.changes_to(&context.tenant.database_settings).into_iter().collect(),
        false => HashMap::new(),
    }
}

/// What the user must do so that a restored export has the tenant's locale and settings.
pub(super) async fn export_hints(context: &Context<'_>) -> Result<Vec<String>, Error> {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    let database = server.database(tenant);
    roles::admit_dump(server, &database).await?;
    let profile = profile::read(server, tenant, &database).await?;
    let set = |name: &str, value: &str| {
        let value = if name == "search_path" { value.to_owned() } else { literal(value) };
        format!("also run: ALTER DATABASE NAME SET {} = {value}", name.to_ascii_lowercase())
    };
    let mut hints = Vec::new();
    if let Some(locale) = profile.locale.as_ref().filter(|locale| !locale.is_plain()) {
        let options = profile::locale_options(server, locale).await?;
        hints.push(format!(
            "without pg_restore --create, create the database with: TEMPLATE template0{options}"
        ));
    }
    for one in profile.own_settings() {
        if one.is_registrable() {
            hints.push(format!("without pg_restore --create, {}", set(&one.name, &one.value)));
        } else if one.name != "lo_compat_privileges" {
            hints.push(format!("without pg_restore --create, the database lacks the setting {}", one.name));
        }
    }
    let unusual = profile.inherited.iter().filter(|(name, value)| !semantics::is_default(name, value));
    hints.extend(unusual.map(|(name, value)| match name.contains('.') {
        true => format!("the dump lacks the server's setting {name}"),
        false => format!("the dump lacks the server's settings; {}", set(name, value)),
    }));
    Ok(hints)
}
